//! Finds a `DROP DATABASE` or `DROP TABLESPACE` that has begun before the end of a recovery, and has not committed.
//!
//! No other statement destroys something before its commit. `DROP DATABASE` first marks the database as invalid, and then waits
//! for a checkpoint, so other transactions commit meanwhile. Both statements delete the files just before their commit.

use std::collections::BTreeMap;

use howdah_core::Lsn;
use howdah_pgdata::wal::walscan::{Meaning, Record};

/// Each map has the ids of transactions that have not ended, and the position of their first such record.
#[derive(Clone, Debug, Default)]
pub(super) struct Drops {
    deleted_rows: BTreeMap<u32, Lsn>,
    deleted_files: BTreeMap<u32, Lsn>,
}

impl Drops {
    pub fn add(&mut self, record: &Record) {
        let xid = record.xid;
        match record.meaning {
            Meaning::DeleteShared => _ = self.deleted_rows.entry(xid).or_insert(record.start),
            // `ALTER DATABASE ... SET TABLESPACE` deletes the old files after its commit, outside a transaction.
            Meaning::DropFiles if xid != 0 => {
                _ = self.deleted_files.entry(xid).or_insert(record.start)
            }
            Meaning::TransactionEnd { .. } | Meaning::Prepare { .. } => {
                self.deleted_rows.remove(&xid);
                self.deleted_files.remove(&xid);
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

    /// The transactions whose database, if they drop one, still has all its files. One that has begun before the end of the backup
    /// may have deleted files that the backup had not copied yet.
    pub fn reversible(&self, end_of_backup: Lsn) -> Vec<u32> {
        let is_intact = |(xid, at): &(&u32, &Lsn)| {
            **at >= end_of_backup && !self.deleted_files.contains_key(xid)
        };
        self.deleted_rows.iter().filter(is_intact).map(|(xid, _)| *xid).collect()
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
        assert_eq!(after(&[begun.clone(), (8, end.clone())]).reversible(Lsn(1)), [7]);
        assert_eq!(after(std::slice::from_ref(&begun)).reversible(Lsn(2)), [0; 0]);
        for then in [(7, end), (0, crash), (7, Meaning::DropFiles)] {
            let drops = after(&[begun.clone(), then.clone()]);
            assert_eq!(drops.reversible(Lsn(1)), [0; 0]);
            assert_eq!(drops.first_deletion_of_files().is_some(), then.1 == Meaning::DropFiles);
        }
    }
}
