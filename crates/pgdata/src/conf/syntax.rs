//! The syntax of a line of `postgresql.conf`, as in PostgreSQL's `guc-file.l`. A line can be in any encoding.

/// The name that a line sets, in lower case, and the text from its value on. `None` for a comment or an empty line.
pub fn assignment(line: &[u8]) -> Option<(String, &[u8])> {
    let (name, rest) = name(line.trim_ascii_start())?;
    let rest = rest.trim_ascii_start();
    Some((name, rest.strip_prefix(b"=").unwrap_or(rest).trim_ascii_start()))
}

/// The name at the beginning of the text, in lower case, and the rest.
pub fn name(text: &[u8]) -> Option<(String, &[u8])> {
    let (name, rest) =
        split_while(text, |byte| byte.is_ascii_alphanumeric() || b"_.".contains(byte))?;
    Some((String::from_utf8_lossy(name).to_ascii_lowercase(), rest))
}

/// The value at the beginning of the text, with or without quotes, and the rest.
pub fn value(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    quoted(text).or_else(|| word(text).map(|(word, rest)| (word.to_vec(), rest)))
}

/// The characters that a value without quotes can have, and the rest.
pub fn word(text: &[u8]) -> Option<(&[u8], &[u8])> {
    split_while(text, |byte| {
        byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_.:/+-".contains(byte)
    })
}

/// The string at the beginning of the text, and the rest.
pub fn quoted(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut bytes = Vec::new();
    let mut rest = text.strip_prefix(b"'")?;
    loop {
        let (byte, after) = match rest {
            [] => return None,
            [b'\'', b'\'', after @ ..] => (b'\'', after),
            [b'\'', after @ ..] => return Some((bytes, after)),
            [b'\\', after @ ..] => escape(after)?,
            [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}

/// The byte that the text after a backslash stands for, and the rest.
fn escape(text: &[u8]) -> Option<(u8, &[u8])> {
    let digits = text.iter().take(3).take_while(|digit| (b'0'..=b'7').contains(digit));
    let byte = match *text.first()? {
        b'0'..=b'7' => digits.clone().fold(0_u8, |sum, digit| sum << 3 | (digit - b'0')),
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        other => other,
    };
    Some((byte, &text[digits.count().max(1)..]))
}

/// `None` if not even the first byte belongs.
fn split_while(text: &[u8], belongs: impl Fn(&u8) -> bool) -> Option<(&[u8], &[u8])> {
    let length = text.iter().take_while(|byte| belongs(byte)).count();
    (length > 0).then(|| text.split_at(length))
}
