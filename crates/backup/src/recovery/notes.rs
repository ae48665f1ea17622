//! What a recovery must know about the records that it is about to replay.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;

use howdah_core::Lsn;
use howdah_core::cluster::backup::Target;
use howdah_pgdata::wal::walscan::{Meaning, Patch, Record};

use super::drops::Drops;
use super::settings::highest;

/// A transaction that ends this long after the target may have the time of a clock that was ahead. The times of concurrent
/// commits are out of order by much less.
const JUMP_MICROS: u64 = 10_000_000;

/// Whether a transaction that ends at this time shows that the clock has passed the target.
pub(crate) fn is_soon_after(at_micros: u64, target_micros: u64) -> bool {
    at_micros > target_micros && at_micros - target_micros <= JUMP_MICROS
}

/// Whether PostgreSQL ends a recovery before this record (`recoveryStopsBefore`).
fn stops_before(target: &Target, record: &Record) -> bool {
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
    /// In microseconds since 1970.
    pub last_commit: Option<u64>,
    /// The start of the first record after the target.
    stop: Option<Lsn>,
    pub drops: Drops,
    /// The time that the operator has named, and the end of the backup.
    wanted: Option<(u64, Lsn)>,
    /// The first transaction that shows that the clock has passed that time, although the plan has ended later.
    pub passed_at: Option<Lsn>,
}

impl Notes {
    pub fn new(wanted: Option<(u64, Lsn)>) -> Self {
        Self { wanted, ..Self::default() }
    }

    /// Breaks at the last record that the recovery reads.
    pub fn add(&mut self, record: Record, target: &Target) -> ControlFlow<()> {
        if stops_before(target, &record) {
            self.stop = Some(record.start);
            return ControlFlow::Break(());
        }
        self.first.get_or_insert(record.start..record.end);
        self.last = record.start;
        self.drops.add(&record);
        if let Some((at, (micros, after))) = record.time().zip(self.wanted)
            && record.start >= after
            && is_soon_after(at, micros)
        {
            self.passed_at.get_or_insert(record.start);
        }
        match record.meaning {
            Meaning::TransactionEnd { at_micros, prepared, is_commit } => {
                self.last_commit = is_commit.then_some(at_micros).or(self.last_commit);
                prepared.and_then(|xid| self.prepared.remove(&xid));
            }
            Meaning::Prepare { .. } => {
                self.prepared.insert(record.xid, record.start..record.end);
            }
            Meaning::Limits(limits) => self.limits = highest(self.limits, limits),
            Meaning::CreateTablespace { oid, location, .. } if location.is_absolute() => {
                self.tablespaces.push(NewTablespace { oid, location, patches: record.patches });
            }
            Meaning::RestorePoint { name } => {
                if matches!(target, Target::Name(it) if it.as_bytes() == name) {
                    self.stop = Some(record.end);
                    return ControlFlow::Break(());
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    /// Whether a recovery that has ended here has replayed the last record before the target, and no later one.
    pub fn is_end(&self, lsn: Lsn) -> bool {
        self.stop.is_some_and(|stop| self.last < lsn && lsn <= stop)
    }

    /// Whether PostgreSQL may read this WAL again after it has replayed it.
    pub fn is_needed(&self, wal: &Range<Lsn>) -> bool {
        let overlaps = |range: &Range<Lsn>| range.start < wal.end && wal.start < range.end;
        wal.end > self.last || self.first.iter().chain(self.prepared.values()).any(overlaps)
    }
}
