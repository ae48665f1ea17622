//! Finds the oldest WAL from which a standby or a slot could continue.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use howdah_core::Lsn;
use howdah_pgdata::wal::saved_wal::segment_of;

/// From where on pg_wal is complete.
pub(crate) async fn oldest_wal(
    data: &super::DataDirectory,
    data_dir: std::path::PathBuf,
) -> Option<Lsn> {
    let segment_size = data.segment_size().await?;
    let dir = data_dir.join("pg_wal");
    let oldest = howdah_os::spawn_blocking(move || {
        let names = std::fs::read_dir(dir).ok()?.filter_map(Result::ok);
        complete_from(names.filter_map(|entry| entry.file_name().into_string().ok()), segment_size)
    });
    oldest.await.ok().flatten()
}

/// A restore or a rewind can leave single segments of earlier timelines, from which no standby can continue.
fn complete_from(names: impl Iterator<Item = String>, segment_size: u64) -> Option<Lsn> {
    let segments: Vec<_> = names.filter_map(|name| segment_of(&name, segment_size)).collect();
    let (_, first) =
        segments.iter().min_by_key(|(timeline, number)| (Reverse(*timeline), *number))?;
    let present: BTreeSet<u64> = segments.iter().map(|(_, number)| *number).collect();
    let number = (0..=*first).rev().take_while(|number| present.contains(number)).last()?;
    number.checked_mul(segment_size).map(Lsn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_before_a_gap_do_not_count() {
        let from = |segments: &[(u32, u64)]| {
            complete_from(
                segments.iter().map(|(timeline, number)| format!("{timeline:08X}{number:016X}")),
                16 << 20,
            )
        };
        assert_eq!(from(&[(1, 0xB), (1, 0xD), (3, 0xD), (3, 0xE)]), Some(Lsn(0xD00_0000)));
        assert_eq!(from(&[(1, 0xB), (1, 0xC), (3, 0xD), (1, 0x20)]), Some(Lsn(0xB00_0000)));
    }

    #[test]
    fn segment_name_determines_its_start() {
        let segment_start = |name: &str, size| complete_from([name.to_owned()].into_iter(), size);
        let size = 16 << 20;
        assert_eq!(segment_start("000000010000000000000003", size), Some(Lsn(0x300_0000)));
        assert_eq!(segment_start("00000002000000A1000000FF", size), Some(Lsn(0xA1_FF00_0000)));
        for other in ["00000002.history", "archive_status", "000000010000000000000003.partial", ""]
        {
            assert_eq!(segment_start(other, size), None, "{other}");
        }
    }
}
