//! Bearer tokens. Only their SHA-256 hashes are stored.
//!
//! A token has the form `howdah_SCOPE_HEX`. It contains the cluster's name, so that clients send it only to members of
//! this cluster. A token has 256 random bits and cannot be guessed from its hash. A slow hash function, which passwords
//! need, would only cost time on the member that checks the token.

use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};
use subtle::ConstantTimeEq;

/// Prefix of every token. Secret scanners search for it.
pub const PREFIX: &str = "howdah_";
/// Number of random bytes.
const BYTES: usize = 32;

#[derive(Debug, thiserror::Error)]
#[error("cannot read random bytes from the operating system")]
pub struct NoRandomness;

/// Creates a token for the cluster `scope`.
///
/// # Errors
/// If the operating system provides no random bytes.
pub fn generate(scope: &str) -> Result<String, NoRandomness> {
    Ok(format!("{PREFIX}{scope}_{}", random_secret()?))
}

/// Hexadecimal digits, which need no escapes in a URI or a shell.
///
/// # Errors
/// If the operating system provides no random bytes.
pub fn random_secret() -> Result<String, NoRandomness> {
    let mut bytes = [0; BYTES];
    SystemRandom::new().fill(&mut bytes).map_err(|_| NoRandomness)?;
    Ok(hex(&bytes))
}

/// The cluster to which a token belongs; `None` if the text is not a token.
pub fn scope(token: &str) -> Option<&str> {
    let (scope, random) = token.strip_prefix(PREFIX)?.rsplit_once('_')?;
    let complete = random.len() == 2 * BYTES && random.bytes().all(|byte| byte.is_ascii_hexdigit());
    (complete && !scope.is_empty()).then_some(scope)
}

/// The hash that is stored for a token.
pub fn hash(token: &str) -> String {
    hex(digest(&SHA256, token.as_bytes()).as_ref())
}

/// Compares two strings in constant time, so that the duration does not reveal where they differ.
pub fn constant_time_eq(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        for nibble in [byte >> 4, byte & 15] {
            text.push(char::from_digit(nibble.into(), 16).unwrap_or('0'));
        }
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_recognized_by_their_hashes() {
        let (one, other) = (generate("my_cluster").unwrap(), generate("my_cluster").unwrap());
        assert_ne!(one, other);
        assert_eq!(scope(&one), Some("my_cluster"));
        for wrong in ["", "howdah_", "howdah_main", "main_00", &one[..one.len() - 1], &one[1..]] {
            assert_eq!(scope(wrong), None, "{wrong}");
        }
        assert_eq!(hash(&one), hash(&one));
        assert!(
            constant_time_eq(&hash(&one), &hash(&one))
                && !constant_time_eq(&hash(&one), &hash(&other))
        );
        assert!(!constant_time_eq("", "a"));
        // Test vector from NIST: SHA-256 of "abc".
        assert_eq!(hash("abc"), "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
