//! What a record says about single tables and databases. The layouts are those of PostgreSQL's `xact.h`, `sinval.h`,
//! `storage_xlog.h` and `dbcommands_xlog.h`.

use super::decode::{Bytes, DATABASE, GLOBAL, HEAP, TRANSACTION, XLOG, first_block};
use super::record::HEADER;
use crate::versions;

const STORAGE: u8 = 2;
const HEAP2: u8 = 9;
const IMAGE_FOR_HINT: u8 = 0xA0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RelationFile {
    pub tablespace: u32,
    pub database: u32,
    pub number: u32,
}

/// Tells other sessions to forget an entry of a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalidation {
    /// From 0 on, the cache of a catalog; the numbers depend on the version.
    pub cache: i8,
    pub database: u32,
    /// For the cache of a catalog, the hash of the row's key.
    pub key: u32,
}

/// The lists of a commit or a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    pub subtransactions: Vec<u32>,
    pub deleted_files: Vec<RelationFile>,
    pub invalidations: Vec<Invalidation>,
    /// The id of the transaction, if it was prepared.
    pub(super) prepared: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Detail {
    Commit(Box<Effects>),
    /// A row is deleted or updated.
    ChangedRow(RelationFile),
    InsertedRows(RelationFile),
    CreatedFile(RelationFile),
    DroppedDatabase(u32),
    /// The replay copies the files of this database, as they are at that moment.
    CopiedDatabase(u32),
    /// Any other change of a page of this database, except for hints.
    ChangedPage(u32),
    /// A row of a shared catalog is changed in place. These bytes contain it, alone or with its page.
    OverwrittenRow(Vec<u8>),
}

pub(super) fn detail(header: &[u8; HEADER], data: &[u8], major: u32) -> Option<Detail> {
    let info = header[16] & 0xF0;
    let mut rest = Bytes(data);
    Some(match (header[17], info & 0x70) {
        (TRANSACTION, 0x00 | 0x30) if info & 0x80 != 0 => {
            rest.skip_to_main_data()?.skip(8)?;
            Detail::Commit(Box::new(effects(rest, major)?))
        }
        (HEAP, 0x10 | 0x20 | 0x40) => Detail::ChangedRow(first_block(rest, major)?.0),
        (HEAP, 0x00) | (HEAP2, 0x50) => Detail::InsertedRows(first_block(rest, major)?.0),
        (HEAP, 0x70) => match first_block(rest, major)? {
            (RelationFile { tablespace: GLOBAL, .. }, false) => {
                Detail::OverwrittenRow(data.to_vec())
            }
            (file, _) => Detail::ChangedPage(file.database),
        },
        (STORAGE, 0x10) => {
            let file = rest.skip_to_main_data()?.file()?;
            let is_main_fork = rest.u32()? == 0;
            return is_main_fork.then_some(Detail::CreatedFile(file));
        }
        (DATABASE, _) if info == versions::drop_database_record(major) => {
            Detail::DroppedDatabase(rest.skip_to_main_data()?.u32()?)
        }
        (DATABASE, 0x00) => Detail::CopiedDatabase(rest.skip_to_main_data()?.skip(8)?.u32()?),
        (XLOG, _) if info == IMAGE_FOR_HINT => return None,
        _ => Detail::ChangedPage(first_block(rest, major)?.0.database),
    })
}

impl Detail {
    /// The database whose files the record changes, if that is known.
    pub fn changed_database(&self) -> Option<u32> {
        match self {
            Self::ChangedRow(file) | Self::InsertedRows(file) | Self::CreatedFile(file) => {
                Some(file.database)
            }
            Self::DroppedDatabase(database) | Self::ChangedPage(database) => Some(*database),
            Self::Commit(_) | Self::CopiedDatabase(_) | Self::OverwrittenRow(_) => None,
        }
    }
}

/// `rest` begins with the flags that say which lists follow.
pub(super) fn effects(mut rest: Bytes<'_>, major: u32) -> Option<Effects> {
    let flags = rest.u32()?;
    let has = |bit: u32| flags & (1 << bit) != 0;
    let count = |rest: &mut Bytes<'_>, bit| if has(bit) { rest.u32() } else { Some(0) };
    let mut effects = Effects::default();
    // The database and its tablespace.
    rest.skip(if has(0) { 8 } else { 0 })?;
    for _ in 0..count(&mut rest, 1)? {
        effects.subtransactions.push(rest.u32()?);
    }
    for _ in 0..count(&mut rest, 2)? {
        effects.deleted_files.push(rest.file()?);
    }
    let statistics = count(&mut rest, 8)? as usize;
    rest.skip(statistics.checked_mul(versions::dropped_statistics_bytes(major))?)?;
    for _ in 0..count(&mut rest, 3)? {
        let [cache, ..] = rest.take::<4>()?;
        let (database, key) = (rest.u32()?, rest.u32()?);
        rest.skip(4)?;
        effects.invalidations.push(Invalidation { cache: cache.cast_signed(), database, key });
    }
    if has(4) {
        effects.prepared = Some(rest.u32()?);
    }
    Some(effects)
}
