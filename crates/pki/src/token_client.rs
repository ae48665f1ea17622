//! TLS for clients that have a token instead of a certificate.

use std::path::Path;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::client::Resumption;

use crate::tls_store::{H2, TlsStoreError, content, trusted_cas};
use crate::verify::ServerVerifier;

/// Accepts only members of one cluster, with certificates from the given CAs.
#[derive(Clone, Debug)]
pub struct TokenClientTls(Arc<ClientConfig>);

impl TokenClientTls {
    /// `ca` is a file with the trusted CAs. The members' certificates must also belong to the cluster `scope`, so that
    /// a token is not sent to another cluster that uses the same CA.
    ///
    /// # Errors
    /// If the file is missing or invalid.
    pub fn load(ca: &Path, scope: &str) -> Result<Self, TlsStoreError> {
        let roots = trusted_cas(ca)?;
        let provider = crate::crypto_provider();
        let roots = Arc::new(roots);
        let scope = scope.to_owned();
        let verifier = ServerVerifier { roots, scope, provider: provider.clone() };
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|why| content(ca, &why))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        client.alpn_protocols = vec![H2.to_vec()];
        client.resumption = Resumption::disabled();
        Ok(Self(Arc::new(client)))
    }

    pub fn client(&self) -> Arc<ClientConfig> {
        self.0.clone()
    }
}
