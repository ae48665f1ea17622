//! Reads the fields of certificates.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::files::{self, FileError};
use crate::identity::{Identity, IdentityError};
use crate::pem;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// An error for CA certificates, which have no identity.
    pub identity: Result<Identity, IdentityError>,
    /// DNS names and IP addresses for which the certificate is valid.
    pub hosts: Vec<String>,
    pub subject: String,
    pub common_name: Option<String>,
    pub issuer: String,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    pub is_ca: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("invalid certificate: {why}")]
pub struct InvalidCertificate {
    pub why: String,
}

#[derive(Debug, thiserror::Error)]
pub enum CertificateInfoError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{}: {why}", path.display())]
    Content { path: PathBuf, why: String },
}

/// Reads all certificates of a PEM file.
///
/// # Errors
/// If the file cannot be read, or if it contains no certificate or an invalid one.
pub fn in_file(path: &Path) -> Result<Vec<CertificateInfo>, CertificateInfoError> {
    let content = |why: String| CertificateInfoError::Content { path: path.to_owned(), why };
    let all = pem::certificates(&files::read(path)?).map_err(|why| content(why.to_string()))?;
    all.iter()
        .map(|der| CertificateInfo::parse(der).map_err(|why| content(why.to_string())))
        .collect()
}

/// The wall-clock time, which determines the validity of certificates. It has no influence on who becomes the leader.
#[allow(clippy::disallowed_methods)]
pub fn wall_clock() -> SystemTime {
    SystemTime::now()
}

impl CertificateInfo {
    /// # Errors
    /// If the bytes are not a valid X.509 certificate.
    pub fn parse(certificate: &CertificateDer<'_>) -> Result<Self, InvalidCertificate> {
        let bad = |why: &dyn std::fmt::Display| InvalidCertificate { why: why.to_string() };
        let (rest, read) = X509Certificate::from_der(certificate).map_err(|why| bad(&why))?;
        if !rest.is_empty() {
            return Err(bad(&"unexpected data after the certificate"));
        }
        let names = read.subject_alternative_name().map_err(|why| bad(&why))?;
        let names = names.map(|names| names.value.general_names.clone()).unwrap_or_default();
        let uris = names.iter().filter_map(|name| match name {
            GeneralName::URI(uri) => Some(*uri),
            _ => None,
        });
        let common_name =
            read.subject().iter_common_name().next().and_then(|attribute| attribute.as_str().ok());
        Ok(Self {
            common_name: common_name.map(str::to_owned),
            identity: Identity::from_uris(uris),
            hosts: names.iter().filter_map(host).collect(),
            subject: read.subject().to_string(),
            issuer: read.issuer().to_string(),
            not_before: time(read.validity().not_before.timestamp()),
            not_after: time(read.validity().not_after.timestamp()),
            is_ca: read.is_ca(),
        })
    }

    /// Whether the certificate is valid for this name or IP address. A `*` replaces the first label of a name.
    pub fn covers(&self, host: &str) -> bool {
        let address = host.parse::<IpAddr>().ok();
        self.hosts.iter().any(|known| match (address, known.strip_prefix("*.")) {
            (Some(address), _) => known.parse() == Ok(address),
            (None, None) => known.eq_ignore_ascii_case(host),
            (None, Some(domain)) => {
                host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain))
            }
        })
    }

    /// Time until the certificate expires; zero if it has expired.
    pub fn remaining(&self, now: SystemTime) -> Duration {
        self.not_after.duration_since(now).unwrap_or_default()
    }

    pub fn lifetime(&self) -> Duration {
        self.not_after.duration_since(self.not_before).unwrap_or_default()
    }

    /// As YYYY-MM-DD.
    pub fn last_day(&self) -> String {
        let seconds =
            self.not_after.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        let end = ::time::OffsetDateTime::from_unix_timestamp(seconds.cast_signed());
        end.map_or_else(|_| "?".to_owned(), |end| end.date().to_string())
    }

    /// Whether another program should have renewed the certificate by now. certbot and cert-manager do so when a third of
    /// its lifetime is left.
    pub fn is_overdue(&self, now: SystemTime) -> bool {
        const MAX_NOTICE: Duration = Duration::from_secs(30 * 24 * 3600);
        self.remaining(now) <= MAX_NOTICE.min(self.lifetime() / 6)
    }

    /// Whether the certificate must be renewed: less than a third of its lifetime is left, or it is not valid yet,
    /// because it was issued while the clock was ahead.
    pub fn is_due(&self, now: SystemTime) -> bool {
        self.remaining(now) < self.lifetime() / 3 || self.not_before > now
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from).ok();
            let address = v4.or_else(|| <[u8; 16]>::try_from(*bytes).map(IpAddr::from).ok())?;
            Some(address.to_string())
        }
        _ => None,
    }
}

/// Converts a Unix time. Times before 1970 become 1970.
fn time(seconds: i64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_covers_only_its_hosts() {
        let info = CertificateInfo {
            identity: Err(IdentityError::Count { count: 0 }),
            hosts: ["10.0.0.1", "fd00::1", "n1.example.org", "*.db.example.org"]
                .map(str::to_owned)
                .into(),
            subject: String::new(),
            common_name: None,
            issuer: String::new(),
            not_before: SystemTime::UNIX_EPOCH,
            not_after: SystemTime::UNIX_EPOCH,
            is_ca: false,
        };
        for good in
            ["10.0.0.1", "fd00:0::1", "n1.example.org", "N1.Example.org", "x.db.example.org"]
        {
            assert!(info.covers(good), "{good}");
        }
        for bad in
            ["10.0.0.2", "n2.example.org", "db.example.org", "a.b.db.example.org", "", "fd00::2"]
        {
            assert!(!info.covers(bad), "{bad}");
        }
    }
}
