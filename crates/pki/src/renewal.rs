//! Renews a member's certificate. The member must have the key of a CA that the cluster trusts.

use std::path::PathBuf;
use std::time::Duration;

use crate::ca::{CLOCK_TOLERANCE, CaError, CertificateAuthority, CertificateRequest};
use crate::certificate_info::CertificateInfo;
use crate::files::Paths;
use crate::identity::IdentityError;

/// A certificate with a shorter lifetime would soon need the next renewal.
const MIN_LIFETIME: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    pub paths: Paths,
    /// The key of one of the CAs in `paths.ca`.
    pub ca_key: PathBuf,
}

impl Renewal {
    /// Loads the CA that renews the certificate.
    ///
    /// # Errors
    /// If the key is invalid, if the mode of its file permits too much, or if it does not belong to a CA in
    /// `paths.ca`.
    pub fn authority(&self) -> Result<CertificateAuthority, CaError> {
        CertificateAuthority::load_from(&self.paths.ca, &self.ca_key)
    }

    /// Replaces the certificate `old`, which is in `paths.cert`, and its key.
    ///
    /// # Errors
    /// If there is no usable CA, or if a file cannot be written. Either the old certificate and key remain, or the new
    /// ones are complete.
    pub fn renew(&self, old: &CertificateInfo) -> Result<(), CaError> {
        self.authority()?.issue_into(&request(old)?, &self.paths)
    }
}

/// A request with the identity, hosts and lifetime of the old certificate. The lifetime is at least one day.
fn request(old: &CertificateInfo) -> Result<CertificateRequest, IdentityError> {
    // The old lifetime includes the time by which certificates are backdated, and the CA adds this time again.
    let lifetime = old.lifetime().saturating_sub(CLOCK_TOLERANCE).max(MIN_LIFETIME);
    Ok(CertificateRequest { identity: old.identity.clone()?, hosts: old.hosts.clone(), lifetime })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ca::{CA_LIFETIME, LIFETIME};
    use crate::certificate_info::{in_file, wall_clock};
    use crate::{Identity, Role, TlsStore, TlsStoreError, files};

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn issued(lifetime: Duration) -> (tempfile::TempDir, Renewal) {
        let dir = tempfile::tempdir().unwrap();
        let ca =
            CertificateAuthority::create(&dir.path().join("pki"), "demo", CA_LIFETIME).unwrap();
        let identity = Identity::new("demo", Role::Member, "n1").unwrap();
        let hosts = vec!["10.0.0.1".to_owned(), "n1.example.org".to_owned()];
        let paths = Paths::in_dir(&dir.path().join("n1"));
        ca.issue_into(&CertificateRequest { identity, hosts, lifetime }, &paths).unwrap();
        let ca_key = dir.path().join("pki/ca.key");
        (dir, Renewal { paths, ca_key })
    }

    fn current(renewal: &Renewal) -> CertificateInfo {
        in_file(&renewal.paths.cert).unwrap().swap_remove(0)
    }

    #[test]
    fn identity_hosts_and_lifetime_are_kept() {
        for lifetime in [LIFETIME, 30 * DAY, DAY] {
            let (_dir, renewal) = issued(lifetime);
            let old = current(&renewal);
            for _ in 0..3 {
                renewal.renew(&current(&renewal)).unwrap();
            }
            let new = current(&renewal);
            assert_eq!((&new.identity, &new.hosts), (&old.identity, &old.hosts));
            assert_eq!(new.lifetime(), old.lifetime(), "the lifetime must not change");
        }
    }

    #[test]
    fn a_client_is_prolonged_only_by_its_own_ca_and_for_its_own_key() {
        let ((dir, renewal), (_other_dir, other)) = (issued(LIFETIME), issued(LIFETIME));
        let (ca, viewer) = (renewal.authority().unwrap(), |name| {
            Identity::new("demo", Role::Viewer, name).unwrap()
        });
        let request =
            |lifetime| CertificateRequest { identity: viewer("app"), hosts: Vec::new(), lifetime };
        let paths = Paths::in_dir(&dir.path().join("app"));
        ca.issue_into(&request(LIFETIME), &paths).unwrap();
        let store = TlsStore::load(paths.clone(), None).unwrap();
        let old = store.current().certificate();
        assert!(other.authority().unwrap().prolong(&old, &viewer("app")).is_err());
        assert!(ca.prolong(&old, &viewer("another")).is_err());
        assert!(ca.prolong(&ca.issue(&request(DAY)).unwrap().cert, &viewer("app")).is_err());
        assert!(store.use_certificate(ca.issue(&request(LIFETIME)).unwrap().cert).is_err());

        store.use_certificate(ca.prolong(&old, &viewer("app")).unwrap()).unwrap();
        store.save_certificate().unwrap();
        let new = TlsStore::load(paths, None).unwrap().current().certificate();
        assert!(new != old && ca.prolong(&new, &viewer("app")).is_ok());
    }

    #[test]
    fn an_expired_certificate_can_be_renewed() {
        let (_dir, renewal) = issued(Duration::ZERO);
        let loaded = || TlsStore::load(renewal.paths.clone(), Some("demo"));
        assert!(matches!(loaded(), Err(TlsStoreError::Expired { .. })));
        renewal.renew(&current(&renewal)).unwrap();
        loaded().unwrap();
        assert!(!current(&renewal).is_due(wall_clock()));
    }

    #[test]
    fn a_missing_wrong_or_readable_ca_key_is_rejected() {
        let (dir, renewal) = issued(LIFETIME);
        let before = std::fs::read(&renewal.paths.cert).unwrap();
        let error = |renewal: &Renewal| renewal.renew(&current(renewal)).err().unwrap().to_string();
        CertificateAuthority::create(&dir.path().join("other"), "demo", CA_LIFETIME).unwrap();
        let other = Renewal { ca_key: dir.path().join("other/ca.key"), ..renewal.clone() };
        assert!(error(&other).contains("is not its key"), "{}", error(&other));
        let gone = Renewal { ca_key: dir.path().join("gone.key"), ..renewal.clone() };
        assert!(error(&gone).contains("gone.key"), "{}", error(&gone));
        let text = files::read_key(&renewal.ca_key).unwrap();
        files::write(&renewal.ca_key, &text, 0o644).unwrap();
        assert!(error(&renewal).contains("other users can access"), "{}", error(&renewal));
        assert_eq!(std::fs::read(&renewal.paths.cert).unwrap(), before);
    }
}
