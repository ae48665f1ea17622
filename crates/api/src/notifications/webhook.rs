//! One attempt to deliver a notification. Errors never contain the path of the URL, which can be a secret.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{Request, StatusCode, header};
use howdah_config::Webhook;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

const TIME_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("{0}")]
    Connection(#[from] std::io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("{0}")]
    Tls(#[from] rustls::Error),
    #[error(
        "no CA certificate was found; install the package ca-certificates, or correct notifications.ca"
    )]
    NoAuthority,
    #[error("the URL is invalid")]
    InvalidUrl,
    #[error("no answer within {} s", TIME_LIMIT.as_secs())]
    TimedOut,
    #[error("it answers {0}")]
    Status(StatusCode),
}

impl DeliveryError {
    /// Whether the receiver rejects this notification, so that it must not hold up the next ones.
    pub fn is_permanent(&self) -> bool {
        let is_temporary =
            |code: StatusCode| code.is_server_error() || [408, 429].contains(&code.as_u16());
        matches!(self, Self::Status(code) if !is_temporary(*code))
    }
}

pub(super) async fn post(webhook: &Webhook, body: &str) -> Result<(), DeliveryError> {
    let attempt = async {
        let host = webhook.server.host.clone();
        let connection = TcpStream::connect((host.as_str(), webhook.server.port)).await?;
        if !webhook.is_encrypted {
            return exchange(connection, webhook, body).await;
        }
        let name = ServerName::try_from(host).map_err(|_| DeliveryError::InvalidUrl)?;
        exchange(connector(webhook)?.connect(name, connection).await?, webhook, body).await
    };
    tokio::time::timeout(TIME_LIMIT, Box::pin(attempt))
        .await
        .unwrap_or(Err(DeliveryError::TimedOut))
}

/// The files are read for each attempt, so that a correction needs no restart.
fn connector(webhook: &Webhook) -> Result<TlsConnector, DeliveryError> {
    let found = match &webhook.ca {
        Some(file) => rustls_native_certs::load_certs_from_paths(Some(file), None),
        None => rustls_native_certs::load_native_certs(),
    };
    let mut roots = RootCertStore::empty();
    if roots.add_parsable_certificates(found.certs).0 == 0 {
        return Err(DeliveryError::NoAuthority);
    }
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
    Ok(Arc::new(config.with_no_client_auth()).into())
}

async fn exchange(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    webhook: &Webhook,
    body: &str,
) -> Result<(), DeliveryError> {
    let (server, usual_port) =
        (webhook.server.to_string(), if webhook.is_encrypted { ":443" } else { ":80" });
    let mut request = Request::post(webhook.path.reveal())
        .header(header::HOST, server.strip_suffix(usual_port).unwrap_or(&server))
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::USER_AGENT, concat!("howdah/", env!("CARGO_PKG_VERSION")));
    if let Some(authorization) = &webhook.authorization {
        request = request.header(header::AUTHORIZATION, authorization.reveal());
    }
    let request = request.body(body.to_owned()).map_err(|_| DeliveryError::InvalidUrl)?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(connection)).await?;
    let mut driver = tokio::task::JoinSet::new();
    driver.spawn(connection);
    let status = sender.send_request(request).await?.status();
    if status.is_success() { Ok(()) } else { Err(DeliveryError::Status(status)) }
}
