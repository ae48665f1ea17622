//! Decodes the few kinds of records that matter for a restore. Their layouts are those of PostgreSQL's `xact.h`,
//! `pg_control.h`, `dbcommands_xlog.h`, `tablespace.h`, `standbydefs.h`, `heapam_xlog.h` and `xlogrecord.h`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use howdah_core::Lsn;

use super::detail::{RelationFile, effects};
use super::record::HEADER;

pub(super) const XLOG: u8 = 0;
pub(super) const TRANSACTION: u8 = 1;
pub(super) const DATABASE: u8 = 4;
const TABLESPACE: u8 = 5;
const STANDBY: u8 = 8;
pub(super) const HEAP: u8 = 10;
/// The tablespace of the catalogs that all databases share.
pub(super) const GLOBAL: u32 = 1664;
/// From 1970 to 2000, where PostgreSQL's times begin.
const EPOCH_MICROS: i64 = 946_684_800_000_000;
/// The longest header of a block reference: id, flags, length, the header of an image, relation and block.
const BLOCK_REFERENCE: usize = 27;
/// A commit can list any number of subtransactions and files.
const MAX_DATA: usize = 16 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// A commit or a rollback.
    TransactionEnd {
        /// Since 1970.
        at_micros: u64,
        is_commit: bool,
        /// The id of the transaction, if it was prepared.
        prepared: Option<u32>,
    },
    Prepare {
        at_micros: u64,
    },
    Checkpoint {
        redo: Lsn,
        /// No transaction continues after it, except prepared ones.
        is_shutdown: bool,
    },
    /// The transactions that are running. Each checkpoint lists them.
    Running(Vec<u32>),
    /// A row of a shared catalog is changed in place, which no rollback undoes. `DROP DATABASE` marks its database as invalid in this way.
    OverwriteShared,
    /// A row of a shared catalog is deleted. `DROP DATABASE` does this right after it has marked the database.
    DeleteShared,
    /// The files of a database, or the directory of a tablespace, are deleted before the transaction has committed.
    DropFiles,
    /// The rest of the segment is unused.
    Switch,
    /// A promotion, which begins a timeline.
    EndOfRecovery {
        at_micros: u64,
    },
    RestorePoint {
        name: Vec<u8>,
    },
    /// The values of `STANDBY_LIMITS`, in that order.
    Limits([u32; 5]),
    CreateTablespace {
        oid: u32,
        /// Empty for a tablespace in the data directory.
        location: PathBuf,
        /// Of the location, in the record's data.
        offset: usize,
    },
    /// A page is initialized, usually because its relation grows.
    NewPage {
        /// Tablespace, database and file.
        relation: [u32; 3],
        block: u32,
    },
    Other,
}

/// How much of a record's data [`decode`] needs.
pub(super) fn wanted_bytes(header: &[u8; HEADER]) -> usize {
    match header[17] {
        TRANSACTION | TABLESPACE | STANDBY => MAX_DATA,
        XLOG => 128,
        HEAP if header[16] & 0x70 == 0x70 => MAX_DATA,
        _ => BLOCK_REFERENCE,
    }
}

pub(super) fn decode(header: &[u8; HEADER], data: &[u8], major: u32) -> Option<Meaning> {
    let info = header[16] & 0xF0;
    let mut rest = Bytes(data);
    match (header[17], info) {
        (DATABASE, _) if info == crate::versions::drop_database_record(major) => {
            return Some(Meaning::DropFiles);
        }
        (XLOG, 0x40) => return Some(Meaning::Switch),
        (TABLESPACE, 0x10) => return Some(Meaning::DropFiles),
        (HEAP, 0x10 | 0x70) => {
            let meaning =
                if info == 0x10 { Meaning::DeleteShared } else { Meaning::OverwriteShared };
            return (first_block(rest, major)?.0.tablespace == GLOBAL).then_some(meaning);
        }
        (XLOG | TRANSACTION | TABLESPACE, _) | (STANDBY, 0x10) => {}
        _ => return new_page(rest),
    }
    rest.skip_to_main_data()?;
    Some(match (header[17], info) {
        (XLOG, 0x00 | 0x10) => {
            Meaning::Checkpoint { redo: Lsn(rest.u64()?), is_shutdown: info == 0x00 }
        }
        (XLOG, 0x90) => Meaning::EndOfRecovery { at_micros: rest.time()? },
        (XLOG, 0x60) => {
            Meaning::Limits([rest.u32()?, rest.u32()?, rest.u32()?, rest.u32()?, rest.u32()?])
        }
        (XLOG, 0x70) => Meaning::RestorePoint { name: rest.skip(8)?.text().to_vec() },
        (TRANSACTION, 0x10 | 0x90) => Meaning::Prepare { at_micros: rest.skip(16)?.time()? },
        (TRANSACTION, _) if [0x00, 0x20, 0x30, 0x40].contains(&(info & 0x70)) => {
            Meaning::TransactionEnd {
                at_micros: rest.time()?,
                is_commit: matches!(info & 0x70, 0x00 | 0x30),
                prepared: (info & 0x80 != 0).then(|| effects(rest, major)?.prepared).flatten(),
            }
        }
        (STANDBY, _) => {
            let count = rest.u32()?;
            rest.skip(20)?;
            Meaning::Running((0..count).map(|_| rest.u32()).collect::<Option<_>>()?)
        }
        (TABLESPACE, 0x00) => Meaning::CreateTablespace {
            oid: rest.u32()?,
            location: OsStr::from_bytes(rest.text()).into(),
            offset: data.len() - rest.0.len(),
        },
        _ => return None,
    })
}

fn new_page(mut rest: Bytes<'_>) -> Option<Meaning> {
    const WILL_INIT: u8 = 0x40;
    const HAS_DATA: u8 = 0x20;
    // The first block, in the main fork.
    let [0, flags, _, _] = rest.take()? else { return None };
    let relation = [rest.u32()?, rest.u32()?, rest.u32()?];
    let block = rest.u32()?;
    (flags & !HAS_DATA == WILL_INIT).then_some(Meaning::NewPage { relation, block })
}

/// The file of the record's first block, and whether the record has a compressed image of that block.
pub(super) fn first_block(mut rest: Bytes<'_>, major: u32) -> Option<(RelationFile, bool)> {
    const HAS_IMAGE: u8 = 0x10;
    const HAS_HOLE: u8 = 0x01;
    let [0, flags, _, _] = rest.take()? else { return None };
    let mut is_compressed = false;
    if flags & HAS_IMAGE != 0 {
        let [.., image] = rest.take::<5>()?;
        is_compressed = image & crate::versions::compressed_image_flags(major) != 0;
        rest.skip(if is_compressed && image & HAS_HOLE != 0 { 2 } else { 0 })?;
    }
    Some((rest.file()?, is_compressed))
}

pub(super) struct Bytes<'a>(pub &'a [u8]);

impl<'a> Bytes<'a> {
    pub fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    pub fn skip(&mut self, count: usize) -> Option<&mut Self> {
        self.0 = self.0.get(count..)?;
        Some(self)
    }

    pub fn u32(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    pub fn file(&mut self) -> Option<RelationFile> {
        Some(RelationFile { tablespace: self.u32()?, database: self.u32()?, number: self.u32()? })
    }

    fn u64(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    /// In microseconds since 1970.
    fn time(&mut self) -> Option<u64> {
        Some(u64::try_from(self.u64()?.cast_signed().saturating_add(EPOCH_MICROS)).unwrap_or(0))
    }

    fn text(&self) -> &'a [u8] {
        self.0.split(|byte| *byte == 0).next().unwrap_or_default()
    }

    /// Passes the headers of a record without blocks: an origin, a transaction, and a short or a long length.
    pub fn skip_to_main_data(&mut self) -> Option<&mut Self> {
        loop {
            match self.take()? {
                [253] => self.skip(2)?,
                [252] => self.skip(4)?,
                [255] => return self.skip(1),
                [254] => return self.skip(4),
                _ => return None,
            };
        }
    }
}
