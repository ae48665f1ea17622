//! Decodes text files as editors save them: in UTF-8 with or without a byte order mark, or in UTF-16 with one.

/// The byte order mark, with which Notepad and PowerShell begin a file.
pub(crate) const BOM: char = '\u{feff}';

/// The position of the first character that cannot be decoded. The first line and the first column are 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid UTF-8")]
pub struct EncodingError {
    pub line: u64,
    pub column: u64,
}

impl EncodingError {
    fn after(valid: &str) -> Self {
        let last_line = valid.rsplit('\n').next().unwrap_or_default();
        Self {
            line: valid.matches('\n').count() as u64 + 1,
            column: last_line.chars().count() as u64 + 1,
        }
    }
}

pub(crate) fn is_utf16(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

/// Returns the text without its byte order mark.
///
/// # Errors
/// If the bytes are in another encoding. A code page is not guessed, because a wrong guess would change a password.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let (text, _, is_invalid) = encoding_rs::UTF_8.decode(bytes);
    if is_invalid {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        return Err(EncodingError::after(valid));
    }
    Ok(text.trim_start_matches(BOM).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unicode_encodings_give_the_same_text() {
        let text = "a: Bäckerei 🐘\r\n";
        let with_bom = format!("{BOM}{text}");
        let little: Vec<u8> = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = with_bom.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [text.as_bytes(), with_bom.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_the_position() {
        for (bytes, line, column) in [
            (&b"a: 1\n# B\xe4ckerei\n"[..], 2, 4),
            (b"\xff\xfea\0\n\0b", 2, 1),
            (b"\xff\xfea\0\x00\xd8b\0", 1, 2),
        ] {
            assert_eq!(decode(bytes), Err(EncodingError { line, column }), "{bytes:?}");
        }
    }
}
