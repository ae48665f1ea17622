//! Finds the commit that last dropped or truncated a table, while the WAL is read backwards. The crate's README explains how. This module
//! performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use howdah_core::Lsn;
use howdah_pgdata::wal::walscan::{Detail, Effects, Invalidation, Meaning, Record, RelationFile};

use crate::changes::Changes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mistake {
    Dropped,
    Truncated,
}

#[derive(Clone, Debug)]
pub(crate) struct Commit {
    pub start: Lsn,
    pub at_micros: u64,
    pub effects: Arc<Effects>,
}

impl Commit {
    /// The target at which a restore has all earlier commits.
    pub fn before(&self) -> Lsn {
        Lsn(self.start.0.saturating_sub(1))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Loss {
    pub how: Mistake,
    pub schema: String,
    pub commit: Commit,
}

/// A present table or partition that has rows of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leaf {
    pub id: u32,
    /// The key of the temporary table with which PostgreSQL rewrites it.
    pub rewrite_key: u32,
}

#[derive(Debug, Default)]
pub(crate) struct TableSearch {
    pub database: u32,
    /// The result of `hashname` for the table's name.
    pub name_hash: u32,
    /// The schema that the operator means, and the result of `hashname`. It may have had other ids.
    pub schema: (String, u32),
    /// The schemas in which the table is sought, by the hashes of their ids.
    pub schemas: BTreeMap<u32, String>,
    /// The hashes of the ids of all present relations.
    pub present: Arc<BTreeSet<u32>>,
    /// The files that have had the present rows, each with its leaf if the search follows its creation.
    pub files: BTreeMap<u32, Option<Leaf>>,
    /// The times of the commits that have rewritten the table. One that has also truncated it looks the same.
    pub rewrites: BTreeSet<u64>,
    /// For the hash of each leaf's id, the earliest commit so far that has changed its row in `pg_class`.
    pub nearest: BTreeMap<u32, Option<Commit>>,
    pub changes: Changes,
    pub found: Option<Loss>,
}

/// PostgreSQL's `murmurhash32`, with which its caches hash an id.
pub(crate) fn id_hash(id: u32) -> u32 {
    let hash = (id ^ id >> 16).wrapping_mul(0x85eb_ca6b);
    let hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}

/// The key of a name in a schema (`CatalogCacheComputeHashValue`).
pub(crate) fn name_key(name_hash: u32, schema_id_hash: u32) -> u32 {
    name_hash ^ schema_id_hash.rotate_left(8)
}

/// The hash of the id of the row to which the entry at `index` gives a name. In each version, the cache of the ids has the next number
/// after that of the names, and its entry comes first.
fn row_of(entries: &[Invalidation], index: usize) -> Option<u32> {
    let of_ids = entries[index].cache.checked_add(1)?;
    entries[..index].iter().rev().take(4).find(|entry| entry.cache == of_ids).map(|entry| entry.key)
}

impl TableSearch {
    pub fn add_leaf(&mut self, file: u32, leaf: Leaf) {
        self.files.insert(file, Some(leaf));
        self.nearest.insert(id_hash(leaf.id), None);
    }

    pub fn add(&mut self, record: &Record) {
        match (&record.meaning, &record.detail) {
            _ if self.found.is_some() => {}
            (Meaning::TransactionEnd { at_micros, is_commit: true, prepared }, detail) => {
                let effects =
                    if let Some(Detail::Commit(effects)) = detail { Some(effects) } else { None };
                let children = effects.map_or(&[][..], |effects| &effects.subtransactions);
                self.changes.commit(prepared.unwrap_or(record.xid), *at_micros, children);
                if let Some(effects) = effects.filter(|effects| !effects.invalidations.is_empty()) {
                    let effects = Arc::new((**effects).clone());
                    self.add_commit(&Commit {
                        start: record.start,
                        at_micros: *at_micros,
                        effects,
                    });
                }
            }
            (Meaning::Running(xids), _) => self.changes.running(xids),
            (_, Some(Detail::ChangedRow(file))) if self.is_own(file) => {
                self.changes.count(record.xid, 1)
            }
            (_, Some(Detail::InsertedRows(file))) if self.is_own(file) => {
                self.changes.count(record.xid, 0)
            }
            (_, Some(Detail::CreatedFile(file))) if self.is_own(file) => self.add_creation(file),
            _ => {}
        }
    }

    fn is_own(&self, file: &RelationFile) -> bool {
        file.database == self.database && self.files.contains_key(&file.number)
    }

    fn add_commit(&mut self, commit: &Commit) {
        let all = commit.effects.invalidations.iter().copied();
        let entries =
            Vec::from_iter(all.filter(|entry| entry.cache >= 0 && entry.database == self.database));
        for (index, entry) in entries.iter().enumerate() {
            if entry.key == self.schema.1 {
                self.schemas.extend(row_of(&entries, index).map(|id| (id, self.schema.0.clone())));
            }
            if let Some(nearest) = self.nearest.get_mut(&entry.key) {
                *nearest = Some(commit.clone());
            }
        }
        let named = Vec::from_iter(entries.iter().enumerate().filter_map(|(index, entry)| {
            let schema = self.schemas.get(&(entry.key ^ self.name_hash).rotate_right(8))?;
            Some((entry.cache, row_of(&entries, index)?, schema))
        }));
        // The table's row type has the same name. The cache of the relations has the lower number.
        let of_relations = named.iter().map(|(cache, ..)| *cache).min();
        let mut gone = named
            .iter()
            .filter(|(cache, id, _)| Some(*cache) == of_relations && !self.present.contains(id));
        if let Some((_, _, schema)) = gone.next() {
            self.found = Some(Loss {
                how: Mistake::Dropped,
                schema: (*schema).clone(),
                commit: commit.clone(),
            });
        }
    }

    /// The transaction that has created a table's file keeps the table locked, so the next commit that changes the table is its own.
    fn add_creation(&mut self, file: &RelationFile) {
        let Some(Some(leaf)) = self.files.remove(&file.number) else { return };
        let Some(Some(commit)) = self.nearest.get(&id_hash(leaf.id)).cloned() else { return };
        let Effects { deleted_files, invalidations, .. } = &*commit.effects;
        // The first file of a table has its id.
        if file.number == leaf.id || deleted_files.is_empty() {
            return;
        }
        let is_rewrite = invalidations.iter().any(|entry| entry.key == leaf.rewrite_key);
        let is_move = deleted_files.iter().all(|old| old.tablespace != file.tablespace);
        if !is_rewrite && !is_move {
            self.found =
                Some(Loss { how: Mistake::Truncated, schema: self.schema.0.clone(), commit });
            return;
        }
        // The others are those of its indexes, which look like a later file of the table.
        let has_first = deleted_files.iter().any(|old| old.number == leaf.id);
        let is_followed = |number| !has_first || number == leaf.id;
        self.files.extend(
            deleted_files.iter().map(|old| (old.number, is_followed(old.number).then_some(leaf))),
        );
        self.rewrites.insert(commit.at_micros);
    }
}
