//! Copies new lines of PostgreSQL's log to Howdah's, where `docker logs` shows them.
//!
//! The server continues to write files, from which Howdah diagnoses failures. A pipe would also block it while the agent
//! is not reading.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use howdah_config::Config;
use howdah_core::text::plain;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::data::layout::entries;
use howdah_pgdata::server::server_log::log_files;
use parking_lot::Mutex;

const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// With [`CHUNK_BYTES`], this keeps a flood of messages from displacing those of the agent.
const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// How much is read from a file at a time. Longer lines are split.
const CHUNK_BYTES: u64 = 16 << 10;

/// How far the log was read. No file stays open, because that would keep its volume busy.
struct LogTail {
    data_dir: PathBuf,
    /// See [`data_version`].
    version: Option<(u64, i64)>,
    offsets: BTreeMap<PathBuf, u64>,
    /// The files that may have unread lines, the oldest first.
    followed: Vec<PathBuf>,
}

/// Changes with a copy or a rewind, which brings the log files of another member.
fn data_version(data_dir: &Path) -> Option<(u64, i64)> {
    let meta = fs::metadata(data_dir.join("PG_VERSION")).ok()?;
    (!Marker::Rewinding.path(data_dir).exists()).then(|| (meta.ino(), meta.mtime()))
}

impl LogTail {
    fn at_end(data_dir: &Path) -> Self {
        let files = [entries(&data_dir.join("log")).unwrap_or_default(), log_files(data_dir)];
        let with_size = |path: PathBuf| fs::metadata(&path).ok().map(|meta| (path, meta.len()));
        let offsets = files.into_iter().flatten().filter_map(with_size).collect();
        Self {
            data_dir: data_dir.to_owned(),
            version: data_version(data_dir),
            offsets,
            followed: Vec::new(),
        }
    }

    fn skip_copied(&mut self) {
        if self.version.is_none() || self.version != data_version(&self.data_dir) {
            *self = Self::at_end(&self.data_dir);
        }
    }

    /// The next complete lines.
    fn read(&mut self) -> String {
        self.skip_copied();
        let current = log_files(&self.data_dir);
        let new: Vec<PathBuf> =
            current.iter().filter(|path| !self.followed.contains(path)).cloned().collect();
        self.followed.extend(new);
        let mut text = String::new();
        self.followed.retain(|path| {
            let lines =
                read_lines(path, self.offsets.entry(path.clone()).or_default()).unwrap_or_default();
            text += &String::from_utf8_lossy(&lines);
            !lines.is_empty() || current.contains(path)
        });
        text
    }
}

fn read_lines(path: &Path, offset: &mut u64) -> std::io::Result<Vec<u8>> {
    let size = fs::metadata(path)?.len();
    // A rotation can truncate the file.
    if size < *offset {
        *offset = 0;
    }
    let mut bytes = vec![0; (size - *offset).min(CHUNK_BYTES) as usize];
    if !bytes.is_empty() {
        File::open(path)?.read_exact_at(&mut bytes, *offset)?;
    }
    match bytes.iter().rposition(|byte| *byte == b'\n') {
        Some(last) => bytes.truncate(last + 1),
        None if (bytes.len() as u64) < CHUNK_BYTES => bytes.clear(),
        None => {}
    }
    *offset += bytes.len() as u64;
    Ok(bytes)
}

/// `None` if the log is not copied.
pub struct LogCopy(Option<Mutex<LogTail>>);

impl LogCopy {
    pub(super) fn new(config: &Config) -> Self {
        Self(
            config
                .log
                .with_postgresql
                .then(|| Mutex::new(LogTail::at_end(&config.postgresql.data_dir))),
        )
    }

    /// Runs until the agent ends.
    pub async fn copy_log(self: Arc<Self>) {
        loop {
            let copy = self.clone();
            let has_copied = howdah_os::spawn_blocking(move || copy.copy_next_lines()).await;
            tokio::time::sleep(if has_copied.unwrap_or(false) { BUSY_PAUSE } else { IDLE_PAUSE })
                .await;
        }
    }

    /// Copies the last lines before the agent ends, unless their volume hangs.
    pub async fn copy_log_lines(self: &Arc<Self>) {
        let copy = self.clone();
        let copying = howdah_os::spawn_blocking(move || copy.copy_next_lines());
        let _ = tokio::time::timeout(IDLE_PAUSE, copying).await;
    }

    fn copy_next_lines(&self) -> bool {
        let text = self.0.as_ref().map(|tail| tail.lock().read()).unwrap_or_default();
        for line in text.lines() {
            tracing::info!(target: "postgresql", "{}", plain(&line.replace('\t', "    ")));
        }
        !text.is_empty()
    }

    /// Called before a start, so that its messages are not mistaken for a part of a copy.
    pub(super) fn skip_copied_log(&self) {
        if let Some(mut tail) = self.0.as_ref().and_then(|tail| tail.try_lock()) {
            tail.skip_copied();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_new_line_of_this_server_is_read_once() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        fs::create_dir_all(data.join("log")).unwrap();
        let write = |name: &str, text: &str| fs::write(data.join(name), text).unwrap();
        write("PG_VERSION", "17");
        write("log/mon", "old\n");
        write("log/tue", "last week\n");
        let mut tail = LogTail::at_end(&data);
        write("current_logfiles", "stderr log/mon\n");
        write("log/mon", "old\none\ntw");
        assert_eq!(tail.read(), "one\n");
        write("log/mon", "old\none\ntwo\n");
        write("log/tue", "three\n");
        write("current_logfiles", "stderr log/tue\n");
        assert_eq!(tail.read(), "two\nthree\n");
        Marker::Rewinding.set(&data).unwrap();
        write("log/tue", "the log of the leader\n");
        assert_eq!(tail.read(), "");
    }
}
