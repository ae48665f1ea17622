//! The REST port: HTTP/1.1, with TLS if that is configured.
//!
//! The number of connections is limited (`howdah_rpc::incoming`), and so are the size of a
//! request's headers and the time to send them. An error affects only its own connection.

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use howdah_pki::certificate_info::CertificateInfo;
use howdah_rpc::access::{Access, Caller, ConnectionInfo};
use howdah_rpc::incoming::{CallerStream, Protocol, incoming};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_stream::StreamExt as _;
use tonic::transport::server::Connected as _;
use tower::ServiceExt as _;

use super::own_certificates::OwnCertificates;
use super::restrictions::ClientCertificate;

/// Time limit for receiving the headers of a request. An idle connection is closed after this time,
/// too.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of the headers, in bytes.
const MAX_HEADERS: usize = 16 << 10;

/// Accepts connections until the task is aborted. With `own` certificates, `access` must have none.
pub async fn serve(
    listener: TcpListener,
    access: Access,
    own: Option<OwnCertificates>,
    router: Router,
) {
    let mut connections = incoming(listener, access, Protocol::Rest);
    while let Some(Ok(connection)) = connections.next().await {
        let ConnectionInfo { caller, .. } = connection.connect_info();
        match own.as_ref().map(OwnCertificates::acceptor) {
            Some(acceptor) => {
                tokio::spawn(handle_tls(acceptor, connection, caller, router.clone()))
            }
            None => tokio::spawn(handle(connection, (caller, None), router.clone())),
        };
    }
}

async fn handle_tls(
    acceptor: TlsAcceptor,
    connection: CallerStream,
    caller: Caller,
    router: Router,
) {
    match tokio::time::timeout(HEADER_TIMEOUT, acceptor.accept(connection)).await {
        Ok(Ok(connection)) => {
            let verified = connection.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let certificate = verified.and_then(|der| CertificateInfo::parse(der).ok());
            let certificate = certificate.map(|info| ClientCertificate(info.subject));
            handle(connection, (caller, certificate), router).await;
        }
        Ok(Err(why)) => tracing::debug!(%why, "a TLS handshake for REST has failed"),
        Err(_) => tracing::debug!("a TLS handshake for REST has timed out"),
    }
}

async fn handle(
    connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    (caller, certificate): (Caller, Option<ClientCertificate>),
    router: Router,
) {
    let service = tower::service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        let mut request: Request = request.map(axum::body::Body::new);
        request.extensions_mut().insert(caller.clone());
        if let Some(certificate) = &certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        router.clone().oneshot(request)
    });
    let mut builder = Builder::new(TokioExecutor::new()).http1_only();
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADERS);
    let served =
        builder.serve_connection(TokioIo::new(connection), TowerToHyperService::new(service)).await;
    if let Err(why) = served {
        tracing::debug!(%why, "a REST connection ended");
    }
}
