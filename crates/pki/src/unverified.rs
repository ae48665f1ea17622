//! TLS that only encrypts, like `sslmode=require` in libpq.
//!
//! It is for PostgreSQL servers with the user's certificates. OpenSSL accepts many that rustls cannot verify, such as those
//! without subject alternative names.

use std::io;
use std::net::{IpAddr, TcpStream};
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};

use crate::certificate_info::CertificateInfo;

/// # Errors
/// If rustls has no usable protocol version.
pub fn client_config() -> Result<ClientConfig, Error> {
    let provider = crate::crypto_provider();
    let verifier = AnyServer(provider.signature_verification_algorithms.supported_schemes());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

/// Makes a handshake with the server at this address, closes the connection, and returns the server's certificate.
///
/// # Errors
/// If the handshake fails, or if the certificate cannot be read.
pub fn presented_certificate(
    stream: &mut TcpStream,
    address: IpAddr,
) -> io::Result<CertificateInfo> {
    let config = Arc::new(client_config().map_err(io::Error::other)?);
    let mut connection = ClientConnection::new(config, address.into()).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(stream)?;
    }
    connection.send_close_notify();
    while connection.wants_write() {
        connection.write_tls(stream)?;
    }
    // The server would log an error if its last message found the connection closed.
    let _ = io::copy(stream, &mut io::sink());
    let first = connection.peer_certificates().and_then(<[_]>::first);
    CertificateInfo::parse(first.ok_or(io::ErrorKind::InvalidData)?).map_err(io::Error::other)
}

#[derive(Debug)]
struct AnyServer(Vec<SignatureScheme>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
