//! What a single segment says about a restore to a target.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::Lsn;
use howdah_core::cluster::backup::Target;
use howdah_pgdata::wal::walscan::{Meaning, Record};

use crate::recovery::is_soon_after;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    /// A transaction ends in it.
    pub has_times: bool,
    /// The first record after the target. For a restore point, it is the newest one with that name.
    pub stop: Option<Lsn>,
    /// For a time: that of `stop`.
    pub stop_micros: Option<u64>,
    /// The time of `stop` is long after the target, so it does not count if earlier times follow.
    pub may_be_jump: bool,
    /// For a time: the last record before it with which a transaction ends, or is prepared.
    pub last_timed: Option<Lsn>,
    /// The time and the position of the last commit before the target.
    pub last_commit: Option<(u64, Lsn)>,
    newest_commit: Option<(u64, Lsn)>,
    /// The lowest and the highest new page of each relation.
    pub new_pages: BTreeMap<[u32; 3], (u32, u32)>,
    pub records: u32,
    pub used_bytes: u64,
    pub fetch_time: Duration,
}

impl Sample {
    pub(super) fn add(&mut self, record: &Record, target: &Target, segment: Lsn) {
        self.has_times |= record.time().is_some();
        self.find_stop(record, target);
        if let Meaning::TransactionEnd { at_micros, is_commit: true, .. } = record.meaning {
            self.newest_commit = Some((at_micros, record.start));
        }
        if self.stop.is_some() {
            return;
        }
        self.last_commit = self.newest_commit;
        // `ALTER DATABASE ... SET TABLESPACE` deletes the old files after its commit.
        let ends_commit =
            record.meaning == Meaning::DropFiles && record.xid == 0 && self.last_timed.is_some();
        if record.time().is_some() || ends_commit {
            self.last_timed = Some(record.start);
        }
        (self.records, self.used_bytes) = (self.records + 1, record.start.bytes_since(segment));
        if let Meaning::NewPage { relation, block } = record.meaning {
            let (low, high) = self.new_pages.entry(relation).or_insert((block, block));
            (*low, *high) = (block.min(*low), block.max(*high));
        }
    }

    fn find_stop(&mut self, record: &Record, target: &Target) {
        match (target, &record.meaning, record.time()) {
            (Target::Name(wanted), Meaning::RestorePoint { name }, _)
                if wanted.as_bytes() == name =>
            {
                self.stop = Some(record.start);
            }
            (Target::Lsn(lsn), ..) if record.start > *lsn => {
                _ = self.stop.get_or_insert(record.start)
            }
            (Target::Time(micros), _, Some(at)) if self.stop.is_none() || self.may_be_jump => {
                let is_after = at > *micros;
                self.stop = is_after.then(|| self.stop.unwrap_or(record.start));
                self.stop_micros = is_after.then(|| self.stop_micros.unwrap_or(at));
                self.may_be_jump = is_after && !is_soon_after(at, *micros);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The commits have these times in seconds, and their numbers as positions. The target is 1000.
    fn last_commit_and_stop(seconds: &[u64]) -> (Option<u64>, Option<u64>) {
        let mut sample = Sample::default();
        for (at, number) in seconds.iter().zip(1..) {
            let meaning = Meaning::TransactionEnd {
                at_micros: at * 1_000_000,
                is_commit: true,
                prepared: None,
            };
            let record = Record {
                start: Lsn(number),
                end: Lsn(number + 1),
                xid: 7,
                meaning,
                detail: None,
                patches: Vec::new(),
            };
            sample.add(&record, &Target::Time(1_000_000_000), Lsn(0));
        }
        (sample.last_commit.map(|(_, lsn)| lsn.0), sample.stop.map(|lsn| lsn.0))
    }

    #[test]
    fn the_time_of_a_clock_that_was_ahead_does_not_end_the_restore() {
        assert_eq!(last_commit_and_stop(&[998, 1000, 1001]), (Some(2), Some(3)));
        assert_eq!(last_commit_and_stop(&[990, 1590, 991, 1001]), (Some(3), Some(4)));
        assert_eq!(last_commit_and_stop(&[990, 1050, 991, 1001]), (Some(3), Some(4)));
        // The cluster was idle at the target.
        assert_eq!(last_commit_and_stop(&[990, 5000, 5001]), (Some(1), Some(2)));
        // The clock has passed the target before it was set back.
        assert_eq!(last_commit_and_stop(&[999, 1001, 400, 1002]), (Some(1), Some(2)));
    }
}
