//! Finds faults in files that [`TlsStore`] loads, but that other members or PostgreSQL reject.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{ServerName, TrustAnchor, UnixTime};
use rustls::{CertificateError, Error, RootCertStore};

use crate::certificate_info::wall_clock;
use crate::tls_store::{Loaded, TlsStoreError, content};
use crate::verify::{ServerVerifier, describe_tls_error};
use crate::{Paths, TlsStore, files, pem};

/// Checks that PostgreSQL reads the same certificates or key from a file as Howdah.
///
/// # Errors
/// If it does not, or if the file cannot be read.
pub fn pem_format(path: &Path) -> Result<(), TlsStoreError> {
    pem::check_form(&files::read(path)?).map_err(|why| content(path, &why))
}

/// Verifies a member's own certificate in the same way as the other members do, as a client and as a server.
///
/// # Errors
/// If members that trust the same CAs would reject it.
pub fn own_chain(store: &TlsStore) -> Result<(), TlsStoreError> {
    chain(store.paths(), &store.current())
}

/// A hash of the name and key of each trusted CA, and whether the own certificate leads to that CA.
pub fn authorities(loaded: &Loaded) -> Vec<(u64, bool)> {
    let describe = |ca: &TrustAnchor<'static>| {
        let digest = ring::digest::digest(
            &ring::digest::SHA256,
            &[&*ca.subject, &*ca.subject_public_key_info].concat(),
        );
        let hash = digest.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes);
        (hash, as_server(loaded, Arc::new(RootCertStore { roots: vec![ca.clone()] })).is_ok())
    };
    loaded.roots.roots.iter().map(describe).collect()
}

/// A certificate that is not valid yet is reported elsewhere.
fn time_of_check(loaded: &Loaded) -> UnixTime {
    let since = wall_clock().max(loaded.cert.not_before).duration_since(SystemTime::UNIX_EPOCH);
    UnixTime::since_unix_epoch(since.unwrap_or_default())
}

fn as_server(loaded: &Loaded, roots: Arc<RootCertStore>) -> Result<(), Error> {
    let (own, between) = loaded.chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let server = ServerVerifier {
        roots,
        scope: loaded.identity.scope.clone(),
        provider: crate::crypto_provider(),
    };
    // Members do not compare the host name.
    let host = ServerName::from(std::net::Ipv4Addr::LOCALHOST);
    server.verify_server_cert(own, between, &host, &[], time_of_check(loaded)).map(drop)
}

pub(crate) fn chain(paths: &Paths, loaded: &Loaded) -> Result<(), TlsStoreError> {
    let Some((own, between)) = loaded.chain.split_first() else { return Ok(()) };
    let as_client = loaded.client_verifier.verify_client_cert(own, between, time_of_check(loaded));
    as_client.and(as_server(loaded, loaded.roots.clone())).map_err(|error| {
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
