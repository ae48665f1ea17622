//! A REST client, with or without TLS, certificates and an `Authorization` header.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_pki::{Paths, tls_store};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::member::Member;

/// The user name in `restapi.authentication` of each member.
pub const USER: &str = "ops";
/// The password in `restapi.authentication` of each member.
pub const PASSWORD: &str = "rest-for-tests-only";
/// Both, as the value of an `Authorization` header.
pub const BASIC: &str = "Basic b3BzOnJlc3QtZm9yLXRlc3RzLW9ubHk=";

const RESPONSE_LIMIT: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub method: &'a str,
    /// The path with its query parameters.
    pub path: &'a str,
    pub body: &'a str,
    /// The value of the `Authorization` header.
    pub authorization: Option<&'a str>,
}

/// A GET request without credentials.
pub fn get(path: &str) -> Request<'_> {
    Request { method: "GET", path, body: "", authorization: None }
}

/// The TLS configuration of a client that trusts the CA `ca` and has no certificate. If `keys` is given, the client
/// has the certificate in these files, and trusts their CA instead of `ca`.
pub fn client(ca: &str, keys: Option<&Paths>) -> Result<Arc<ClientConfig>> {
    if let Some(paths) = keys {
        return Ok(Arc::new(tls_store::postgres_client_config(paths)?));
    }
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.as_bytes())?)?;
    let provider = howdah_pki::crypto_provider();
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(Arc::new(config.with_root_certificates(roots).with_no_client_auth()))
}

/// Sends a request and returns status code and body.
pub async fn send(
    member: &Member,
    tls: Option<Arc<ClientConfig>>,
    request: Request<'_>,
) -> Result<(u16, String)> {
    let stream = TcpStream::connect((member.host.as_str(), member.rest_port)).await?;
    let response = async {
        match tls {
            None => exchange(stream, request).await,
            Some(config) => {
                let name = ServerName::try_from(member.host.clone())?;
                exchange(TlsConnector::from(config).connect(name, stream).await?, request).await
            }
        }
    };
    tokio::time::timeout(RESPONSE_LIMIT, response).await.context("no response in time")?
}

/// The value of the first sample of a metric.
pub async fn metric(member: &Member, name: &str) -> Result<f64> {
    let (code, page) = send(member, None, get("/metrics")).await?;
    ensure!(code == 200, "/metrics: {code} {page}");
    let line =
        page.lines().find(|line| line.starts_with(&format!("{name}{{"))).context("no sample")?;
    Ok(line.rsplit(' ').next().unwrap_or_default().parse()?)
}

pub(crate) async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<'_>,
) -> Result<(u16, String)> {
    let Request { method, path, body, authorization } = request;
    let length = body.len();
    let authorization =
        authorization.map(|value| format!("Authorization: {value}\r\n")).unwrap_or_default();
    let text = format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{authorization}Content-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(text.as_bytes()).await?;
    let mut response = Vec::new();
    // The response is complete even if the server closes the connection without a TLS close_notify, because it
    // has a Content-Length.
    let read = stream.read_to_end(&mut response).await;
    let response = String::from_utf8_lossy(&response).into_owned();
    if response.is_empty() {
        read?;
    }
    let code = response.split(' ').nth(1).context("the response has no status line")?.parse()?;
    let body = response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned());
    Ok((code, body.unwrap_or_default()))
}
