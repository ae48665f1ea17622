//! The identity file, the manifest of saved WAL, the links of a major upgrade, and the names of WAL segments.

use howdah_core::DataId;
use howdah_pgdata::fuzzing::{identity, identity_file};
use howdah_pgdata::wal::history::timeline_of;
use howdah_pgdata::wal::saved_wal::{Manifest, segment_of};
use howdah_postgres::fuzzing::linked_paths;

/// Some of the segment sizes that PostgreSQL supports.
const SIZES: [u64; 3] = [1 << 20, 16 << 20, 1 << 30];

/// What is read is identical to what was written.
pub fn data_files(bytes: &[u8]) -> bool {
    let names =
        std::str::from_utf8(bytes).map(|text| text.lines().filter(|line| check_name(line)).count());
    let manifest = serde_json::from_slice::<Manifest>(bytes).is_ok_and(|manifest| {
        let json = serde_json::to_vec(&manifest).expect("manifests can be represented in JSON");
        assert_eq!(serde_json::from_slice(&json).ok(), Some(manifest));
        true
    });
    // The input is read as a complete file, and as the JSON document of a file with a valid
    // checksum.
    let whole = check_identity(bytes);
    let repaired = check_identity(&with_header(bytes));
    let links = linked_paths(bytes).is_ok_and(|paths| {
        assert!(
            paths.iter().all(|path| path.is_relative() && !path.iter().any(|part| part == ".."))
        );
        true
    });
    whole || repaired || manifest || links || names.is_ok_and(|names| names > 0)
}

fn check_identity(bytes: &[u8]) -> bool {
    match identity(bytes) {
        Ok(read) => {
            assert_ne!(read.data_id, DataId(0));
            assert_eq!(identity(&identity_file(&read)), Ok(read));
            true
        }
        Err(why) => {
            assert!(!why.is_empty());
            false
        }
    }
}

/// A valid identity file with this JSON document.
fn with_header(json: &[u8]) -> Vec<u8> {
    // The first 12 bytes are the same in all identity files.
    let mut file = identity_file(&Default::default())[..12].to_vec();
    file.extend(u32::try_from(json.len()).unwrap_or(u32::MAX).to_le_bytes());
    file.extend(json);
    let sum = crc32(&file);
    file.extend(sum.to_le_bytes());
    file
}

/// CRC-32 as in zlib. It is slow, but the inputs are short.
fn crc32(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, |sum, byte| {
        (0..8).fold(sum ^ u32::from(*byte), |sum, _| {
            if sum & 1 == 1 { sum >> 1 ^ 0xEDB8_8320 } else { sum >> 1 }
        })
    })
}

fn check_name(name: &str) -> bool {
    for size in SIZES {
        if let Some((timeline, number)) = segment_of(name, size) {
            let per_id = 0x1_0000_0000 / size;
            let again = format!("{:08X}{:08X}{:08X}", timeline.0, number / per_id, number % per_id);
            assert_eq!(again, name.to_ascii_uppercase(), "segment size {size}");
        }
    }
    assert_eq!(segment_of(name, 0), None);
    segment_of(name, SIZES[1]).is_some() || timeline_of(name).is_some()
}
