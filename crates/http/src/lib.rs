//! One HTTP request on a connection of its own. Errors never contain the path or a header, which can be secrets.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::request::Builder;
use axum::http::response::Parts;
use axum::http::{Request, header};
use howdah_config::HostPort;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("{0}")]
    Connection(#[from] std::io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("{0}")]
    Body(#[from] axum::Error),
    #[error("{0}")]
    Tls(#[from] rustls::Error),
    #[error("the system has no CA certificates; install the package ca-certificates")]
    NoSystemAuthority,
    #[error("{0} contains no CA certificate")]
    NoAuthorityIn(String),
    #[error("the URL or a header is invalid")]
    InvalidRequest,
    #[error("no answer within {} s", .0.as_secs())]
    TimedOut(Duration),
}

pub struct Server<'a> {
    pub address: &'a HostPort,
    pub is_encrypted: bool,
    /// Its CAs, instead of the system's.
    pub ca: Option<&'a Path>,
    pub time_limit: Duration,
    /// With `None`, the body of the response is not read.
    pub max_body_bytes: Option<usize>,
}

impl Server<'_> {
    pub async fn send(&self, request: Builder, body: String) -> Result<(Parts, Bytes), HttpError> {
        let address = self.address.to_string();
        let usual_port = if self.is_encrypted { ":443" } else { ":80" };
        let request = request
            .header(header::HOST, address.strip_suffix(usual_port).unwrap_or(&address))
            .header(header::USER_AGENT, concat!("howdah/", env!("CARGO_PKG_VERSION")));
        let request = request.body(body).map_err(|_| HttpError::InvalidRequest)?;
        let attempt = async {
            let host = self.address.host.clone();
            let connection = TcpStream::connect((host.as_str(), self.address.port)).await?;
            connection.set_nodelay(true)?;
            if !self.is_encrypted {
                return self.exchange(connection, request).await;
            }
            let name = ServerName::try_from(host).map_err(|_| HttpError::InvalidRequest)?;
            self.exchange(self.connector()?.connect(name, connection).await?, request).await
        };
        let result = tokio::time::timeout(self.time_limit, Box::pin(attempt)).await;
        result.unwrap_or(Err(HttpError::TimedOut(self.time_limit)))
    }

    /// The files are read for each request, so that a correction needs no restart.
    fn connector(&self) -> Result<TlsConnector, HttpError> {
        let found = match self.ca {
            Some(file) => rustls_native_certs::load_certs_from_paths(Some(file), None),
            None => rustls_native_certs::load_native_certs(),
        };
        let mut roots = RootCertStore::empty();
        if roots.add_parsable_certificates(found.certs).0 == 0 {
            let file = self.ca.map(|file| file.display().to_string());
            return Err(file.map_or(HttpError::NoSystemAuthority, HttpError::NoAuthorityIn));
        }
        let builder = ClientConfig::builder_with_provider(howdah_pki::crypto_provider());
        let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
        Ok(Arc::new(config.with_no_client_auth()).into())
    }

    async fn exchange(
        &self,
        connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        request: Request<String>,
    ) -> Result<(Parts, Bytes), HttpError> {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(connection)).await?;
        let mut driver = tokio::task::JoinSet::new();
        driver.spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let Some(limit) = self.max_body_bytes else { return Ok((head, Bytes::new())) };
        Ok((head, axum::body::to_bytes(Body::new(body), limit).await?))
    }
}
