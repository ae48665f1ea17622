//! Finds the commits that have dropped a database, while the WAL is read backwards. This module performs no I/O.

use std::collections::BTreeMap;

use howdah_core::Lsn;
use howdah_pgdata::wal::walscan::{Detail, Meaning, Record};

/// `DROP DATABASE` marks its row, and deletes it before others have written this much WAL.
const MARK_TO_DELETION_BYTES: u64 = 1 << 20;
const ADJACENT_BYTES: u64 = 16 << 10;

/// A `DROP DATABASE`, while the WAL is read backwards.
#[derive(Clone, Debug)]
pub(crate) struct DatabaseDrop {
    pub id: u32,
    xid: u32,
    pub at_micros: u64,
    /// Its earliest record so far that harms the database.
    pub start: Lsn,
    has_deleted_row: bool,
    is_marked: bool,
    /// Whether its row has the wanted name; `None` if the WAL does not show that.
    pub has_name: Option<bool>,
}

/// Collects the drops, newest first, until one has the wanted name.
#[derive(Default)]
pub(crate) struct DropSearch {
    pub name: String,
    /// The names in the backups. With `wal_compression`, only they can have that of a dropped database.
    pub known: BTreeMap<u32, String>,
    /// The commits that have changed a shared catalog, and whose other records are still to come.
    pub commits: BTreeMap<u32, u64>,
    pub drops: Vec<DatabaseDrop>,
}

impl DropSearch {
    /// Returns whether the search is complete.
    pub fn add(&mut self, record: &Record) -> bool {
        let (xid, start) = (record.xid, record.start);
        match (&record.meaning, &record.detail) {
            (Meaning::TransactionEnd { at_micros, .. }, _) => {
                _ = self.commits.insert(xid, *at_micros)
            }
            (_, Some(Detail::DroppedDatabase(id))) => {
                let drop = |at_micros| DatabaseDrop {
                    id: *id,
                    xid,
                    at_micros,
                    start,
                    has_deleted_row: false,
                    is_marked: false,
                    has_name: None,
                };
                self.drops.extend(self.commits.remove(&xid).map(drop));
            }
            (Meaning::DeleteShared, _) => {
                if let Some(drop) = self
                    .drops
                    .iter_mut()
                    .rev()
                    .find(|drop| drop.xid == xid && !drop.has_deleted_row)
                {
                    (drop.start, drop.has_deleted_row) = (start, true);
                }
            }
            (Meaning::OverwriteShared, detail) => {
                let row = if let Some(Detail::OverwrittenRow(bytes)) = detail {
                    Some(bytes)
                } else {
                    None
                };
                for drop in
                    self.drops.iter_mut().filter(|drop| drop.has_deleted_row && !drop.is_marked)
                {
                    drop.add_mark(start, row, &self.name);
                }
            }
            _ => {}
        }
        self.best().is_some_and(|drop| {
            drop.is_marked
                || drop.has_deleted_row && drop.start.bytes_since(start) >= MARK_TO_DELETION_BYTES
        })
    }

    /// The last drop that is not known to be of another database. The private server confirms the name.
    pub fn best(&self) -> Option<&DatabaseDrop> {
        let in_backup =
            |drop: &DatabaseDrop| self.known.get(&drop.id).map(|name| *name == self.name);
        self.drops.iter().find(|drop| drop.has_name.or(in_backup(drop)) != Some(false))
    }
}

impl DatabaseDrop {
    /// `row` is `None` if the record is compressed. Only its place then shows that it belongs to this statement.
    fn add_mark(&mut self, start: Lsn, row: Option<&Vec<u8>>, name: &str) {
        let distance = self.start.bytes_since(start);
        let contains =
            |part: &[u8]| row.map(|row| row.windows(part.len()).any(|window| window == part));
        let id = self.id.to_le_bytes();
        if contains(&id).unwrap_or(distance < ADJACENT_BYTES) && distance < MARK_TO_DELETION_BYTES {
            (self.start, self.is_marked) = (start, true);
            self.has_name = contains(&[&id, name.as_bytes(), b"\0"].concat());
        }
    }
}
