//! A message is a value in the format of postcard, a body of any bytes, and one byte that says whether the body is compressed.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::TransferError;

/// No body is longer.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 20;
/// Higher levels gain little on pages.
const LEVEL: i32 = 1;

pub(crate) fn invalid(why: impl ToString) -> TransferError {
    TransferError::Invalid(why.to_string())
}

pub(crate) fn encode(
    head: &impl Serialize,
    body: &[u8],
    compresses: bool,
) -> Result<Vec<u8>, TransferError> {
    let mut message = postcard::to_vec(head).map_err(invalid)?;
    let compresses = compresses && !body.is_empty();
    match compresses {
        true => message.extend_from_slice(&zstd::bulk::compress(body, LEVEL).map_err(invalid)?),
        false => message.extend_from_slice(body),
    }
    message.push(u8::from(compresses));
    Ok(message)
}

pub(crate) fn decode<T: DeserializeOwned>(
    mut message: Vec<u8>,
) -> Result<(T, Vec<u8>), TransferError> {
    let is_compressed = message.pop() == Some(1);
    let (head, body) = postcard::take_from_bytes(&message).map_err(invalid)?;
    if is_compressed {
        return Ok((head, zstd::bulk::decompress(body, BODY_BYTES_MAX).map_err(invalid)?));
    }
    Ok((head, body.to_vec()))
}
