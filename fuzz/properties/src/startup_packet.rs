//! The first packet of a client, and the proxy's error response.

use howdah_proxy::error_response::{ErrorResponse, field};
use howdah_proxy::packet::{InvalidStartup, LONGEST, StartupRequest, parse_startup};

/// A packet is read in the same way when only a part of it has arrived, and its length is within
/// the permitted limits. An error response is read as it was written, except for zero bytes in its
/// message.
pub fn startup_packet(bytes: &[u8]) -> bool {
    let whole = parse_startup(bytes);
    for cut in [1, 4, 7, 8, bytes.len() / 2, bytes.len().saturating_sub(1)] {
        match parse_startup(&bytes[..cut.min(bytes.len())]) {
            Err(why) => assert_eq!(whole, Err(why)),
            Ok(Some((StartupRequest::Tls, _))) => {
                assert!(matches!(whole, Ok(Some((StartupRequest::Tls, _)))))
            }
            Ok(Some(known)) => assert_eq!(whole, Ok(Some(known))),
            Ok(None) => {}
        }
    }
    check_error_response(bytes);
    let is_complete =
        matches!(whole, Ok(Some((StartupRequest::Startup, length))) if length <= bytes.len());
    assert_eq!(howdah_proxy::packet::login(bytes).is_some(), is_complete);
    match whole {
        Ok(Some((StartupRequest::Tls, length))) => assert_eq!(length, bytes.len()),
        Ok(Some((_, length))) => assert!((8..=LONGEST).contains(&length)),
        Ok(None) => assert!(bytes.len() < 8),
        Err(why @ (InvalidStartup::Http | InvalidStartup::Length(_))) => {
            assert!(!why.to_string().is_empty())
        }
    }
    matches!(whole, Ok(Some(_)))
}

fn check_error_response(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let response =
        ErrorResponse { detail: "why".into(), ..ErrorResponse::new("57P03", text.clone()) };
    for message in [response.fatal(), response.error()] {
        let length = u32::from_be_bytes(message[1..5].try_into().expect("four bytes")) as usize;
        assert_eq!((message[0], message.len()), (b'E', length + 1));
        let body = &message[5..];
        assert_eq!(field(body, b'C'), Some(&b"57P03"[..]));
        assert_eq!(field(body, b'D'), Some(&b"why"[..]));
        let message_text = text.replace('\0', "");
        let message_text = (!message_text.is_empty()).then_some(message_text.as_bytes());
        assert_eq!(field(body, b'M').filter(|found| !found.is_empty()), message_text);
    }
}
