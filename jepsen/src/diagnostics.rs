//! Saves what is needed to analyse an anomaly, because a member's volumes are removed at the end of
//! a run.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use howdah_tests::{Cluster, Member};

/// Subdirectory of the run's directory.
const DIR: &str = "members";
/// Files with these extensions are copied; all others, such as WAL and tables, are only listed.
const COPIED_EXTENSIONS: [&str; 4] = ["log", "history", "conf", "yml"];

/// Saves logs and configuration of each member, and a list of all its files with their sizes and
/// times.
///
/// # Errors
/// If a file cannot be written to `dir`.
pub fn save(cluster: &Cluster, dir: &Path) -> Result<()> {
    for member in &cluster.members {
        let to = dir.join(DIR).join(&member.name);
        fs::create_dir_all(&to).with_context(|| format!("create {}", to.display()))?;
        let listing = save_member(member, &to)?;
        fs::write(to.join("files.txt"), listing)?;
    }
    println!("Logs and configuration of the members: {}", dir.join(DIR).display());
    Ok(())
}

fn save_member(member: &Member, to: &Path) -> Result<String> {
    let mut listing = String::new();
    let mut roots = vec![member.dir.as_path(), member.raft.as_path()];
    // The parent of the data directory also contains the identity file and unfinished copies.
    roots.extend(member.data.parent());
    roots.sort();
    roots.dedup();
    for (number, root) in roots.iter().enumerate() {
        // This directory is inside another one of the list.
        if roots.iter().take(number).any(|other| root.starts_with(other)) {
            continue;
        }
        save_files(root, root, to, &mut listing)?;
    }
    Ok(listing)
}

/// Adds the files below `at` to `listing`, and copies some of them to `to`. A file that cannot be
/// read is no error: the servers are still running, and a fault may have broken the volume.
fn save_files(root: &Path, at: &Path, to: &Path, listing: &mut String) -> Result<()> {
    let Ok(entries) = fs::read_dir(at) else { return Ok(()) };
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    for path in paths {
        let Ok(meta) = path.symlink_metadata() else { continue };
        writeln!(
            listing,
            "{:06o} {:>12} {}.{:03} {}",
            meta.mode(),
            meta.len(),
            meta.mtime(),
            meta.mtime_nsec() / 1_000_000,
            path.display()
        )?;
        if meta.is_dir() {
            save_files(root, &path, to, listing)?;
        } else if meta.is_file() && is_copied(&path) {
            let under = path.strip_prefix(root).unwrap_or(&path);
            let name = under.display().to_string().replace('/', "_");
            if let Err(why) = fs::copy(&path, to.join(&name)) {
                writeln!(listing, "  not copied: {why}")?;
            }
        }
    }
    Ok(())
}

fn is_copied(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    COPIED_EXTENSIONS.contains(&extension)
}
