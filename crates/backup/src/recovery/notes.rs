//! What a recovery must know about the records that it is about to replay.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;

use howdah_core::Lsn;
use howdah_core::cluster::backup::Target;
use howdah_pgdata::wal::walscan::{Meaning, Patch, Record};

use super::settings::highest;

/// Whether PostgreSQL ends a recovery before this record (`recoveryStopsBefore`).
pub(crate) fn stops_before(target: &Target, record: &Record) -> bool {
    match (target, &record.meaning) {
        (Target::Time(micros), Meaning::TransactionEnd { at_micros, .. }) => at_micros > micros,
        (Target::Lsn(lsn), _) => record.start > *lsn,
        _ => false,
    }
}

#[derive(Clone, Debug)]
pub(super) struct NewTablespace {
    pub oid: u32,
    pub location: PathBuf,
    pub patches: Vec<Patch>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Notes {
    /// The first record, which PostgreSQL reads twice.
    first: Option<Range<Lsn>>,
    /// The start of the last record before the target, which it reads again at the end.
    last: Lsn,
    /// The records of the transactions that are still prepared. It reads them again, too.
    prepared: BTreeMap<u32, Range<Lsn>>,
    pub tablespaces: Vec<NewTablespace>,
    /// The highest values of `STANDBY_LIMITS`.
    pub limits: [u32; 5],
    /// When the last transaction has ended, in microseconds since 1970.
    pub time: Option<u64>,
}

impl Notes {
    /// Breaks at the last record that the recovery reads.
    pub fn add(&mut self, record: Record, target: &Target) -> ControlFlow<()> {
        if stops_before(target, &record) {
            return ControlFlow::Break(());
        }
        self.first.get_or_insert(record.start..record.end);
        self.last = record.start;
        match record.meaning {
            Meaning::TransactionEnd { at_micros, prepared, .. } => {
                self.time = Some(at_micros);
                prepared.and_then(|xid| self.prepared.remove(&xid));
            }
            Meaning::Prepare { xid } => drop(self.prepared.insert(xid, record.start..record.end)),
            Meaning::Limits(limits) => self.limits = highest(self.limits, limits),
            Meaning::CreateTablespace { oid, location, .. } if location.is_absolute() => {
                self.tablespaces.push(NewTablespace { oid, location, patches: record.patches });
            }
            Meaning::RestorePoint { name } => {
                if matches!(target, Target::Name(it) if it.as_bytes() == name) {
                    return ControlFlow::Break(());
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    /// Whether PostgreSQL may read this WAL again after it has replayed it.
    pub fn is_needed(&self, wal: &Range<Lsn>) -> bool {
        let overlaps = |range: &Range<Lsn>| range.start < wal.end && wal.start < range.end;
        wal.end > self.last || self.first.iter().chain(self.prepared.values()).any(overlaps)
    }
}
