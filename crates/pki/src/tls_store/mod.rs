//! The certificate, key and trusted CAs of this process, and the TLS configurations made from them.
//!
//! [`TlsStore::reload`] loads changed files without a restart. If the files do not match each other, all of them are
//! rejected and the previous ones remain in use. Open connections keep the configuration with which they began, but end
//! if the client's certificate is no longer valid ([`CertificateValidity`]).

pub mod check;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use parking_lot::RwLock;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::certificate_info::{CertificateInfo, wall_clock};
use crate::files::{self, FileError, Paths};
use crate::identity::{Identity, IdentityError};
use crate::verify::{ClientVerifier, ServerVerifier, identity};
use crate::{key_pair, pem};

#[derive(Debug, thiserror::Error)]
pub enum TlsStoreError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{}: {why}", path.display())]
    Content { path: PathBuf, why: String },
    #[error("{}: {why}; issue a certificate with `howdah pki issue`, or let your CA issue one with the URI howdah://SCOPE/ROLE/NAME in the subject alternative names", path.display())]
    NoIdentity { path: PathBuf, why: IdentityError },
    #[error("{} belongs to {found}, not to {wanted}", path.display())]
    WrongIdentity { path: PathBuf, found: Identity, wanted: String },
    /// The certificate does not contain a host to which other members connect.
    #[error("{} is not valid for {host}, to which the other members connect ({key}); issue it with --host {host}", path.display())]
    Host {
        path: PathBuf,
        host: String,
        /// The configuration key that contains the host.
        key: &'static str,
    },
    #[error("{} has expired; renew it with `howdah pki renew`", path.display())]
    Expired { path: PathBuf },
}

impl TlsStoreError {
    pub fn is_missing_file(&self) -> bool {
        matches!(self, Self::File(FileError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound)
    }
}

/// The loaded certificates and the TLS configurations made from them.
#[derive(Debug)]
pub struct Loaded {
    /// For gRPC clients with a certificate.
    pub server: Arc<ServerConfig>,
    /// For gRPC clients with a certificate, or with a token in each call.
    pub server_with_tokens: Arc<ServerConfig>,
    /// For REST clients, with or without a certificate.
    pub rest: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    pub identity: Identity,
    pub cert: CertificateInfo,
    /// The CA that expires first.
    pub ca: CertificateInfo,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) client_verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) roots: Arc<RootCertStore>,
    texts: Texts,
}

/// The contents of the files with the CAs, the certificate and the key.
struct Texts([String; 3]);

impl std::fmt::Debug for Texts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(not shown)")
    }
}

impl Loaded {
    /// The own certificate in PEM format.
    pub fn certificate(&self) -> String {
        self.chain.first().map(crate::pem::encode).unwrap_or_default()
    }

    /// Writes the files that were loaded to a private directory.
    ///
    /// # Errors
    /// If they cannot be written.
    pub fn save(&self, dir: &Path) -> Result<Paths, FileError> {
        let paths = Paths::in_dir(dir);
        files::make_dir(dir)?;
        for (path, text) in [&paths.ca, &paths.cert, &paths.key].into_iter().zip(&self.texts.0) {
            files::write(path, text, 0o600)?;
        }
        Ok(paths)
    }
}

/// Checks whether the certificate that a client presented at the handshake is still valid: it must not have expired,
/// and its CA must still be trusted. The wall clock is read only at the handshake, so that a clock step ends no
/// connection.
#[derive(Debug)]
pub struct CertificateValidity {
    store: TlsStore,
    chain: Vec<CertificateDer<'static>>,
    handshake_time: UnixTime,
    expires: Option<Instant>,
    /// The configuration against which the chain was last verified.
    verified_by: Arc<Loaded>,
}

impl CertificateValidity {
    /// `verified_by` must have verified this chain in the handshake that has just ended.
    pub fn new(store: TlsStore, verified_by: Arc<Loaded>, chain: &[CertificateDer<'_>]) -> Self {
        let info = chain.first().and_then(|first| CertificateInfo::parse(first).ok());
        let remaining = info.map(|info| info.remaining(wall_clock())).unwrap_or_default();
        let chain = chain.iter().map(|cert| cert.clone().into_owned()).collect();
        let since = wall_clock().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let handshake_time = UnixTime::since_unix_epoch(since);
        // `None`: the certificate expires later than an `Instant` can represent.
        let expires = Instant::now().checked_add(remaining);
        Self { store, chain, handshake_time, expires, verified_by }
    }

    pub fn is_valid(&mut self) -> bool {
        if self.expires.is_some_and(|expires| Instant::now() >= expires) {
            return false;
        }
        let current = self.store.current();
        if !Arc::ptr_eq(&current, &self.verified_by) {
            let Some((own, between)) = self.chain.split_first() else { return false };
            let verifier = &current.client_verifier;
            if verifier.verify_client_cert(own, between, self.handshake_time).is_err() {
                return false;
            }
            self.verified_by = current;
        }
        true
    }
}

/// The certificates of this process. Clones share the same state.
#[derive(Clone, Debug)]
pub struct TlsStore {
    paths: Arc<Paths>,
    loaded: Arc<RwLock<Arc<Loaded>>>,
}

impl TlsStore {
    /// Loads the files. If `scope` is given, the certificate must belong to this cluster.
    ///
    /// # Errors
    /// If a file is missing or invalid, or if the certificate has expired.
    pub fn load(paths: Paths, scope: Option<&str>) -> Result<Self, TlsStoreError> {
        let loaded = load(&paths)?;
        if scope.is_some_and(|scope| scope != loaded.identity.scope) {
            let wanted = format!("cluster `{}`", scope.unwrap_or_default());
            return Err(TlsStoreError::WrongIdentity {
                path: paths.cert,
                found: loaded.identity,
                wanted,
            });
        }
        if loaded.cert.remaining(wall_clock()).is_zero() {
            return Err(TlsStoreError::Expired { path: paths.cert });
        }
        Ok(Self { paths: Arc::new(paths), loaded: Arc::new(RwLock::new(Arc::new(loaded))) })
    }

    pub fn current(&self) -> Arc<Loaded> {
        self.loaded.read().clone()
    }

    /// Reads the files again, and returns whether they have changed.
    ///
    /// # Errors
    /// If the files are invalid; the previous ones remain in use.
    pub fn reload(&self) -> Result<bool, TlsStoreError> {
        self.reload_if(|_| Ok(()))
    }

    /// Like [`Self::reload`], but `accept` can refuse valid files that have changed.
    ///
    /// # Errors
    /// Also its message.
    pub fn reload_if(
        &self,
        accept: impl FnOnce(&Loaded) -> Result<(), String>,
    ) -> Result<bool, TlsStoreError> {
        let texts = read(&self.paths)?;
        let current = self.current();
        // Members call this every few seconds, and loading a key takes milliseconds.
        if texts.0 == current.texts.0 {
            return Ok(false);
        }
        let fresh = parse(&self.paths, texts)?;
        // The key must match the certificate, so it need not be compared as well.
        if fresh.texts.0[..2] == current.texts.0[..2] {
            return Ok(false);
        }
        if fresh.identity != current.identity {
            return Err(TlsStoreError::WrongIdentity {
                path: self.paths.cert.clone(),
                found: fresh.identity,
                wanted: current.identity.to_string(),
            });
        }
        if fresh.cert.remaining(wall_clock()).is_zero() {
            return Err(TlsStoreError::Expired { path: self.paths.cert.clone() });
        }
        // If the present files fail this check, too, the new ones may be a step of the repair.
        if check::chain(&self.paths, &current).is_ok() {
            check::chain(&self.paths, &fresh)?;
        }
        accept(&fresh).map_err(|why| content(&self.paths.ca, &why))?;
        *self.loaded.write() = Arc::new(fresh);
        Ok(true)
    }

    /// Uses another certificate for the present key, without writing it.
    ///
    /// # Errors
    /// If it does not match the key.
    pub fn use_certificate(&self, certificate: String) -> Result<(), TlsStoreError> {
        let [ca, _, key] = self.current().texts.0.clone();
        let fresh = parse(&self.paths, Texts([ca, certificate, key]))?;
        *self.loaded.write() = Arc::new(fresh);
        Ok(())
    }

    /// Writes the certificate that is in use, and its key.
    ///
    /// # Errors
    /// If the files cannot be written. They then stay as they are.
    pub fn save_certificate(&self) -> Result<(), FileError> {
        let [_, cert, key] = self.current().texts.0.clone();
        crate::key_pair::write(&self.paths, &crate::key_pair::Issued { cert, key })
    }

    pub fn paths(&self) -> &Paths {
        &self.paths
    }
}

/// TLS configuration for connections to servers whose certificates need no Howdah identity, such as PostgreSQL. It
/// verifies the chain and the host name.
///
/// # Errors
/// If a file is missing or invalid.
pub fn postgres_client_config(paths: &Paths) -> Result<ClientConfig, TlsStoreError> {
    let roots = trusted_cas(&paths.ca)?;
    let (cert_text, key_text) = key_pair::read(paths)?;
    let chain = certificates(&paths.cert, &cert_text)?;
    let key = private_key(paths, &key_text, &chain)?;
    ClientConfig::builder_with_provider(crate::crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(|why| content(&paths.key, &why))?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .map_err(|why| content(&paths.key, &why))
}

/// The identity in a certificate whose chain TLS has already verified.
pub fn verified_identity(certificate: &CertificateDer<'_>) -> Option<Identity> {
    identity(certificate).ok()
}

/// ALPN protocol of gRPC.
pub(crate) const H2: &[u8] = b"h2";
/// ALPN protocol of REST.
const HTTP: &[u8] = b"http/1.1";

fn load(paths: &Paths) -> Result<Loaded, TlsStoreError> {
    parse(paths, read(paths)?)
}

fn read(paths: &Paths) -> Result<Texts, TlsStoreError> {
    let ca_text = files::read(&paths.ca)?;
    let (cert_text, key_text) = key_pair::read(paths)?;
    Ok(Texts([ca_text, cert_text, key_text]))
}

fn parse(
    paths: &Paths,
    Texts([ca_text, cert_text, key_text]): Texts,
) -> Result<Loaded, TlsStoreError> {
    let mut roots = RootCertStore::empty();
    let mut ca: Option<CertificateInfo> = None;
    for der in certificates(&paths.ca, &ca_text)? {
        let info = CertificateInfo::parse(&der).map_err(|why| content(&paths.ca, &why))?;
        if !info.is_ca {
            return Err(content(&paths.ca, &format!("{} is not a CA certificate", info.subject)));
        }
        roots.add(der).map_err(|why| content(&paths.ca, &why))?;
        ca = ca.filter(|known| known.not_after <= info.not_after).or(Some(info));
    }
    let ca = ca.ok_or_else(|| content(&paths.ca, &pem::PemError::NoCertificate))?;
    let chain = certificates(&paths.cert, &cert_text)?;
    let (cert, identity) = own_certificate(&paths.cert, &chain)?;
    let key = private_key(paths, &key_text, &chain)?;
    let configs = configs(roots.clone(), &identity.scope, &chain, &key)
        .map_err(|why| content(&paths.cert, &why))?;
    let [server, server_with_tokens, rest] = configs.servers;
    let client = configs.client;
    let client_verifier = configs.client_verifier;
    Ok(Loaded {
        server,
        server_with_tokens,
        rest,
        client,
        identity,
        cert,
        ca,
        chain,
        client_verifier,
        roots: Arc::new(roots),
        texts: Texts([ca_text, cert_text, key_text]),
    })
}

pub(crate) fn content(path: &Path, why: &dyn std::fmt::Display) -> TlsStoreError {
    TlsStoreError::Content { path: path.to_owned(), why: why.to_string() }
}

fn certificates(path: &Path, text: &str) -> Result<Vec<CertificateDer<'static>>, TlsStoreError> {
    pem::certificates(text).map_err(|why| content(path, &why))
}

pub(crate) fn trusted_cas(path: &Path) -> Result<RootCertStore, TlsStoreError> {
    let mut roots = RootCertStore::empty();
    for der in certificates(path, &files::read(path)?)? {
        roots.add(der).map_err(|why| content(path, &why))?;
    }
    Ok(roots)
}

/// Returns the first certificate of the chain, which must have an identity.
fn own_certificate(
    path: &Path,
    chain: &[CertificateDer<'_>],
) -> Result<(CertificateInfo, Identity), TlsStoreError> {
    let (own, rest) =
        chain.split_first().ok_or_else(|| content(path, &pem::PemError::NoCertificate))?;
    let cert = CertificateInfo::parse(own).map_err(|why| content(path, &why))?;
    match cert.identity.clone() {
        Ok(identity) => Ok((cert, identity)),
        Err(_) if rest.iter().any(|later| identity(later).is_ok()) => {
            let why = "the certificates are in the wrong order; your own must be the first, followed \
                       by the intermediate CAs";
            Err(content(path, &why))
        }
        Err(_) if cert.is_ca => {
            let why = "this is the certificate of a CA; use a certificate that the CA has issued";
            Err(content(path, &why))
        }
        Err(why) => Err(TlsStoreError::NoIdentity { path: path.to_owned(), why }),
    }
}

/// Returns the key, if it has a supported type and belongs to the first certificate of the chain.
fn private_key(
    paths: &Paths,
    text: &str,
    chain: &[CertificateDer<'static>],
) -> Result<PrivateKeyDer<'static>, TlsStoreError> {
    let key = pem::private_key(text).map_err(|why| content(&paths.key, &why))?;
    let provider = crate::crypto_provider();
    let signer = provider.key_provider.load_private_key(key.clone_key()).map_err(|_| {
        let why = "the type or size of the key is not supported; use ECDSA with P-256 or P-384, Ed25519, \
                   or RSA with 2048 to 4096 bits";
        content(&paths.key, &why)
    })?;
    match CertifiedKey::new(chain.to_vec(), signer).keys_match() {
        Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => {
            let cert = paths.cert.display();
            let why = format!(
                "not the key of the certificate in {cert}; use the key for which it was issued"
            );
            Err(content(&paths.key, &why))
        }
        // Other errors concern the certificate, and are reported when it is used.
        _ => Ok(key),
    }
}

struct Configs {
    /// `server`, `server_with_tokens` and `rest` of [`Loaded`].
    servers: [Arc<ServerConfig>; 3],
    client: Arc<ClientConfig>,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

fn configs(
    roots: RootCertStore,
    scope: &str,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<Configs, String> {
    let provider: Arc<CryptoProvider> = crate::crypto_provider();
    let roots = Arc::new(roots);
    let inner = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let inner = inner.build().map_err(|why| why.to_string())?;
    let verifier = |mandatory: bool| {
        let inner = inner.clone();
        let scope = scope.to_owned();
        Arc::new(ClientVerifier { inner, scope, mandatory })
    };
    let server = |mandatory: bool, protocol: &[u8]| {
        let text = |why: rustls::Error| why.to_string();
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(text)?
            .with_client_cert_verifier(verifier(mandatory))
            .with_single_cert(chain.to_vec(), key.clone_key())
            .map_err(text)?;
        server.alpn_protocols = vec![protocol.to_vec()];
        // A resumed session would continue to trust a CA that a reload has removed.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok::<_, String>(Arc::new(server))
    };
    let servers = [server(true, H2)?, server(false, H2)?, server(false, HTTP)?];
    let client_verifier = verifier(true);
    let text = |why: rustls::Error| why.to_string();
    let scope = scope.to_owned();
    let verifier = Arc::new(ServerVerifier { roots, scope, provider: provider.clone() });
    let mut client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(text)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_auth_cert(chain.to_vec(), key.clone_key())
        .map_err(text)?;
    client.alpn_protocols = vec![H2.to_vec()];
    client.resumption = Resumption::disabled();
    Ok(Configs { servers, client: Arc::new(client), client_verifier })
}
