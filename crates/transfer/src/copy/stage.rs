//! The files of a copy on the receiver. What an interrupted copy has written stays, and is offered to the next source.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use howdah_core::Lsn;
use howdah_pgdata::create::clone::Destination;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::data::kept_pages::{self, ORIGIN_FILE, PageSet};
use howdah_pgdata::data::layout::{self, Place, Stage as StageOfPlace, entries};
use howdah_pgdata::data::page::PAGE_BYTES;
use howdah_pgdata::data::swap;
use howdah_pgdata::files::{self, FileError, IoContext as _};

use super::proof::{Offer, Origin, SourceFacts, Trust};
use super::source_files::read_part;
use super::{Piece, Request};
use crate::listing::{Entry, Kind, Relation, is_inside};
use crate::{TransferError, message};

fn interrupted(data_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    let stage = Place::existing_stage(data_dir, StageOfPlace::New)?;
    Ok(stage.filter(|stage| stage.join(ORIGIN_FILE).exists()))
}

/// Whether the next copy can continue an earlier one.
pub fn is_interrupted(data_dir: &Path) -> Result<bool, FileError> {
    Ok(interrupted(data_dir)?.is_some())
}

/// Removes what an interrupted copy has left, if anything.
pub fn remove_interrupted(data_dir: &Path) -> Result<(), FileError> {
    interrupted(data_dir)?.map_or(Ok(()), |stage| swap::remove_data(&stage, StageOfPlace::New))
}

pub(super) struct Stage {
    pub data_dir: PathBuf,
    pub new: PathBuf,
    pub listing: Vec<Entry>,
    pub seed: u64,
    pub allows_group: bool,
    /// Whether the present data can contribute pages.
    pub uses_present: bool,
    /// The LSN below which the pages of the present data are settled.
    pub present_settled: Option<Lsn>,
    /// The same for the pages of an interrupted copy.
    pub staged_settled: Option<Lsn>,
    pub has_doubts: bool,
}

impl Stage {
    /// Creates the directories, and removes all that the source does not have.
    pub fn prepare(
        &mut self,
        to: &mut Destination,
        source: &SourceFacts,
    ) -> Result<(), TransferError> {
        if !self.listing.iter().all(|entry| is_inside(entry.path())) {
            return Err(message::invalid("a path leaves the data directory"));
        }
        Marker::Cloning.set(&self.data_dir)?;
        let origin_file = self.new.join(ORIGIN_FILE);
        let origin = match files::read_json::<Option<Origin>>(&origin_file) {
            Ok(Some(earlier)) => {
                self.staged_settled =
                    earlier.as_ref().and_then(|origin| origin.settled_below(source));
                source.origin_after(earlier.as_ref())
            }
            Ok(None) | Err(_) => {
                to.remove_stages()?;
                source.origin_of_new_stage()
            }
        };
        self.create_dir(&self.new)?;
        files::write_atomic(&origin_file, serde_json::json!(origin).to_string().as_bytes(), 0o600)?;
        let listed = self.listing.iter().map(|entry| (entry.path(), &entry.kind)).collect();
        self.remove_unlisted(Path::new(""), &listed)?;
        for entry in &self.listing {
            let path = self.new.join(entry.path());
            match &entry.kind {
                Kind::Dir => self.create_dir(&path)?,
                Kind::Tablespace(location) => {
                    let target = Place::of_tablespace(location.into()).stage(StageOfPlace::New);
                    to.add_tablespace(location.into())?;
                    if !files::exists(&path)? {
                        layout::remove_stage(&target)?;
                        std::os::unix::fs::symlink(&target, &path)
                            .context("create the link", &path)?;
                    }
                    self.create_dir(&target)?;
                }
                Kind::File => {}
            }
        }
        to.link_new_wal()?;
        Ok(self.create_dir(&self.new.join("pg_wal/archive_status"))?)
    }

    fn remove_unlisted(
        &self,
        dir: &Path,
        listed: &BTreeMap<&Path, &Kind>,
    ) -> Result<(), FileError> {
        for full in entries(&self.new.join(dir))? {
            let path = dir.join(full.file_name().unwrap_or_default());
            let target = fs::read_link(&full).ok();
            match (listed.get(path.as_path()), &target) {
                _ if *path == *ORIGIN_FILE => {}
                (Some(Kind::File), None) if full.is_file() => {}
                (Some(Kind::Dir), None) if full.is_dir() => self.remove_unlisted(&path, listed)?,
                (Some(Kind::Tablespace(location)), Some(target))
                    if *target
                        == Place::of_tablespace(location.into()).stage(StageOfPlace::New) =>
                {
                    self.remove_unlisted(&path, listed)?;
                }
                (_, None) if full.is_dir() => files::remove_tree(&full)?,
                _ => {
                    let staged = target.filter(|target| StageOfPlace::New.is_at(target));
                    staged.map_or(Ok(()), |target| layout::remove_stage(&target))?;
                    files::remove_if_there(&full)?;
                }
            }
        }
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> Result<(), FileError> {
        let mode = Permissions::from_mode(if self.allows_group { 0o750 } else { 0o700 });
        fs::create_dir_all(path)
            .and_then(|()| fs::set_permissions(path, mode))
            .context("create", path)
    }

    /// The size of the present file, if a rename can move it into the copy.
    fn present_bytes(&self, entry: &Entry) -> Option<u64> {
        Relation::of(entry.path()).filter(|_| self.uses_present)?;
        let present = fs::symlink_metadata(self.data_dir.join(entry.path())).ok()?;
        let dir = fs::metadata(self.new.join(entry.path().parent()?)).ok()?;
        // Another name of the file may belong to data that must stay, and two mounts of one device allow no rename.
        let is_movable = present.is_file() && present.nlink() == 1 && present.dev() == dir.dev();
        (is_movable && self.has_same_location(entry.path())).then_some(present.len())
    }

    fn has_same_location(&self, path: &Path) -> bool {
        if !path.starts_with("pg_tblspc") {
            return true;
        }
        let link = PathBuf::from_iter(path.components().take(2));
        let present = fs::read_link(self.data_dir.join(&link)).ok();
        let staged =
            present.map(|location| Place::of_tablespace(location).stage(StageOfPlace::New));
        staged == fs::read_link(self.new.join(link)).ok()
    }

    /// The bytes that are still to be written, even if all pages that the member has are kept.
    pub fn least_needed(&self, keeps_present: bool) -> u64 {
        let needed = |entry: &Entry| {
            let staged =
                fs::metadata(self.new.join(entry.path())).map_or(0, |file| file.blocks() * 512);
            let present = self.present_bytes(entry).filter(|_| !keeps_present).unwrap_or(0);
            entry.bytes.saturating_sub(staged + present)
        };
        self.listing.iter().map(needed).sum()
    }

    /// The bytes by which a present file grows when the copy is put in use.
    pub fn growth(&self, entry: &Entry) -> u64 {
        entry.bytes.saturating_sub(self.present_bytes(entry).unwrap_or(0))
    }

    pub fn request(&self, piece: Piece) -> Result<Request, TransferError> {
        let entry = &self.listing[piece.file];
        let mut request = Request { piece, offers: Vec::new(), of_present: 0 };
        let Some(relation) = Relation::of(entry.path()) else { return Ok(request) };
        let length = entry.bytes_at(piece.offset);
        let first = relation.first_block.wrapping_add((piece.offset / PAGE_BYTES as u64) as u32);
        request.offers.resize(length as usize / PAGE_BYTES, None);
        let has_present = self.present_bytes(entry).is_some();
        let places = [(&self.new, self.staged_settled), (&self.data_dir, self.present_settled)];
        for (is_present, (dir, settled)) in [false, true].into_iter().zip(places) {
            if is_present && !has_present || request.offers.iter().all(Option::is_some) {
                break;
            }
            // Pages that cannot be read are sent.
            let bytes = read_part(&dir.join(entry.path()), piece.offset, length).ok().flatten();
            let bytes = bytes.unwrap_or_default();
            let settled_below = if relation.is_main_fork { settled } else { None };
            let trust = Trust { settled_below, has_doubts: self.has_doubts };
            for (index, (offer, page)) in
                request.offers.iter_mut().zip(bytes.as_chunks().0).enumerate()
            {
                if offer.is_none() {
                    *offer = Offer::of(page, first.wrapping_add(index as u32), trust, self.seed);
                    request.of_present |= PageSet::from(is_present && offer.is_some()) << index;
                }
            }
        }
        Ok(request)
    }

    fn write(
        &self,
        name: &Path,
        work: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<(), FileError> {
        let path = self.new.join(name);
        let write = || {
            let file = OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
            file.set_permissions(Permissions::from_mode(if self.allows_group {
                0o640
            } else {
                0o600
            }))?;
            work(&file)
        };
        write().context("write", &path)
    }

    /// Writes bytes with which a file ends for now.
    pub fn append(&self, name: &Path, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.write(name, |file| {
            file.write_all_at(bytes, offset)?;
            // A file that has become shorter on the source must not grow by zeros.
            if offset == 0 || !bytes.is_empty() {
                file.set_len(offset + bytes.len() as u64)?;
            }
            Ok(())
        })
    }

    /// Writes the pages of a piece that were sent. The file has holes for those of the present data.
    pub fn write_pages(
        &self,
        entry: &Entry,
        offset: u64,
        sent: PageSet,
        mut body: &[u8],
    ) -> Result<(), TransferError> {
        let length = entry.bytes_at(offset);
        let fits = sent & !kept_pages::first_pages(length / PAGE_BYTES as u64) == 0;
        if !fits || body.len() != sent.count_ones() as usize * PAGE_BYTES {
            return Err(message::invalid("the pages do not fit their file"));
        }
        let is_last = offset + length == entry.bytes;
        if sent == 0 && !is_last {
            return Ok(());
        }
        Ok(self.write(entry.path(), |file| {
            for run in kept_pages::runs(sent) {
                let (pages, rest) = body.split_at(run.len() * PAGE_BYTES);
                file.write_all_at(pages, offset + (run.start * PAGE_BYTES) as u64)?;
                body = rest;
            }
            if is_last { file.set_len(entry.bytes) } else { Ok(()) }
        })?)
    }

    /// Gives the last segment of WAL its size. The server expects that its space is allocated.
    pub fn complete_segment(&self, name: &Path, segment_size: u64) -> Result<(), FileError> {
        self.write(name, |file| {
            let length = file.metadata()?.len();
            let zeros = vec![0; super::PIECE_BYTES as usize];
            for offset in (length..segment_size).step_by(zeros.len()) {
                file.write_all_at(
                    &zeros[..zeros.len().min((segment_size - offset) as usize)],
                    offset,
                )?;
            }
            Ok(())
        })
    }
}
