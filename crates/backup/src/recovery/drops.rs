//! Finds a `DROP DATABASE` or `DROP TABLESPACE` that has begun before the end of a recovery, and has not committed.
//!
//! No other statement destroys something before its commit. `DROP DATABASE` first marks the database as invalid, and then waits
//! for a checkpoint, so other transactions commit meanwhile. Both statements delete the files just before their commit.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::Lsn;
use howdah_pgdata::wal::walscan::{Meaning, Record};
use howdah_postgres::data_directory::after_restore::RunningDrops;

/// Between its mark and its deletion of the row, `DROP DATABASE` only flushes the WAL. Others write less than this meanwhile.
const MARK_TO_DELETION_BYTES: u64 = 1 << 20;

/// Each map has the ids of transactions that have not ended, and the position of their first such record.
#[derive(Clone, Debug, Default)]
pub(super) struct Drops {
    deleted_rows: BTreeMap<u32, Lsn>,
    deleted_files: BTreeMap<u32, Lsn>,
    /// The last record that may have marked a database, if no deletion has followed.
    marked_at: Option<Lsn>,
    /// Those that were running at the last checkpoint. Their records can precede the backup.
    running: BTreeSet<u32>,
}

impl Drops {
    pub fn add(&mut self, record: &Record) {
        let xid = record.xid;
        match record.meaning {
            Meaning::Running(ref xids) => self.running = xids.iter().copied().collect(),
            Meaning::OverwriteShared => self.marked_at = Some(record.start),
            Meaning::DeleteShared => {
                self.marked_at = None;
                self.deleted_rows.entry(xid).or_insert(record.start);
            }
            // `ALTER DATABASE ... SET TABLESPACE` deletes the old files after its commit, outside a transaction.
            Meaning::DropFiles if xid != 0 => {
                _ = self.deleted_files.entry(xid).or_insert(record.start)
            }
            Meaning::TransactionEnd { .. } | Meaning::Prepare { .. } => {
                self.deleted_rows.remove(&xid);
                self.deleted_files.remove(&xid);
                self.running.remove(&xid);
            }
            Meaning::Checkpoint { is_shutdown: true, .. } | Meaning::EndOfRecovery { .. } => {
                *self = Self::default()
            }
            _ => {}
        }
    }

    /// The first record that has deleted files for a transaction that has not committed.
    pub fn first_deletion_of_files(&self) -> Option<Lsn> {
        self.deleted_files.values().min().copied()
    }

    /// The running transactions that may be dropping a database, if the recovery has ended at `end`. One that has begun before the end of
    /// the backup may have deleted files that the backup had not copied yet.
    pub fn running(&self, end_of_backup: Lsn, end: Lsn) -> RunningDrops {
        let mut drops = RunningDrops::default();
        // A row that is only marked has 0 in place of the deleting transaction.
        let marked = self.marked_at.filter(|at| end.bytes_since(*at) < MARK_TO_DELETION_BYTES);
        drops.reversible.extend(marked.map(|_| 0));
        drops
            .irreversible
            .extend(self.running.iter().filter(|xid| !self.deleted_rows.contains_key(xid)));
        for (xid, at) in &self.deleted_rows {
            match *at >= end_of_backup && !self.deleted_files.contains_key(xid) {
                true => drops.reversible.push(*xid),
                false => drops.irreversible.push(*xid),
            }
        }
        drops
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(records: &[(u32, Meaning)]) -> Drops {
        let mut drops = Drops::default();
        for ((xid, meaning), start) in records.iter().cloned().zip(1..) {
            drops.add(&Record {
                start: Lsn(start),
                end: Lsn(start + 1),
                xid,
                meaning,
                detail: None,
                patches: Vec::new(),
            });
        }
        drops
    }

    #[test]
    fn only_a_drop_that_is_running_and_has_deleted_no_files_is_reversible() {
        let end = Meaning::TransactionEnd { at_micros: 1, is_commit: true, prepared: None };
        let crash = Meaning::Checkpoint { redo: Lsn(1), is_shutdown: true };
        let begun = (7, Meaning::DeleteShared);
        let running = after(&[begun.clone(), (8, end.clone())]);
        assert_eq!(running.running(Lsn(1), Lsn(9)).reversible, [7]);
        assert_eq!(running.running(Lsn(2), Lsn(9)).irreversible, [7]);
        assert_eq!(
            after(&[(0, Meaning::Running(vec![7, 8])), (8, end.clone())])
                .running(Lsn(1), Lsn(9))
                .irreversible,
            [7]
        );
        let marked = after(&[(0, Meaning::OverwriteShared)]);
        assert_eq!(marked.running(Lsn(1), Lsn(9)).reversible, [0]);
        assert_eq!(marked.running(Lsn(1), Lsn(9 << 20)).reversible, [0; 0]);
        for then in [(7, end), (0, crash), (7, Meaning::DropFiles)] {
            let drops = after(&[begun.clone(), then.clone()]);
            assert_eq!(drops.running(Lsn(1), Lsn(9)).reversible, [0; 0]);
            assert_eq!(drops.first_deletion_of_files().is_some(), then.1 == Meaning::DropFiles);
        }
    }
}
