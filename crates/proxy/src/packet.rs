//! Parses the first packets of a client, before a session begins. This module performs no I/O.
//!
//! Source: PostgreSQL's documentation, "Message Formats": StartupMessage, SSLRequest, GSSENCRequest
//! and CancelRequest. A client that negotiates TLS directly begins with a TLS record.

use howdah_core::options::client_rules::PlainLogin;

/// Maximum length of a startup packet in PostgreSQL, in bytes.
pub const LONGEST: usize = 10_000;
/// Maximum length of a CancelRequest, in bytes. The key has up to 256.
const LONGEST_CANCEL: usize = 12 + 256;

/// PostgreSQL cuts the name of a role or a database after this many bytes.
const LONGEST_NAME: usize = 63;

const CANCEL: u32 = 80_877_102;
const SSL: u32 = 80_877_103;
const GSS: u32 = 80_877_104;
/// First byte of a TLS record with a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartupRequest {
    /// SSLRequest or GSSENCRequest. The answer is one byte.
    Encrypt,
    Startup,
    /// Cancels the query of another session. There is no answer.
    Cancel,
    /// TLS without a preceding request.
    Tls,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidStartup {
    /// From a browser, or a health check for HTTP.
    #[error("received an HTTP request on a PostgreSQL port")]
    Http,
    #[error("invalid length of startup packet: {0} bytes")]
    Length(u32),
}

/// Parses the beginning of a connection. `Ok(None)`: more bytes are needed. Otherwise, the result
/// contains the length of the packet, which may not have arrived completely yet; for a TLS record,
/// it is the number of bytes so far.
pub fn parse_startup(bytes: &[u8]) -> Result<Option<(StartupRequest, usize)>, InvalidStartup> {
    match bytes.first() {
        None => return Ok(None),
        Some(&TLS_HANDSHAKE) => return Ok(Some((StartupRequest::Tls, bytes.len()))),
        Some(_) => {}
    }
    let Some(length) = read_u32(bytes, 0) else { return Ok(None) };
    if is_http(bytes) {
        return Err(InvalidStartup::Http);
    }
    if (length as usize) < 8 || length as usize > LONGEST {
        return Err(InvalidStartup::Length(length));
    }
    let Some(code) = read_u32(bytes, 4) else { return Ok(None) };
    let kind = match code {
        SSL | GSS => StartupRequest::Encrypt,
        CANCEL => StartupRequest::Cancel,
        _ => StartupRequest::Startup,
    };
    let fits = match kind {
        StartupRequest::Encrypt => length == 8,
        StartupRequest::Cancel => (13..=LONGEST_CANCEL).contains(&(length as usize)),
        StartupRequest::Startup | StartupRequest::Tls => true,
    };
    if fits { Ok(Some((kind, length as usize))) } else { Err(InvalidStartup::Length(length)) }
}

/// Whether this request for encryption is for TLS, and not for GSSAPI.
pub fn requests_tls(bytes: &[u8]) -> bool {
    read_u32(bytes, 4) == Some(SSL)
}

/// What a complete StartupMessage asks for; `None` for another packet. As in PostgreSQL, the last value of a parameter counts.
pub fn login(bytes: &[u8]) -> Option<PlainLogin> {
    let Ok(Some((StartupRequest::Startup, length))) = parse_startup(bytes) else { return None };
    let mut login =
        PlainLogin { user: String::new(), database: String::new(), may_replicate: false };
    let mut words = bytes.get(8..length)?.split(|byte| *byte == 0);
    while let Some((name, value)) = words.next().zip(words.next()) {
        let text = || String::from_utf8_lossy(&value[..value.len().min(LONGEST_NAME)]).into_owned();
        match name {
            b"user" => login.user = text(),
            b"database" => login.database = text(),
            b"replication" => login.may_replicate |= value != b"database",
            _ => {}
        }
    }
    if login.database.is_empty() {
        login.database.clone_from(&login.user);
    }
    Some(login)
}

fn is_http(bytes: &[u8]) -> bool {
    [&b"GET "[..], b"HEAD", b"POST", b"OPTI", b"PUT ", b"PRI "].iter().any(|m| bytes.starts_with(m))
}

fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..at + 4).and_then(|four| four.try_into().ok()).map(u32::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn packet(code: u32, body: &[u8]) -> Vec<u8> {
        let mut packet = ((body.len() + 8) as u32).to_be_bytes().to_vec();
        packet.extend(code.to_be_bytes());
        packet.extend(body);
        packet
    }

    #[test]
    fn packets_are_recognized_by_their_code() {
        let startup = packet(0x0003_0000, b"user\0a\0\0");
        let cases = [
            (packet(SSL, b""), StartupRequest::Encrypt, 8),
            (packet(GSS, b""), StartupRequest::Encrypt, 8),
            (packet(CANCEL, &[1; 8]), StartupRequest::Cancel, 16),
            (packet(CANCEL, &[1; 36]), StartupRequest::Cancel, 44),
            (startup.clone(), StartupRequest::Startup, startup.len()),
            (vec![0x16, 3, 1], StartupRequest::Tls, 3),
        ];
        for (bytes, kind, length) in cases {
            assert_eq!(parse_startup(&bytes), Ok(Some((kind, length))), "{bytes:?}");
        }
    }

    #[test]
    fn invalid_packets_are_rejected_with_a_reason() {
        assert_eq!(parse_startup(b"GET / HTTP/1.1\r\n"), Err(InvalidStartup::Http));
        assert_eq!(parse_startup(&[0, 0, 0, 7]), Err(InvalidStartup::Length(7)));
        assert_eq!(parse_startup(&[0, 1, 0, 0]), Err(InvalidStartup::Length(65536)));
        assert_eq!(parse_startup(&packet(SSL, b"x")), Err(InvalidStartup::Length(9)));
        assert_eq!(parse_startup(&packet(CANCEL, b"")), Err(InvalidStartup::Length(8)));
        assert_eq!(parse_startup(b"SSH-2.0"), Err(InvalidStartup::Length(0x5353_482d)));
    }

    proptest! {
        #[test]
        fn result_for_a_prefix_holds_for_the_complete_packet(bytes in proptest::collection::vec(any::<u8>(), 0..40), cut in 0usize..40) {
            let complete = parse_startup(&bytes);
            match parse_startup(&bytes[..cut.min(bytes.len())]) {
                Err(why) => prop_assert_eq!(complete, Err(why)),
                Ok(Some((StartupRequest::Tls, _))) => prop_assert!(matches!(complete, Ok(Some((StartupRequest::Tls, _))))),
                Ok(Some(known)) => prop_assert_eq!(complete, Ok(Some(known))),
                Ok(None) => {}
            }
        }
    }
}
