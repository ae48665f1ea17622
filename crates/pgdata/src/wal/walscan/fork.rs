//! The first segment of a timeline begins with a copy of the parent's WAL, which a standby receives a second time. If the stream
//! ends during this copy, the incomplete file hides the parent's, both from a scan and from PostgreSQL's recovery.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use howdah_core::{Lsn, Position, Timeline};

use super::{WalScan, segment_name};
use crate::files::{FileError, IoContext as _};

impl WalScan<'_> {
    fn file(&self, timeline: Timeline, lsn: Lsn) -> Option<PathBuf> {
        let name = segment_name(timeline, lsn.0.checked_div(self.segment_size)?, self.segment_size);
        Some(self.wal_dir.join(name)).filter(|path| path.exists())
    }

    /// Completes such files from their parents, if a scan that begins at `from` has ended at `end`, before a fork point. A WAL
    /// receiver may be running, because it would write the same bytes. Returns whether anything was written.
    pub fn complete_first_segments(&self, from: Position, end: Lsn) -> Result<bool, FileError> {
        let children =
            self.history.iter().skip(1).map(|entry| entry.timeline).chain([self.timeline]);
        let mut has_written = false;
        for (nth, (parent, child)) in self.history.iter().zip(children).enumerate() {
            let is_ahead = end < parent.end && from.timeline <= parent.timeline;
            let Some(target) = self.file(child, parent.end).filter(|_| is_ahead) else { continue };
            let Some(source) = self.history[..=nth]
                .iter()
                .rev()
                .find_map(|entry| self.file(entry.timeline, parent.end))
            else {
                continue;
            };
            let of_parent =
                Self { history: &self.history[..nth], timeline: parent.timeline, ..self.clone() };
            let Ok(valid) = of_parent.disk_end_after(from, end) else { continue };
            let segment = parent.end.0 - parent.end.0 % self.segment_size;
            let first = end.0.max(segment);
            let last = valid.position.lsn.min(parent.end).0;
            if first < last {
                let mut bytes = vec![0; (last - first) as usize];
                File::open(&source)
                    .and_then(|file| file.read_exact_at(&mut bytes, first - segment))
                    .context("read", &source)?;
                let file = OpenOptions::new().write(true).open(&target).context("open", &target)?;
                file.write_all_at(&bytes, first - segment)
                    .and_then(|()| file.sync_data())
                    .context("write", &target)?;
                has_written = true;
            }
        }
        Ok(has_written)
    }
}
