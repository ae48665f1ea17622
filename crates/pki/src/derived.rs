//! A CA that each member derives from a common password.
//!
//! The key of the CA follows from the password and the cluster's name. Each member creates its own certificate for this
//! key. These certificates differ, but TLS identifies a CA only by its name and its key.

use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::KeyPair;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use ring::{hmac, pbkdf2};

use crate::ca::{CaError, CertificateAuthority, CertificateRequest};
use crate::certificate_info::in_file;
use crate::{Renewal, files};

/// Makes each guess of the password expensive. Members with different values cannot connect to each other.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).expect("not zero");
/// The CA changes only with the password, so it must not expire.
const LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// Shows from what the files were derived. It is written last.
const STAMP: &str = "derived";

/// Creates the CA and the certificate for `request`, unless the files already fit the arguments.
///
/// # Errors
/// If a host is invalid, or if the files cannot be written.
pub fn ensure(
    scope: &str,
    password: &str,
    request: &CertificateRequest,
    to: &Renewal,
) -> Result<(), CaError> {
    let paths = &to.paths;
    let stamp_file = to.ca_key.with_file_name(STAMP);
    let stamp = || {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &std::fs::read(&to.ca_key).ok()?);
        Some(STANDARD.encode(hmac::sign(&key, format!("{scope}\0{password}").as_bytes())))
    };
    let is_current =
        stamp().is_some_and(|now| files::read(&stamp_file).is_ok_and(|stamp| stamp == now));
    let ca = match to.authority() {
        Ok(ca) if is_current => {
            let certificates = in_file(&paths.cert).unwrap_or_default();
            let own = certificates
                .first()
                .filter(|certificate| certificate.identity.as_ref() == Ok(&request.identity));
            if own.is_some_and(|own| request.hosts.iter().all(|host| own.covers(host))) {
                return Ok(());
            }
            ca
        }
        _ => {
            files::make_dir(to.ca_key.parent().unwrap_or(Path::new(".")))?;
            files::write(&stamp_file, "", 0o600)?;
            CertificateAuthority::write(
                key(scope, password)?,
                scope,
                LIFETIME,
                (&paths.ca, &to.ca_key),
            )?
        }
    };
    ca.issue_into(request, paths)?;
    Ok(files::write(&stamp_file, &stamp().unwrap_or_default(), 0o600)?)
}

/// The CA, in memory only.
///
/// # Errors
/// If its certificate cannot be created.
pub fn authority(scope: &str, password: &str) -> Result<CertificateAuthority, CaError> {
    CertificateAuthority::with_key(key(scope, password)?, scope, LIFETIME)
}

/// The result of PBKDF2 is the private key. It is one of ECDSA, because PostgreSQL's channel binding fails with
/// certificates that Ed25519 has signed.
fn key(scope: &str, password: &str) -> Result<KeyPair, rcgen::Error> {
    let mut secret = [0; 32];
    let salt = format!("howdah CA of {scope}");
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        ITERATIONS,
        salt.as_bytes(),
        password.as_bytes(),
        &mut secret,
    );
    #[allow(
        deprecated,
        reason = "ring has no other way to calculate the public key; a test checks the result"
    )]
    let source = ring::test::rand::FixedSliceRandom { bytes: &secret };
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &source);
    KeyPair::try_from(pkcs8.map_err(|_| rcgen::Error::RingUnspecified)?.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls_store::check;
    use crate::{Identity, Paths, Role, TlsStore};

    fn member(dir: &Path, password: &str, host: &str) -> Paths {
        let to = Renewal { paths: Paths::in_dir(dir), ca_key: dir.join(files::CA_KEY) };
        let identity = Identity::new("main", Role::Member, "n1").unwrap();
        let request = CertificateRequest {
            identity,
            hosts: vec![host.to_owned()],
            lifetime: crate::ca::LIFETIME,
        };
        ensure("main", password, &request, &to).unwrap();
        to.paths
    }

    #[test]
    fn the_key_never_changes() {
        // Calculated with Python's hashlib and the package cryptography.
        let expected = "BGgtR2C/LvGRcfyDl+PuQFdGq3QHc/7qfH2v8RB+mfPsYsiSA91CASYCJ+ixRICmhLngZR6b2jMQAM/zl58VX2Y=";
        assert_eq!(STANDARD.encode(key("main", "secret").unwrap().public_key_raw()), expected);
    }

    #[test]
    fn members_trust_each_other_only_with_the_same_password() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let ca = member(one.path(), "secret", "a").ca;
        let is_trusted = |paths: Paths| {
            let store = TlsStore::load(Paths { ca: ca.clone(), ..paths }, Some("main"));
            store.is_ok_and(|store| check::own_chain(&store).is_ok())
        };
        assert!(is_trusted(member(other.path(), "secret", "b")));
        let cert = |host| files::read(&member(other.path(), "secret", host).cert).unwrap();
        assert_eq!(cert("b"), cert("b"));
        assert_ne!(cert("b"), cert("c"), "a new address needs a new certificate");
        assert!(!is_trusted(member(other.path(), "another", "c")));
    }
}
