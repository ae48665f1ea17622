//! The secrets that a container generates at its first start, if the user has chosen none.

use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// If a volume is mounted here, the containers that share it find their secrets in it.
const SHARED: &str = "/howdah-secrets";

pub(crate) fn shared_dir() -> Option<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    mounts.lines().any(|line| line.split(' ').nth(4) == Some(SHARED)).then(|| SHARED.into())
}

/// Writes a random secret to each of these files, unless another container does so first.
///
/// # Errors
/// The file that cannot be written, and the reason.
pub fn create_secrets(files: &[PathBuf]) -> Result<(), (PathBuf, std::io::Error)> {
    files.iter().try_for_each(|file| create(file).map_err(|why| (file.clone(), why)))
}

fn create(file: &Path) -> std::io::Result<()> {
    let dir = file.parent().unwrap_or(file);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut new = tempfile::NamedTempFile::new_in(dir)?;
    writeln!(new, "{}", howdah_pki::token::random_secret().map_err(std::io::Error::other)?)?;
    new.as_file().sync_all()?;
    match new.persist_noclobber(file) {
        Err(why) if why.error.kind() != ErrorKind::AlreadyExists => Err(why.error),
        _ => std::fs::File::open(dir)?.sync_all(),
    }
}
