//! `archive_command` and `restore_command`.
//!
//! They are shell scripts, because PostgreSQL's user may not be permitted to enter the directory of Howdah's program.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use howdah_core::Position;
use howdah_core::cluster::backup::Archive;
use howdah_core::cluster::backup::stores::StoreName;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_pgdata::files;

use crate::pgbackrest::config_file;
use crate::{Result, create_dir, file_name, work_dir};

const PROGRESS: &str = "archived";
const STORES: &str = "stores";

pub fn install(data_dir: &Path) -> Result<()> {
    let dir = work_dir(data_dir);
    create_dir(&dir)?;
    files::write_if_changed(&dir.join("wait.sh"), include_bytes!("scripts/wait.sh"), 0o600)?;
    files::write_if_changed(&dir.join("stores.sh"), include_bytes!("scripts/stores.sh"), 0o600)?;
    files::write_if_changed(&dir.join("fetch.sh"), include_bytes!("scripts/fetch.sh"), 0o600)?;
    Ok(())
}

/// Quotes a word for the shell, and protects it from PostgreSQL's placeholders.
fn quoted(word: &str) -> String {
    howdah_core::text::shell_word(word).replace('%', "%%")
}

fn path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

pub fn archive_command(data_dir: &Path) -> String {
    let dir = work_dir(data_dir);
    // pgBackRest waits for the WAL of a backup only if the command contains its name.
    format!(
        "exec sh {} {} %f # for pgbackrest",
        path(&dir.join("wait.sh")),
        path(&dir.join(PROGRESS))
    )
}

/// Lets PostgreSQL remove the segments before `next`; none if it is `None`.
pub fn release_before(data_dir: &Path, next: Option<(Position, u64)>) -> Result<()> {
    let file = work_dir(data_dir).join(PROGRESS);
    let Some((next, segment_size)) = next else {
        return Ok(files::remove_if_there(&file).map(drop)?);
    };
    let name = file_name(next, segment_size);
    files::write_if_changed(&file, format!("{} {}\n", &name[..8], &name[8..]).as_bytes(), 0o600)?;
    Ok(())
}

/// The file that describes the cluster's history for the standby's `restore_command`.
pub fn current_history(data_dir: &Path) -> PathBuf {
    work_dir(data_dir).join("history")
}

pub fn write_history(file: &Path, path: &WalPath) -> Result<()> {
    let mut text = String::new();
    for entry in &path.ancestors {
        let name =
            file_name(Position { timeline: entry.timeline, lsn: entry.end }, path.segment_size);
        let _ = writeln!(text, "{} {}", &name[..8], &name[8..]);
    }
    let _ = writeln!(text, "{:08X} {:X}", path.timeline.0, i64::MAX);
    files::write_if_changed(file, text.as_bytes(), 0o600)?;
    Ok(())
}

/// Sets the order in which [`fetch_from_stores`] asks the stores.
pub fn write_stores(data_dir: &Path, stores: &[(StoreName, Archive)]) -> Result<()> {
    let mut text = String::new();
    for (nth, (store, archive)) in stores.iter().enumerate() {
        let end = match nth {
            0 => format!("{:X}", i64::MAX),
            _ => file_name(archive.next, archive.segment_size).split_off(8),
        };
        let _ = writeln!(text, "{end} {}", config_file(data_dir, *store).display());
    }
    files::write_if_changed(&work_dir(data_dir).join(STORES), text.as_bytes(), 0o600)?;
    Ok(())
}

/// Like [`own_fetch_command`](crate::pgbackrest::own_fetch_command), for two stores.
pub fn fetch_from_stores(program: &Path, data_dir: &Path) -> Vec<String> {
    let dir = work_dir(data_dir);
    [Path::new("sh"), &dir.join("stores.sh"), &dir.join(STORES), program]
        .map(|word| word.to_string_lossy().into_owned())
        .into()
}

/// The command of a standby. `history` is written by [`write_history`], and `fetch` is an
/// [`own_fetch_command`](crate::pgbackrest::own_fetch_command).
pub fn restore_command(data_dir: &Path, history: &Path, fetch: &[String]) -> String {
    let script = work_dir(data_dir).join("fetch.sh");
    let fetch: Vec<String> = fetch.iter().map(|word| quoted(word)).collect();
    format!("sh {} {} %f %p {}", path(&script), path(history), fetch.join(" "))
}

/// The command of a standby cluster that follows another cluster's archive, including its later timelines. An exit code above
/// 125 would end the server.
pub fn follow_command(fetch: &[String]) -> String {
    let fetch: Vec<String> = fetch.iter().map(|word| quoted(word)).collect();
    format!(r#"{} "$PWD" %f "$PWD"/%p || exit 1"#, fetch.join(" "))
}

#[cfg(test)]
mod tests {
    use howdah_core::{HistoryEntry, Lsn, Timeline};

    use super::*;

    const SIZE: u64 = 16 << 20;

    /// Runs a command as PostgreSQL does, and returns its exit code.
    fn run(data_dir: &Path, command: &str, file: &str) -> Option<i32> {
        let parts =
            command.split("%%").map(|part| part.replace("%f", file).replace("%p", "pg_wal/x"));
        let command = parts.collect::<Vec<_>>().join("%");
        std::process::Command::new("sh")
            .args(["-c", &command])
            .current_dir(data_dir)
            .output()
            .unwrap()
            .status
            .code()
    }

    fn data_dir(root: &Path) -> PathBuf {
        let dir = root.join("it's 100%f");
        create_dir(&dir).unwrap();
        install(&dir).unwrap();
        dir
    }

    #[test]
    fn only_archived_segments_are_released_and_a_shutdown_does_not_wait() {
        let root = tempfile::tempdir().unwrap();
        let dir = data_dir(root.path());
        std::fs::write(dir.join("postmaster.pid"), "1\nstopping\n").unwrap();
        assert_eq!(run(&dir, &archive_command(&dir), "000000010000000000000001"), Some(127));
        release_before(
            &dir,
            Some((Position { timeline: Timeline(10), lsn: Lsn(0x1_0A00_0000) }, SIZE)),
        )
        .unwrap();
        for (file, code) in [
            ("0000000A0000000100000009", 0),
            ("0000000200000000000000FF.partial", 0),
            ("0000000B.history", 0),
            ("0000000A000000010000000A", 127),
            // A new leader has forked before the end of the archive.
            ("0000000B0000000100000009", 127),
        ] {
            assert_eq!(run(&dir, &archive_command(&dir), file), Some(code), "{file}");
        }
    }

    #[test]
    fn the_other_store_is_asked_only_for_segments_that_it_has() {
        let root = tempfile::tempdir().unwrap();
        let (dir, program) = (data_dir(root.path()), root.path().join("program"));
        files::overwrite(&program, b"#!/bin/sh\n[ \"$2\" = --stanza=behind ]\n", 0o700).unwrap();
        for name in ["ahead", "behind"] {
            std::fs::write(dir.join(name), format!("# {name}\n")).unwrap();
        }
        let list = format!("FFFF {0}/ahead\n5 {0}/behind\n", dir.display());
        std::fs::write(work_dir(&dir).join(STORES), list).unwrap();
        let command = follow_command(&fetch_from_stores(&program, &dir));
        for (file, code) in [
            ("000000010000000000000004", 0),
            ("000000010000000000000005", 1),
            ("00000002.history", 1),
        ] {
            assert_eq!(run(&dir, &command, file), Some(code), "{file}");
        }
    }

    #[test]
    fn wal_past_a_fork_point_is_never_fetched_and_a_failing_store_does_not_end_a_standby() {
        let root = tempfile::tempdir().unwrap();
        let (dir, history) = (data_dir(root.path()), root.path().join("history"));
        let ancestors = vec![HistoryEntry { timeline: Timeline(1), end: Lsn(5 * SIZE + 40) }];
        write_history(&history, &WalPath { ancestors, timeline: Timeline(3), segment_size: SIZE })
            .unwrap();
        for (file, store_exits, code) in [
            ("000000010000000000000004", 0, 0),
            ("000000010000000000000005", 0, 1),
            ("000000020000000000000005", 0, 1),
            ("000000030000000000000005", 0, 0),
            ("00000003.history", 0, 0),
            ("00000004.history", 0, 1),
            ("000000030000000000000006", 1, 1),
            ("000000030000000000000006", 255, 1),
        ] {
            let fetch = ["sh".to_owned(), "-c".to_owned(), format!("exit {store_exits}")];
            assert_eq!(
                run(&dir, &restore_command(&dir, &history, &fetch), file),
                Some(code),
                "{file}"
            );
        }
    }
}
