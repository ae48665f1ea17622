//! Finds faults in files that [`TlsStore`] loads, but that other members or PostgreSQL reject.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{CertificateError, Error};

use crate::certificate_info::wall_clock;
use crate::tls_store::{Loaded, TlsStoreError, content};
use crate::verify::{ServerVerifier, describe_tls_error};
use crate::{Paths, TlsStore, files, pem};

/// Checks that PostgreSQL reads the same certificates or key from a file as Howdah.
///
/// # Errors
/// If it does not, or if the file cannot be read.
pub fn pem_format(path: &Path) -> Result<(), TlsStoreError> {
    pem::defect(&files::read(path)?).map_or(Ok(()), |defect| Err(content(path, &defect)))
}

/// Verifies a member's own certificate in the same way as the other members do, as a client and as a server.
///
/// # Errors
/// If members that trust the same CAs would reject it.
pub fn own_chain(store: &TlsStore) -> Result<(), TlsStoreError> {
    chain(store.paths(), &store.current())
}

pub(crate) fn chain(paths: &Paths, loaded: &Loaded) -> Result<(), TlsStoreError> {
    let Some((own, between)) = loaded.chain.split_first() else { return Ok(()) };
    // A certificate that is not valid yet is reported elsewhere.
    let since = wall_clock().max(loaded.cert.not_before).duration_since(SystemTime::UNIX_EPOCH);
    let now = UnixTime::since_unix_epoch(since.unwrap_or_default());
    let server = ServerVerifier {
        roots: loaded.roots.clone(),
        scope: loaded.identity.scope.clone(),
        provider: Arc::new(rustls::crypto::ring::default_provider()),
    };
    // Members do not compare the host name.
    let host = ServerName::from(std::net::Ipv4Addr::LOCALHOST);
    let as_client = loaded.client_verifier.verify_client_cert(own, between, now).map(drop);
    let as_server = server.verify_server_cert(own, between, &host, &[], now).map(drop);
    as_client.and(as_server).map_err(|error| {
        let why = match &error {
            // The signature is wrong if another CA has the same name.
            Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            ) => format!(
                "the certificate does not lead to a CA in {}; add the CA that issued it ({}) to that \
                 file, or append the intermediate certificates to this one",
                paths.ca.display(),
                loaded.cert.issuer
            ),
            Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
            ) => "the certificate lacks an extended key usage; let your CA issue it for both client \
                  and server authentication"
                .to_owned(),
            _ => format!(
                "the other members will reject the certificate ({}); issue a new one",
                describe_tls_error(&error)
            ),
        };
        content(&paths.cert, &why)
    })
}
