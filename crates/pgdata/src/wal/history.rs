//! Timeline history files, including comment-only files that make PostgreSQL skip timeline numbers.
//!
//! A promotion must take exactly the timeline number that its grant reserved, but PostgreSQL takes
//! the number after the highest consecutive history file. Before a promotion, comment-only files
//! therefore occupy the numbers between the current timeline and the reserved one. A server does
//! not *start* if the newest history file has only comments, so they are removed before each start.
//! After a crash, the next start removes the remaining ones and the next promotion writes them
//! again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use howdah_core::{HistoryEntry, Lsn, Timeline};

use crate::files::{self, FileError, IoContext as _};

/// Start of Howdah's comment-only files. It is never read back.
const COMMENT: &str = "# timeline number skipped by Howdah";
/// How many numbers a grant may skip. Each failed promotion uses one, so this lasts for weeks of
/// failures. More indicates a corrupt log or data directory.
const MAX_SKIPPED: u32 = 1_000_000;

#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{} does not exist; without it the ancestors of timeline {timeline} are unknown",
        path.display())]
    Missing { timeline: Timeline, path: PathBuf },
    /// A line is not `timeline<TAB>LSN<TAB>reason`, or its timeline is not higher than the previous
    /// one.
    #[error("invalid line {line} in {name}: {text:?}")]
    Syntax {
        /// File name.
        name: String,
        line: usize,
        text: String,
    },
    #[error("cannot promote from timeline {from} to the reserved timeline {reserved}: {why}")]
    Reserve { from: Timeline, reserved: Timeline, why: &'static str },
}

pub fn file_name(timeline: Timeline) -> String {
    format!("{:08X}.history", timeline.0)
}

fn path_of(data_dir: &Path, timeline: Timeline) -> PathBuf {
    data_dir.join("pg_wal").join(file_name(timeline))
}

/// The timeline in the name of a history file.
pub fn timeline_of(name: &str) -> Option<Timeline> {
    let digits = name.strip_suffix(".history")?;
    let hex = digits.len() == 8 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    hex.then(|| u32::from_str_radix(digits, 16).ok().map(Timeline))?
}

/// Parses a history file, oldest ancestor first. `name` is for error messages.
///
/// If a server is promoted before it reaches the fork point of its target timeline, it still
/// records that timeline as its parent, with an end before its start. PostgreSQL ignores such an
/// entry, because for each position it uses the newest timeline that has started there. The result
/// is the actual history: it omits timelines that were never reached, and the timeline before them
/// ends where the server was promoted.
pub fn parse(name: &str, text: &str) -> Result<Vec<HistoryEntry>, HistoryError> {
    let mut entries: Vec<HistoryEntry> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        // After a power failure, a comment-only file can be filled with NUL bytes.
        let content = line.trim_matches('\0').trim();
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        let mut fields = content.split_whitespace();
        let timeline = fields.next().and_then(|w| w.parse().ok()).map(Timeline);
        let end = fields.next().and_then(|w| w.parse::<Lsn>().ok());
        let entry = timeline.zip(end).map(|(timeline, end)| HistoryEntry { timeline, end });
        let entry = entry
            .filter(|e| e.timeline.0 > 0 && entries.last().is_none_or(|l| l.timeline < e.timeline));
        match entry {
            Some(entry) => append(&mut entries, entry),
            None => {
                let name = name.to_owned();
                let text = line.to_owned();
                return Err(HistoryError::Syntax { name, line: index + 1, text });
            }
        }
    }
    Ok(entries)
}

/// Appends an entry. If `next` ends before the last entry does, the timeline of `next` was never
/// reached: its end becomes the end of the timeline that was current at that position.
fn append(entries: &mut Vec<HistoryEntry>, next: HistoryEntry) {
    if entries.last().is_none_or(|last| last.end <= next.end) {
        entries.push(next);
        return;
    }
    // Timelines that start after that position were never reached.
    while entries.len() > 1 && entries[entries.len() - 2].end > next.end {
        entries.pop();
    }
    if let Some(last) = entries.last_mut() {
        last.end = next.end;
    }
}

/// Text of a history file with these entries.
pub fn render(entries: &[HistoryEntry], reason: &str) -> String {
    let reason = reason.replace(['\n', '\r'], " ");
    entries.iter().map(|e| format!("{}\t{}\t{reason}\n", e.timeline, e.end)).collect()
}

/// The same history without the timelines that were never reached; see [`parse`]. pg_rewind does not ignore them, and
/// would find a later fork point.
pub fn without_unreached(name: &str, text: &str) -> Result<String, HistoryError> {
    let entries = parse(name, text)?;
    let (comments, others): (Vec<&str>, Vec<&str>) =
        text.lines().filter(|line| !line.trim().is_empty()).partition(|line| line.starts_with('#'));
    if others.len() == entries.len() {
        return Ok(text.to_owned());
    }
    Ok(comments.iter().fold(render(&entries, "restore"), |text, line| text + line + "\n"))
}

/// Ancestors of a timeline, oldest first, from its history file in pg_wal. Timeline 1 has none and
/// needs no file; a comment-only file contains none.
pub fn read_history(
    data_dir: &Path,
    timeline: Timeline,
) -> Result<Vec<HistoryEntry>, HistoryError> {
    let path = path_of(data_dir, timeline);
    match files::read_if_there(&path)? {
        Some(bytes) => parse(&file_name(timeline), &String::from_utf8_lossy(&bytes)),
        None if timeline <= Timeline(1) => Ok(Vec::new()),
        None => Err(HistoryError::Missing { timeline, path }),
    }
}

/// The timelines that have a history file in pg_wal.
fn list(data_dir: &Path) -> Result<BTreeSet<Timeline>, HistoryError> {
    let dir = data_dir.join("pg_wal");
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir(&dir).context("list", &dir)? {
        let name = entry.context("list", &dir)?.file_name();
        found.extend(name.to_str().and_then(timeline_of));
    }
    Ok(found)
}

/// The newest timeline whose history file has entries, or 1. Older files are not read: each repeats
/// the entries of its ancestors, so their total size grows with the square of their number.
pub fn highest_with_entries(data_dir: &Path) -> Result<Timeline, HistoryError> {
    for timeline in list(data_dir)?.into_iter().rev() {
        if !read_history(data_dir, timeline)?.is_empty() {
            return Ok(timeline);
        }
    }
    Ok(Timeline(1))
}

/// Writes comment-only files for the numbers between the current timeline `from` and `reserved`, so
/// that a promotion takes exactly `reserved`. Existing files are not changed. Fails if `reserved`
/// is already taken or is not higher than `from`.
pub fn put_comment_history(
    data_dir: &Path,
    from: Timeline,
    reserved: Timeline,
) -> Result<(), HistoryError> {
    let refuse = |why| HistoryError::Reserve { from, reserved, why };
    if reserved <= from {
        return Err(refuse("it is not higher than the current timeline"));
    }
    if reserved.0 - from.0 > MAX_SKIPPED {
        return Err(refuse("it is more than a million higher than the current timeline"));
    }
    if files::exists(&path_of(data_dir, reserved))? {
        return Err(refuse("its history file already exists in pg_wal"));
    }
    let skipped = (from.0 + 1)..reserved.0;
    for number in skipped.clone() {
        let path = path_of(data_dir, Timeline(number));
        if !files::exists(&path)? {
            let text = format!("{COMMENT} for the promotion to timeline {reserved}\n");
            files::overwrite(&path, text.as_bytes(), 0o600)?;
        }
    }
    // Only the names must be durable. A file whose comment is lost still has no entries.
    if !skipped.is_empty() {
        files::sync_dir(&data_dir.join("pg_wal"))?;
    }
    Ok(())
}

/// Removes comment-only files of timelines above `highest_with_entries` and returns their numbers.
pub fn remove_comment_history_above(
    data_dir: &Path,
    highest_with_entries: Timeline,
) -> Result<Vec<Timeline>, HistoryError> {
    let mut removed = Vec::new();
    for timeline in list(data_dir)? {
        if timeline > highest_with_entries && read_history(data_dir, timeline)?.is_empty() {
            let path = path_of(data_dir, timeline);
            std::fs::remove_file(&path).context("remove", &path)?;
            removed.push(timeline);
        }
    }
    if !removed.is_empty() {
        files::sync_dir(&data_dir.join("pg_wal"))?;
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(timeline: u32, end: u64) -> HistoryEntry {
        HistoryEntry { timeline: Timeline(timeline), end: Lsn(end) }
    }

    #[test]
    fn a_timeline_that_a_restore_has_not_reached_is_left_out() {
        let reached = "1\t0/10000000\tno recovery target specified\n\n# mark\n";
        assert_eq!(without_unreached("f", reached).unwrap(), reached);
        let text = format!("{reached}18\t0/9000000\tbefore 2030-05-01\n");
        assert_eq!(without_unreached("f", &text).unwrap(), "1\t0/9000000\trestore\n# mark\n");
    }

    #[test]
    fn parses_files_that_postgresql_writes() {
        let text = "1\t0/3000148\tno recovery target specified\n\n# comment\n \
            4\t1/A0\tat restore point \"x\"\n";
        let entries = parse("f", text).unwrap();
        assert_eq!(entries, [entry(1, 0x0300_0148), entry(4, 0x1_0000_00A0)]);
        assert_eq!(parse("f", &render(&entries, "a\nb")).unwrap(), entries);
        assert_eq!(parse("f", "# only\n").unwrap(), []);
        assert_eq!(parse("f", "\0\0\0").unwrap(), []);
    }

    #[test]
    fn invalid_lines_are_reported_with_their_number() {
        for (text, line) in [
            ("x\t0/1\n", 1),
            ("1\n", 1),
            ("1\t0/1\n1\t0/2\n", 2),
            ("3\t0/1\n2\t0/9\n", 2),
            ("0\t0/9\n", 1),
        ] {
            match parse("f", text) {
                Err(HistoryError::Syntax { line: found, .. }) => assert_eq!(found, line),
                other => panic!("{text:?}: {other:?}"),
            }
        }
        assert_eq!(timeline_of("0000000A.history"), Some(Timeline(10)));
        for name in ["A.history", "0000000A", "0000000G.history", "+000000A.history"] {
            assert_eq!(timeline_of(name), None, "{name}");
        }
    }

    #[test]
    fn timelines_that_were_never_reached_are_left_out() {
        // The target changed from timeline 22 to 23, which forked at 900; the promotion was at 700.
        let text = "21\t0/500\tx\n22\t0/900\tx\n23\t0/700\tx\n";
        let expected = [entry(21, 0x500), entry(22, 0x700)];
        assert_eq!(parse("f", text).unwrap(), expected);
        // Timelines 23 and 24 were not reached, so timeline 25 follows timeline 22.
        let text = "21\t0/500\tx\n22\t0/900\tx\n23\t0/950\tx\n24\t0/700\tx\n25\t0/800\tx\n";
        let expected = [entry(21, 0x500), entry(22, 0x700), entry(25, 0x800)];
        assert_eq!(parse("f", text).unwrap(), expected);
        let text = "2\t0/900\tx\n3\t0/100\tx\n";
        assert_eq!(parse("f", text).unwrap(), [entry(2, 0x100)]);
    }

    #[test]
    fn comment_only_files_are_written_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("pg_wal");
        std::fs::create_dir(&wal).unwrap();
        std::fs::write(wal.join("00000002.history"), "1\t0/3000148\tx\n").unwrap();
        put_comment_history(dir.path(), Timeline(1), Timeline(6)).unwrap();
        put_comment_history(dir.path(), Timeline(1), Timeline(6)).unwrap();
        let numbers: Vec<u32> = list(dir.path()).unwrap().iter().map(|t| t.0).collect();
        assert_eq!(numbers, [2, 3, 4, 5]);
        assert_eq!(highest_with_entries(dir.path()).unwrap(), Timeline(2));
        assert!(put_comment_history(dir.path(), Timeline(2), Timeline(2)).is_err());
        assert!(put_comment_history(dir.path(), Timeline(1), Timeline(5)).is_err());
        assert!(put_comment_history(dir.path(), Timeline(1), Timeline(9_999_999)).is_err());
        let removed = remove_comment_history_above(dir.path(), Timeline(3)).unwrap();
        assert_eq!(removed, [Timeline(4), Timeline(5)]);
        let missing = read_history(dir.path(), Timeline(7));
        assert!(matches!(missing, Err(HistoryError::Missing { .. })));
        assert_eq!(read_history(dir.path(), Timeline(1)).unwrap(), []);
    }

    #[test]
    fn promotion_is_possible_after_thousands_of_failed_ones() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("pg_wal")).unwrap();
        put_comment_history(dir.path(), Timeline(1), Timeline(5002)).unwrap();
        assert_eq!(highest_with_entries(dir.path()).unwrap(), Timeline(1));
        assert_eq!(remove_comment_history_above(dir.path(), Timeline(1)).unwrap().len(), 5000);
    }
}
