//! Records of the store: a version byte, the value (postcard), and a CRC-32.
//!
//! The checksum also covers the record's key, so that a value which appears under another key is rejected.

use std::io;

use postcard::{DeserializerError, UnexpectedEnd};
use serde::{Serialize, de::DeserializeOwned};

use super::format::InvalidMembership;

/// Version of the records that this version of Howdah writes.
pub const RECORD_VERSION: u8 = 1;

#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    #[error("it is truncated ({0} bytes)")]
    Short(usize),
    /// Written by a newer version of Howdah.
    #[error("it has record version {0}, but this version of Howdah reads version {RECORD_VERSION}")]
    Version(u8),
    #[error("its checksum does not match")]
    Checksum,
    #[error("its contents cannot be decoded: {0}")]
    Decode(#[from] DeserializerError<UnexpectedEnd, !>),
    #[error("{0}")]
    Membership(#[from] InvalidMembership),
    #[error("{0} unexpected bytes follow its contents")]
    Longer(usize),
}

fn checksum(key: &[u8], content: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(content);
    hasher.finalize()
}

pub fn encode_record<T: Serialize>(key: &[u8], value: &T) -> io::Result<Vec<u8>> {
    let mut record = vec![RECORD_VERSION];
    postcard::to_extend(value, &mut record).map_err(io::Error::other)?;
    let sum = checksum(key, &record);
    record.extend_from_slice(&sum.to_le_bytes());
    Ok(record)
}

/// Decodes a record that `encode_record` made for the same `key`.
pub fn decode_record<T: DeserializeOwned>(key: &[u8], record: &[u8]) -> Result<T, RecordError> {
    let Some((content, sum)) = record.split_last_chunk::<4>() else {
        return Err(RecordError::Short(record.len()));
    };
    let Some((version, payload)) = content.split_first() else {
        return Err(RecordError::Short(record.len()));
    };
    if checksum(key, content) != u32::from_le_bytes(*sum) {
        return Err(RecordError::Checksum);
    }
    if *version != RECORD_VERSION {
        return Err(RecordError::Version(*version));
    }
    let (value, rest) = postcard::take_from_bytes(payload)?;
    if rest.is_empty() { Ok(value) } else { Err(RecordError::Longer(rest.len())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_with_a_flipped_bit_or_a_missing_end_is_rejected() {
        let record = encode_record(b"log7", &("payload", 7u64)).unwrap();
        let decoded: (String, u64) = decode_record(b"log7", &record).unwrap();
        assert_eq!(decoded, ("payload".to_owned(), 7));
        let is_rejected =
            |key: &[u8], record: &[u8]| decode_record::<(String, u64)>(key, record).is_err();
        assert!(is_rejected(b"log8", &record), "accepted under another key");
        for bit in 0..record.len() * 8 {
            let mut damaged = record.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(is_rejected(b"log7", &damaged), "accepted with bit {bit} flipped");
        }
        for len in 0..record.len() {
            assert!(is_rejected(b"log7", &record[..len]), "accepted with only {len} bytes");
        }
    }

    #[test]
    fn a_record_with_additional_contents_is_rejected() {
        let record = encode_record(b"k", &(7u64, 0u8)).unwrap();
        assert!(matches!(decode_record::<u64>(b"k", &record), Err(RecordError::Longer(1))));
    }

    #[test]
    fn a_record_of_a_newer_version_is_reported_as_newer() {
        let mut record = vec![RECORD_VERSION + 1, 0];
        let sum = checksum(b"k", &record);
        record.extend_from_slice(&sum.to_le_bytes());
        assert!(matches!(decode_record::<u8>(b"k", &record), Err(RecordError::Version(2))));
    }
}
