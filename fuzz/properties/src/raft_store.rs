//! The files of the Raft store.

use howdah_consensus::fuzzing::store::{EntryId, Kind, read_log, reencode, with_checksum};

use crate::draw::Draw;

const KINDS: [Kind; 6] = [
    Kind::Entry,
    Kind::Progress,
    Kind::Identity,
    Kind::Snapshot,
    Kind::HighWaterMark,
    Kind::Recent,
];
/// Maximum number of entries in a log.
const MAX_ENTRIES: usize = 12;

/// Input: a byte and a file. The byte is twice the index of the file's kind in `KINDS`, plus 1 if
/// the checksum is to be corrected. Or a byte of 12 or more, and bytes from which a log is derived.
///
/// A file is read as it was written, and rejected if anything follows its content. A log is
/// rejected if an acknowledged entry or one in the middle is missing.
pub fn raft_store(bytes: &[u8]) -> bool {
    let Some((what, bytes)) = bytes.split_first() else { return false };
    if *what >= 12 {
        return check_log(&mut Draw(bytes));
    }
    let (kind, repair) = (KINDS[usize::from(what / 2)], what % 2 == 1);
    let content = bytes;
    let bytes = if repair { with_checksum(kind, content) } else { content.to_vec() };
    match reencode(kind, &bytes) {
        Ok(written) => {
            assert_eq!(reencode(kind, &written).as_ref(), Ok(&written));
            // The input can contain numbers with redundant bytes, but nothing else that is ignored.
            assert!(written.len() <= bytes.len());
            assert!(
                reencode(kind, &[&bytes[..], &[0]].concat()).is_err(),
                "an additional byte was accepted"
            );
            // The high-water mark is excluded, because its content is padded and contains its own
            // length.
            if repair && kind != Kind::HighWaterMark {
                let longer = with_checksum(kind, &[content, &[0]].concat());
                assert!(
                    reencode(kind, &longer).is_err(),
                    "an additional byte in the content was accepted"
                );
            }
            true
        }
        Err(why) => {
            assert!(!why.is_empty());
            false
        }
    }
}

fn entry(draw: &mut Draw<'_>) -> EntryId {
    EntryId { index: draw.number(), term: u64::from(draw.byte() % 4) }
}

fn check_log(draw: &mut Draw<'_>) -> bool {
    let purged = draw.flag().then(|| entry(draw));
    let acknowledged = draw.flag().then(|| entry(draw));
    let mut entries = Vec::new();
    let mut next = purged.map_or(0, |purged| purged.index.saturating_add(1));
    while !draw.is_empty() && entries.len() < MAX_ENTRIES {
        // The next index in most cases.
        let index = if draw.byte().is_multiple_of(8) { draw.number() } else { next };
        entries.push(EntryId { index, term: u64::from(draw.byte() % 4) });
        next = index.saturating_add(1);
    }
    let mut stored = entries.clone();
    stored.sort_by_key(|entry| entry.index);
    stored.dedup_by_key(|entry| entry.index);
    let Ok(last) = read_log(&stored, purged, acknowledged) else { return false };
    let remaining: Vec<&EntryId> =
        stored.iter().filter(|entry| purged.is_none_or(|cut| entry.index > cut.index)).collect();
    assert_eq!(last, remaining.last().copied().copied().or(purged));
    let first = purged.map_or(Some(0), |cut| cut.index.checked_add(1));
    for (offset, entry) in remaining.iter().enumerate() {
        let wanted = first.and_then(|first| first.checked_add(offset as u64));
        assert_eq!(wanted, Some(entry.index), "a missing entry: {remaining:?}");
    }
    let terms = purged.iter().chain(remaining.iter().copied()).map(|entry| entry.term);
    assert!(terms.is_sorted(), "the term decreases: {remaining:?}");
    if let Some(acknowledged) = acknowledged {
        let exists = purged == Some(acknowledged) || remaining.contains(&&acknowledged);
        assert!(exists, "the acknowledged entry {acknowledged:?} is missing: {remaining:?}");
    }
    true
}
