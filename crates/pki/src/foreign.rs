//! The user's certificates, which contain no identity of Howdah, and a TLS server with them, for REST.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};

use crate::certificate_info::CertificateInfo;
use crate::files::{self, FileError};
use crate::pem;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    /// `None`: clients are not asked for a certificate.
    pub clients: Option<ClientCheck>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCheck {
    pub ca: PathBuf,
    /// Clients without a certificate cannot connect.
    pub is_required: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum ServerFilesError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{}: {why}", path.display())]
    Unusable { path: PathBuf, why: String },
}

fn unusable<E: ToString>(path: &Path) -> impl Fn(E) -> ServerFilesError {
    move |why| ServerFilesError::Unusable { path: path.to_owned(), why: why.to_string() }
}

/// The certificates in a file, each as PEM.
///
/// # Errors
/// If the file cannot be read, or if it contains no certificate or an invalid one.
pub fn certificates_in(path: &Path) -> Result<Vec<String>, ServerFilesError> {
    let all = pem::certificates(&files::read(path)?).map_err(unusable(path))?;
    all.iter().try_for_each(|one| CertificateInfo::parse(one).map(drop)).map_err(unusable(path))?;
    Ok(all.iter().map(pem::encode).collect())
}

impl ServerFiles {
    pub fn paths(&self) -> Vec<PathBuf> {
        let ca = self.clients.iter().map(|clients| &clients.ca);
        [&self.cert, &self.key].into_iter().chain(ca).cloned().collect()
    }

    /// # Errors
    /// If a file cannot be read or is invalid, or if the key does not belong to the certificate.
    pub fn load(&self) -> Result<Arc<ServerConfig>, ServerFilesError> {
        let chain = pem::certificates(&files::read(&self.cert)?).map_err(unusable(&self.cert))?;
        let key = pem::private_key(&files::read_key(&self.key)?).map_err(unusable(&self.key))?;
        let provider = crate::crypto_provider();
        let verifier = match &self.clients {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(ClientCheck { ca, is_required }) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(
                    pem::certificates(&files::read(ca)?).map_err(unusable(ca))?,
                );
                let builder =
                    WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
                let builder = if *is_required { builder } else { builder.allow_unauthenticated() };
                builder.build().map_err(unusable(ca))?
            }
        };
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|builder| {
                builder.with_client_cert_verifier(verifier).with_single_cert(chain, key)
            });
        Ok(Arc::new(config.map_err(unusable(&self.key))?))
    }
}
