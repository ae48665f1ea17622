//! Writes the answers of the source to the stage, and completes the copy.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use howdah_core::Lsn;
use howdah_pgdata::create::clone::Destination;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::kept_pages::{self, ListWriter};
use howdah_pgdata::data::page::PAGE_BYTES;
use howdah_pgdata::data::{layout, signals};
use howdah_pgdata::files;
use howdah_pgdata::wal::saved_wal::segment_of;
use howdah_pgdata::wal::walscan::{Detail, Halt, RecordCursor, WalScan};
use tokio::sync::MutexGuard;

use super::proof::SourceFacts;
use super::stage::Stage;
use super::{Answer, Piece};
use crate::listing::{Kind, Relation, is_inside};
use crate::{TransferError, message};

pub(super) fn require_room(to: &Destination, needed: u64) -> Result<(), TransferError> {
    match layout::room_in(to.dirs()) {
        Some(free) if free < needed => Err(TransferError::NoRoom { needed, free }),
        _ => Ok(()),
    }
}

pub(super) fn pieces(stage: Arc<Stage>) -> impl Iterator<Item = Piece> + Send {
    (0..stage.listing.len()).flat_map(move |file| {
        let entry = &stage.listing[file];
        let offsets = (entry.kind == Kind::File).then(|| entry.offsets());
        offsets.into_iter().flatten().map(move |offset| Piece { file, offset })
    })
}

pub(super) struct Writer {
    pub stage: Arc<Stage>,
    /// The pieces that have no answer yet.
    expected: std::iter::Peekable<Box<dyn Iterator<Item = Piece> + Send>>,
    kept: ListWriter,
    /// The last file that keeps pages of the present data, and the last one that the source no longer has.
    last_kept: Option<usize>,
    last_gone: Option<usize>,
    /// By which the present files grow.
    growth_bytes: u64,
    kept_bytes: u64,
    pub done_bytes: u64,
    pub sent_bytes: u64,
    pub wal_end: Option<Lsn>,
    pub consistent: Option<Lsn>,
    _writing: MutexGuard<'static, ()>,
}

impl Writer {
    pub fn new(stage: Arc<Stage>, writing: MutexGuard<'static, ()>) -> Result<Self, TransferError> {
        let expected: Box<dyn Iterator<Item = Piece> + Send> = Box::new(pieces(stage.clone()));
        Ok(Self {
            expected: expected.peekable(),
            kept: ListWriter::new(&stage.data_dir, &stage.new)?,
            stage,
            last_kept: None,
            last_gone: None,
            growth_bytes: 0,
            kept_bytes: 0,
            done_bytes: 0,
            sent_bytes: 0,
            wal_end: None,
            consistent: None,
            _writing: writing,
        })
    }

    pub fn awaits_pieces(&mut self) -> bool {
        self.expected.peek().is_some()
    }

    pub fn write(&mut self, answer: Answer, body: &[u8]) -> Result<(), TransferError> {
        let stage = self.stage.clone();
        match answer {
            Answer::Piece { piece, sent, of_present }
                if self.expected.next_if_eq(&piece).is_some() =>
            {
                let entry = &stage.listing[piece.file];
                self.last_gone = None;
                self.done_bytes += entry.bytes_at(piece.offset);
                self.sent_bytes += body.len() as u64;
                if Relation::of(entry.path()).is_none() {
                    return Ok(stage.append(entry.path(), piece.offset, body)?);
                }
                stage.write_pages(entry, piece.offset, sent, body)?;
                if of_present != 0 {
                    self.kept.add(entry.path(), piece.offset / PAGE_BYTES as u64, of_present)?;
                    self.kept_bytes += u64::from(of_present.count_ones()) * PAGE_BYTES as u64;
                    if self.last_kept.replace(piece.file) != Some(piece.file) {
                        self.growth_bytes += stage.growth(entry);
                    }
                }
            }
            Answer::Gone(file) => {
                let piece = self.expected.next_if(|piece| piece.file == file);
                self.forget(piece.ok_or_else(|| message::invalid("an answer is out of order"))?)?;
            }
            Answer::Extra { name, offset } if is_inside(Path::new(&name)) => {
                stage.append(Path::new(&name), offset, body)?;
            }
            Answer::Damaged { file, page } => return Err(TransferError::Damaged { file, page }),
            Answer::WalSent(end) => self.wal_end = Some(end),
            Answer::Ended(consistent) if !self.awaits_pieces() => {
                self.consistent = Some(consistent);
            }
            _ => return Err(message::invalid("an answer is out of order")),
        }
        Ok(())
    }

    /// Notes that the source has no file for this piece. The WAL removes such a file, or creates it again.
    fn forget(&mut self, piece: Piece) -> Result<(), TransferError> {
        let entry = &self.stage.listing[piece.file];
        let length = entry.bytes_at(piece.offset);
        self.done_bytes += length;
        if piece.offset == 0 {
            self.last_gone = Some(piece.file);
            files::remove_if_there(&self.stage.new.join(entry.path()))?;
        } else if self.last_gone != Some(piece.file) && Relation::of(entry.path()).is_some() {
            // Earlier pieces may keep pages, so the file stays. It ends with zeros, as in a backup by PostgreSQL.
            let pages = kept_pages::first_pages(length / PAGE_BYTES as u64);
            self.stage.write_pages(entry, piece.offset, pages, &vec![0; length as usize])?;
        }
        Ok(())
    }

    /// Checks that the replay of the WAL will make the copy consistent. Without a slot, the source may have recycled a segment while it was sent.
    pub fn check_wal(
        &self,
        control: &ControlData,
        source: &SourceFacts,
        (consistent, major): (Lsn, u32),
    ) -> Result<(), TransferError> {
        let (new, size) = (&self.stage.new, control.wal_segment_size);
        for path in layout::entries(&new.join("pg_wal"))? {
            let name = path.file_name().unwrap_or_default();
            if name.to_str().and_then(|name| segment_of(name, size)).is_some() {
                self.stage.complete_segment(&Path::new("pg_wal").join(name), size)?;
            }
        }
        let start =
            signals::backup_start(new)?.ok_or_else(|| message::invalid("no backup_label"))?;
        let scan = WalScan::of(new, control, &source.origin.history, source.position.timeline);
        // The replay of such a record would copy files that were read too late, or not at all.
        let (mut templates, mut is_unsafe) = (BTreeSet::new(), false);
        let halt =
            scan.records(&mut RecordCursor::new(start.lsn), (consistent, major), |record| {
                match record.detail {
                    Some(Detail::CopiedDatabase(template)) => drop(templates.insert(template)),
                    Some(other) => {
                        is_unsafe |= other
                            .changed_database()
                            .is_some_and(|database| templates.contains(&database))
                    }
                    None => {}
                }
                ControlFlow::Continue(())
            })?;
        let why = match halt {
            Halt::Until if is_unsafe => {
                "during the copy, a database was moved to another tablespace, or changed after it had served as a template".to_owned()
            }
            Halt::Until => return Ok(()),
            other => format!("the WAL of the copy ends before {consistent}: {other:?}"),
        };
        Err(TransferError::Broken(why))
    }

    /// Gives the copy what it needs of the present data, or checks that there is room for that.
    pub fn provide_kept_pages(
        &mut self,
        to: &Destination,
        keeps_present: bool,
    ) -> Result<(), TransferError> {
        self.kept.end()?;
        require_room(to, if keeps_present { self.kept_bytes } else { self.growth_bytes })?;
        if keeps_present {
            kept_pages::copy_into_new(&self.stage.data_dir, &self.stage.new)?;
        }
        Ok(())
    }

    pub fn end(self, to: &Destination) -> Result<(), TransferError> {
        layout::sync_data(&self.stage.new)?;
        Ok(to.end()?)
    }
}
