//! Certificates and tokens: they identify members, people and programs.
//!
//! A certificate identifies its holder only if the cluster's CA issued it *and* it contains an [`Identity`] of this
//! cluster. The CA's signature alone is not sufficient. Private keys are never written where other users can read them,
//! and keys that other users can read are rejected, except in a [`Container`].

mod access;
pub mod ca;
pub mod certificate_info;
pub mod container;
pub mod derived;
pub mod files;
pub mod for_errors;
pub mod foreign;
pub mod identity;
mod key_pair;
pub mod other_ca;
mod pem;
pub mod renewal;
pub mod text;
pub mod tls_store;
pub mod token;
mod token_client;
pub mod unverified;
mod verify;

pub use access::Access;
pub use ca::{CaError, CertificateAuthority, CertificateRequest};
pub use container::Container;
pub use files::Paths;
pub use identity::{Identity, Role};
pub use renewal::Renewal;
pub use tls_store::{TlsStore, TlsStoreError};
pub use token_client::TokenClientTls;
pub use verify::describe_tls_error;

/// The cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "ring has no post-quantum algorithms, but Howdah builds without aws-lc"
)]
pub fn crypto_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}
