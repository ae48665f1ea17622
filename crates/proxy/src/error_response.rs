//! Errors that the proxy itself sends to clients. This module performs no I/O.
//!
//! Source: PostgreSQL's documentation, "Message Formats" and "Error and Notice Message Fields".

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorResponse {
    /// The SQLSTATE.
    pub code: &'static str,
    pub message: String,
    /// Not sent if empty.
    pub detail: String,
    /// Not sent if empty.
    pub hint: String,
}

/// SQLSTATE cannot_connect_now, after which drivers and connection pools try again.
pub const CANNOT_CONNECT_NOW: &str = "57P03";
/// SQLSTATE too_many_connections.
pub const TOO_MANY_CONNECTIONS: &str = "53300";
/// SQLSTATE invalid_authorization_specification, with which `pg_hba.conf` rejects clients.
pub const NOT_AUTHORIZED: &str = "28000";
/// SQLSTATE protocol_violation.
pub const PROTOCOL_VIOLATION: &str = "08P01";

impl ErrorResponse {
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), detail: String::new(), hint: String::new() }
    }

    /// The message for an error that ends the connection.
    pub fn fatal(&self) -> Vec<u8> {
        self.message("FATAL")
    }

    /// The message for an error after which the session continues.
    pub fn error(&self) -> Vec<u8> {
        self.message("ERROR")
    }

    fn message(&self, severity: &str) -> Vec<u8> {
        let mut body = Vec::with_capacity(256);
        let mut field = |kind: u8, text: &str| {
            if !text.is_empty() {
                body.push(kind);
                // A zero byte would end the field.
                body.extend(text.bytes().filter(|byte| *byte != 0));
                body.push(0);
            }
        };
        field(b'S', severity);
        field(b'V', severity);
        field(b'C', self.code);
        field(b'M', &self.message);
        field(b'D', &self.detail);
        field(b'H', &self.hint);
        body.push(0);
        let length = u32::try_from(body.len() + 4).unwrap_or(u32::MAX);
        let mut message = vec![b'E'];
        message.extend(length.to_be_bytes());
        message.extend(body);
        message
    }
}

/// Returns the field of this kind from the body of an ErrorResponse or a NoticeResponse.
pub fn field(body: &[u8], kind: u8) -> Option<&[u8]> {
    let fields = body.split(|byte| *byte == 0);
    fields.filter(|field| !field.is_empty()).find(|field| field[0] == kind).map(|field| &field[1..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_of_an_error_can_be_read() {
        let refusal = ErrorResponse {
            detail: "an election is open".into(),
            ..ErrorResponse::new(CANNOT_CONNECT_NOW, "there is no primary\0!")
        };
        let message = refusal.fatal();
        let length = u32::from_be_bytes(message[1..5].try_into().unwrap()) as usize;
        assert_eq!(message.len(), length + 1);
        let body = &message[5..];
        assert_eq!(field(body, b'C'), Some(&b"57P03"[..]));
        assert_eq!(field(body, b'V'), Some(&b"FATAL"[..]));
        assert_eq!(field(body, b'M'), Some(&b"there is no primary!"[..]));
        assert_eq!(field(body, b'D'), Some(&b"an election is open"[..]));
        assert_eq!(field(body, b'H'), None);
    }
}
