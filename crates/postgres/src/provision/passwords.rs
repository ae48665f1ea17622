//! Compares a password with the verifier that PostgreSQL has stored.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use howdah_core::provision::Password;
use ring::{hmac, pbkdf2};

/// A verifier with more iterations is replaced, because any role can choose its own, and thereby the time of the check.
const MAX_ITERATIONS: u32 = 100_000;

/// The form in which a password is sent and stored.
pub fn verifier(password: &Password) -> Password {
    match password.is_hashed() {
        true => password.clone(),
        false => Password(postgres_protocol::password::scram_sha_256(password.0.as_bytes())),
    }
}

pub(super) fn is_stored_as(password: &Password, stored: &str) -> bool {
    if password.is_hashed() {
        password.0 == stored
    } else {
        matches(stored, password) == Some(true)
    }
}

/// Whether the verifier `SCRAM-SHA-256$ITERATIONS:SALT$STORED:SERVER` belongs to the password (RFC 5802). `None` if it has
/// another form.
fn matches(verifier: &str, password: &Password) -> Option<bool> {
    let (parameters, keys) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
    let (iterations, salt) = parameters.split_once(':')?;
    let iterations =
        iterations.parse::<NonZeroU32>().ok().filter(|count| count.get() <= MAX_ITERATIONS)?;
    let salt = STANDARD.decode(salt).ok()?;
    let server_key = STANDARD.decode(keys.split_once(':')?.1).ok()?;
    let normalized = stringprep::saslprep(&password.0).unwrap_or(password.0.as_str().into());
    let mut salted = [0; 32];
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        iterations,
        &salt,
        normalized.as_bytes(),
        &mut salted,
    );
    let key = hmac::Key::new(hmac::HMAC_SHA256, &salted);
    Some(hmac::verify(&key, b"Server Key", &server_key).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verifier_matches_only_its_password_and_itself() {
        for text in ["secret", "gr\u{fc}n\u{a0}", "\u{7}", "md5abc"] {
            let password = Password(text.into());
            let stored = verifier(&password);
            assert!(is_stored_as(&password, &stored.0), "{text:?}");
            assert!(is_stored_as(&stored, &stored.0) && verifier(&stored) == stored);
            assert!(!is_stored_as(&Password("other".into()), &stored.0));
        }
        assert!(!is_stored_as(&Password("secret".into()), "md5abc"));
    }
}
