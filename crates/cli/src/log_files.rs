//! Writes a copy of the agent's log to `log.dir`, and begins a new file when one is full.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::PathBuf;

use howdah_config::LogFiles;

pub(crate) struct WithFiles<W> {
    target: W,
    config: Option<LogFiles>,
    /// The open file, and its size.
    file: Option<(File, u64)>,
    has_failed: bool,
}

impl<W: Write> WithFiles<W> {
    pub(crate) fn new(target: W, config: Option<LogFiles>) -> Self {
        Self { target, config, file: None, has_failed: false }
    }

    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        let Some(config) = &self.config else { return Ok(()) };
        let (mut file, mut size) = self.file.take().map_or_else(|| open(config), Ok)?;
        if size > 0 && size + line.len() as u64 > config.max_bytes {
            for number in (0..config.kept).rev().filter(|number| path(config, *number).exists()) {
                fs::rename(path(config, number), path(config, number + 1))?;
            }
            (file, size) = open(config)?;
        }
        file.write_all(line)?;
        self.file = Some((file, size + line.len() as u64));
        Ok(())
    }
}

fn path(config: &LogFiles, number: u32) -> PathBuf {
    config.dir.join(if number == 0 {
        "howdah.log".to_owned()
    } else {
        format!("howdah.log.{number}")
    })
}

fn open(config: &LogFiles) -> io::Result<(File, u64)> {
    fs::create_dir_all(&config.dir)?;
    let file = File::options().append(true).create(true).mode(config.mode).open(path(config, 0))?;
    // The umask has removed bits.
    file.set_permissions(fs::Permissions::from_mode(config.mode))?;
    let size = file.metadata()?.len();
    Ok((file, size))
}

impl<W: Write> Write for WithFiles<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let failure = self.append(line).err();
        let has_failed_before = std::mem::replace(&mut self.has_failed, failure.is_some());
        if let Some(why) = failure.filter(|_| !has_failed_before) {
            writeln!(self.target, "howdah: warning: cannot write to log.dir: {why}")?;
        }
        self.target.write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.target.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(dir: PathBuf, lines: &[&str]) -> String {
        let mut log =
            WithFiles::new(Vec::new(), Some(LogFiles { dir, kept: 2, max_bytes: 4, mode: 0o640 }));
        lines.iter().for_each(|line| log.write_all(line.as_bytes()).unwrap());
        String::from_utf8(log.target).unwrap()
    }

    #[test]
    fn only_the_latest_files_are_kept_and_a_failure_loses_no_line() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(written(dir.path().into(), &["aaa", "bbb", "cc", "d", "eee"]), "aaabbbccdeee");
        let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(["howdah.log", "howdah.log.1", "howdah.log.2"].map(read), ["eee", "ccd", "bbb"]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
        let text = written(dir.path().join("howdah.log"), &["a", "b"]);
        assert!(text.ends_with("\nab") && text.matches("cannot write").count() == 1, "{text}");
    }
}
