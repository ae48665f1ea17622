//! Creates the cluster's certificate authority (CA), and issues certificates.
//!
//! Keys are ECDSA P-256, which every TLS library supports. The CA's certificate is written after its key, so a CA whose
//! certificate exists is complete. An issued certificate and its key are replaced together ([`crate::key_pair`]).

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;

use crate::certificate_info::{CertificateInfo, wall_clock};
use crate::files::{self, FileError, Paths};
pub use crate::files::{CA_CERT, CA_KEY};
use crate::identity::{Identity, IdentityError, Role};
use crate::key_pair::{self, Issued};
use crate::pem;

/// Beginning of a CA's common name; the cluster's name follows.
const SUBJECT: &str = "howdah CA of ";
/// Default lifetime of a CA.
pub const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Default lifetime of an issued certificate.
pub const LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);
pub(crate) const LOCAL_NAMES: [&str; 2] = ["localhost", "127.0.0.1"];
/// Certificates are backdated by this much, because the members' clocks can differ.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(3600);

#[derive(Debug, thiserror::Error)]
pub enum CaError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} already exists; if you replace this CA, the certificates that it has issued will be rejected. To create another CA, choose another directory, or move both `ca.crt` and `ca.key` away", path.display())]
    AlreadyExists { path: PathBuf },
    #[error("{} cannot issue certificates: {why}", path.display())]
    Unusable { path: PathBuf, why: String },
    #[error("invalid host `{host}`; use a DNS name or an IP address")]
    Host { host: String },
    /// A certificate that is to be renewed has no valid identity.
    #[error("the certificate has no valid identity: {0}")]
    Identity(#[from] IdentityError),
    #[error("the certificate {0}")]
    NotProlonged(&'static str),
    #[error("cannot create the certificate: {0}")]
    Create(#[from] rcgen::Error),
}

#[derive(Clone, Debug)]
pub struct CertificateRequest {
    pub identity: Identity,
    /// DNS names and IP addresses of the server; empty for clients.
    pub hosts: Vec<String>,
    pub lifetime: Duration,
}

/// A CA certificate with its key.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    cert: String,
}

impl CertificateAuthority {
    /// Creates a CA for a cluster and writes it to `dir`.
    ///
    /// # Errors
    /// If the directory already contains a CA, or if the files cannot be written.
    pub fn create(dir: &Path, scope: &str, lifetime: Duration) -> Result<Self, CaError> {
        let cert_file = dir.join(CA_CERT);
        let key_file = dir.join(CA_KEY);
        if let Some(path) = [&cert_file, &key_file].into_iter().find(|path| path.exists()) {
            return Err(CaError::AlreadyExists { path: path.clone() });
        }
        files::make_dir(dir)?;
        Self::write(new_key()?, scope, lifetime, (&cert_file, &key_file))
    }

    /// Creates the certificate of a CA with this key, and replaces both files.
    pub(crate) fn write(
        key: KeyPair,
        scope: &str,
        lifetime: Duration,
        (cert_file, key_file): (&Path, &Path),
    ) -> Result<Self, CaError> {
        let key_text = key.serialize_pem();
        let ca = Self::with_key(key, scope, lifetime)?;
        // The certificate is written last, so that its existence proves that the CA is complete.
        files::write(key_file, &key_text, 0o600)?;
        files::write(cert_file, &ca.cert, 0o644)?;
        Ok(ca)
    }

    pub(crate) fn with_key(key: KeyPair, scope: &str, lifetime: Duration) -> Result<Self, CaError> {
        let mut params = params(&format!("{SUBJECT}{scope}"), lifetime);
        // The CA cannot issue certificates for other CAs.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), cert })
    }

    /// Loads the CA from `ca.crt` and `ca.key` in a directory.
    ///
    /// # Errors
    /// See [`CertificateAuthority::load_from`].
    pub fn load(dir: &Path) -> Result<Self, CaError> {
        Self::load_from(&dir.join(CA_CERT), &dir.join(CA_KEY))
    }

    /// Loads the CA whose private key is in `key_file`. The file `certs` can contain the
    /// certificates of several CAs.
    ///
    /// # Errors
    /// If no certificate matches the key, if the matching certificate has expired or is not a CA
    /// certificate, or if the mode of the key file permits too much.
    pub fn load_from(certs: &Path, key_file: &Path) -> Result<Self, CaError> {
        let unusable = |why: &dyn std::fmt::Display| CaError::Unusable {
            path: certs.to_owned(),
            why: why.to_string(),
        };
        let text = files::read(certs)?;
        let key = ca_key(key_file)?;
        let all = pem::certificates(&text).map_err(|why| unusable(&why))?;
        let der = all.into_iter().find(|der| belongs_to_key(der, &key));
        let der = der.ok_or_else(|| unusable(&format!("{} is not its key", key_file.display())))?;
        let info = CertificateInfo::parse(&der).map_err(|why| unusable(&why))?;
        if !info.is_ca {
            return Err(unusable(&"the certificate is not a CA certificate"));
        }
        if info.remaining(wall_clock()).is_zero() {
            return Err(unusable(&"the certificate has expired"));
        }
        Ok(Self { issuer: Issuer::from_ca_cert_der(&der, key)?, cert: pem::encode(&der) })
    }

    /// The cluster for which [`CertificateAuthority::create`] created this CA; `None` for other CAs.
    pub fn scope(&self) -> Option<String> {
        let info = CertificateInfo::parse(pem::certificates(&self.cert).ok()?.first()?).ok()?;
        info.subject.strip_prefix(&format!("CN={SUBJECT}")).map(str::to_owned)
    }

    /// The CA's certificate in PEM format.
    pub fn cert(&self) -> &str {
        &self.cert
    }

    /// Whether this certificate in PEM format has the key of this CA.
    pub fn has_key_of(&self, certificate: &str) -> bool {
        let all = pem::certificates(certificate).unwrap_or_default();
        all.iter().any(|der| belongs_to_key(der, self.issuer.key()))
    }

    /// Issues a certificate with a new key.
    ///
    /// # Errors
    /// If a host is invalid.
    pub fn issue(&self, request: &CertificateRequest) -> Result<Issued, CaError> {
        let key = new_key()?;
        Ok(Issued { cert: self.sign(request, &key)?, key: key.serialize_pem() })
    }

    /// Issues the certificate `old` of a client again, for the same key. Only the holder of that key can use the result.
    ///
    /// # Errors
    /// Unless it is a valid certificate of this CA for `identity`. A lifetime below the default is meant to end.
    pub fn prolong(&self, old: &str, identity: &Identity) -> Result<String, CaError> {
        use x509_parser::prelude::{FromDer as _, X509Certificate};
        let invalid =
            || CaError::NotProlonged("is invalid, or belongs to another CA than the member's key");
        let der = pem::certificates(old).unwrap_or_default().into_iter().next();
        let der = der.filter(|der| self.accepts(der)).ok_or_else(invalid)?;
        let info = CertificateInfo::parse(&der).map_err(|_| invalid())?;
        let lifetime = info.lifetime().saturating_sub(CLOCK_TOLERANCE);
        if info.identity.as_ref() != Ok(identity) {
            return Err(CaError::NotProlonged("is not the caller's"));
        } else if lifetime < LIFETIME {
            return Err(CaError::NotProlonged("was issued for less than 90 days"));
        }
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| invalid())?;
        let key = rcgen::SubjectPublicKeyInfo::from_der(parsed.public_key().raw)?;
        self.sign(
            &CertificateRequest { identity: identity.clone(), hosts: Vec::new(), lifetime },
            &key,
        )
    }

    /// Whether this CA has issued the certificate for a client, and it is valid now.
    fn accepts(&self, certificate: &CertificateDer<'_>) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(pem::certificates(&self.cert).unwrap_or_default());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.into(), crate::crypto_provider())
                .build();
        verifier.is_ok_and(|verifier| {
            verifier.verify_client_cert(certificate, &[], UnixTime::now()).is_ok()
        })
    }

    fn sign(
        &self,
        request: &CertificateRequest,
        key: &impl rcgen::PublicKeyData,
    ) -> Result<String, CaError> {
        let CertificateRequest { identity, hosts, lifetime } = request;
        let mut params = params(&identity.name, *lifetime);
        let uri = identity.uri().try_into()?;
        params.subject_alt_names = vec![SanType::URI(uri)];
        for host in hosts {
            params.subject_alt_names.push(alternative_name(host)?);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if identity.role == Role::Member {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            // Some drivers always compare the name, also through a proxy on their own machine.
            for name in
                LOCAL_NAMES.into_iter().filter(|name| !hosts.iter().any(|host| host == name))
            {
                params.subject_alt_names.push(alternative_name(name)?);
            }
        }
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem())
    }

    /// Issues a certificate, writes it to `paths`, and adds this CA to the trusted CAs in
    /// `paths.ca`. If this is interrupted, either the old certificate and key remain, or the new
    /// ones are complete.
    ///
    /// # Errors
    /// If a host is invalid, or if a file cannot be written.
    pub fn issue_into(&self, request: &CertificateRequest, paths: &Paths) -> Result<(), CaError> {
        let issued = self.issue(request)?;
        for path in [&paths.ca, &paths.cert, &paths.key] {
            if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
                files::make_dir(dir)?;
            }
        }
        // This CA is added before the certificate is replaced, because peers may already present
        // certificates that it issued.
        self.add_to(&paths.ca)?;
        Ok(key_pair::write(paths, &issued)?)
    }

    /// Adds this CA to a file of trusted CAs. Other CAs remain in the file: an administrator may
    /// have added the next one in advance.
    fn add_to(&self, path: &Path) -> Result<(), FileError> {
        let mut bytes = Vec::new();
        if path.exists() {
            let trusted = pem::certificates(&files::read(path)?).unwrap_or_default();
            if trusted.iter().any(|der| pem::encode(der) == self.cert) {
                return Ok(());
            }
            bytes = files::read_bytes(path)?;
        }
        if bytes.last().is_some_and(|last| *last != b'\n') {
            bytes.push(b'\n');
        }
        bytes.extend(self.cert.bytes());
        files::write_bytes(path, &bytes, 0o644)
    }
}

fn ca_key(path: &Path) -> Result<KeyPair, CaError> {
    let unusable = |why: String| CaError::Unusable { path: path.to_owned(), why };
    let key = pem::private_key(&files::read_key(path)?).map_err(|why| unusable(why.to_string()))?;
    KeyPair::try_from(&key).map_err(|_| {
        let why = "the format or type of the key is not supported; use ECDSA with P-256 or P-384, Ed25519 \
                   or RSA, in the format that `openssl pkey -in FILE` prints";
        unusable(why.to_owned())
    })
}

pub(crate) fn params(name: &str, lifetime: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = wall_clock();
    params.not_before = (now - CLOCK_TOLERANCE).into();
    params.not_after = (now + lifetime).into();
    params
}

/// Checks that a certificate can contain this host.
///
/// # Errors
/// If it is neither a DNS name nor an IP address.
pub fn check_host(host: &str) -> Result<(), CaError> {
    alternative_name(host).map(drop)
}

pub(crate) fn alternative_name(host: &str) -> Result<SanType, CaError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let bad = || CaError::Host { host: host.to_owned() };
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if host.is_empty() || host.len() > 253 || !host.chars().all(fits) {
        return Err(bad());
    }
    host.try_into().map(SanType::DnsName).map_err(|_| bad())
}

fn belongs_to_key(cert: &CertificateDer<'_>, key: &KeyPair) -> bool {
    use rcgen::PublicKeyData as _;
    use x509_parser::prelude::{FromDer as _, X509Certificate};
    X509Certificate::from_der(cert)
        .is_ok_and(|(_, cert)| cert.public_key().raw == key.subject_public_key_info())
}

/// rcgen's default is P-384, which makes each TLS handshake slower.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn a_ca_is_created_once_and_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let pki = dir.path().join("pki");
        CertificateAuthority::create(&pki, "demo", CA_LIFETIME).unwrap();
        let again = CertificateAuthority::create(&pki, "demo", CA_LIFETIME);
        assert!(matches!(again, Err(CaError::AlreadyExists { .. })));
        let ca = CertificateAuthority::load(&pki).unwrap();
        assert_eq!(ca.scope().as_deref(), Some("demo"));
        let identity = Identity::new("demo", Role::Member, "n1").unwrap();
        let hosts = vec!["10.0.0.1".to_owned(), "n1.example.org".to_owned(), "fd00::1".to_owned()];
        let request = CertificateRequest {
            identity: identity.clone(),
            hosts: hosts.clone(),
            lifetime: LIFETIME,
        };
        let issued = ca.issue(&request).unwrap();
        for key in [ca.issuer.key(), &KeyPair::from_pem(&issued.key).unwrap()] {
            assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
        let info = CertificateInfo::parse(
            &CertificateDer::from_pem_slice(issued.cert.as_bytes()).unwrap(),
        );
        let info = info.unwrap();
        let all_hosts = [hosts, vec!["localhost".into(), "127.0.0.1".into()]].concat();
        assert_eq!((info.identity, info.hosts), (Ok(identity), all_hosts));
        assert!(!info.is_ca && info.issuer.contains("howdah CA of demo"));
        for host in ["", "a b", "a/b", "10.0.0.0/8"] {
            let request = CertificateRequest { hosts: vec![host.to_owned()], ..request.clone() };
            assert!(matches!(ca.issue(&request), Err(CaError::Host { .. })), "{host}");
        }
    }

    #[test]
    fn an_unusable_ca_is_rejected_with_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        let (one, other) = (dir.path().join("one"), dir.path().join("other"));
        let ca = CertificateAuthority::create(&one, "demo", CA_LIFETIME).unwrap();
        CertificateAuthority::create(&other, "demo", CA_LIFETIME).unwrap();
        let why = |dir: &Path| CertificateAuthority::load(dir).err().unwrap().to_string();
        std::fs::copy(other.join(CA_KEY), one.join(CA_KEY)).unwrap();
        assert!(why(&one).contains("is not its key"), "{}", why(&one));
        let identity = Identity::new("demo", Role::Member, "n1").unwrap();
        let issued = ca
            .issue(&CertificateRequest { identity, hosts: Vec::new(), lifetime: LIFETIME })
            .unwrap();
        files::write(&one.join(CA_CERT), &issued.cert, 0o644).unwrap();
        files::write(&one.join(CA_KEY), &issued.key, 0o600).unwrap();
        assert!(why(&one).contains("not a CA certificate"), "{}", why(&one));
        files::write(&one.join(CA_CERT), "-----BEGIN CERTIFICATE-----\nAA\n", 0o644).unwrap();
        assert!(why(&one).contains("cannot issue"), "{}", why(&one));
        let old = dir.path().join("old");
        CertificateAuthority::create(&old, "demo", Duration::ZERO).unwrap();
        assert!(why(&old).contains("expired"), "{}", why(&old));
    }

    #[test]
    fn the_ca_that_matches_the_key_is_found_among_several() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let [one, two] = ["one", "two"]
            .map(|name| CertificateAuthority::create(&at(name), "demo", CA_LIFETIME).unwrap());
        // A file that was edited by hand, with a comment and without a newline at the end.
        let both = format!("# the old one\n{}{}", one.cert(), two.cert().trim_end());
        files::write(&at("both.crt"), &both, 0o644).unwrap();
        let found =
            CertificateAuthority::load_from(&at("both.crt"), &at("two").join(CA_KEY)).unwrap();
        assert_eq!(found.cert(), two.cert());
        let wrong_key =
            CertificateAuthority::load_from(&at("one").join(CA_CERT), &at("two").join(CA_KEY));
        assert!(wrong_key.err().unwrap().to_string().contains("two/ca.key is not its key"));
        // Issuing keeps the CAs that were trusted before, and adds the new one only once.
        let identity = Identity::new("demo", Role::Member, "n1").unwrap();
        let request = CertificateRequest { identity, hosts: Vec::new(), lifetime: LIFETIME };
        let paths = Paths::in_dir(&at("n1"));
        files::make_dir(&at("n1")).unwrap();
        files::write(&paths.ca, one.cert().trim_end(), 0o644).unwrap();
        found.issue_into(&request, &paths).unwrap();
        found.issue_into(&request, &paths).unwrap();
        assert_eq!(crate::certificate_info::in_file(&paths.ca).unwrap().len(), 2);
    }
}
