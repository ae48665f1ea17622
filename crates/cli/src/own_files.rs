//! Where a command finds the configuration of this machine, and where it keeps temporary files.

use std::path::{Path, PathBuf};

use howdah_config::{Config, DEFAULT_PATH};
use howdah_pki::files::{CA_CERT, CA_KEY};

use crate::args::Global;

/// The path of this machine's configuration: `--config`, or the default.
pub(super) fn config_file(global: &Global) -> PathBuf {
    global.config.clone().unwrap_or_else(|| Path::new(DEFAULT_PATH).to_owned())
}

/// A private directory. `/dev/shm` is writable even in a read-only container, and is emptied when that stops.
pub(super) fn scratch_dir() -> std::io::Result<tempfile::TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("howdah-").permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    builder.tempdir_in("/dev/shm").or_else(|_| builder.tempdir())
}

/// The directory with the CA's certificate and key, if this machine is a member that has both.
pub(super) fn local_ca_dir(global: &Global) -> Option<PathBuf> {
    let (config, _) = Config::load(&config_file(global)).ok()?;
    let dir = config.ca_key?.parent()?.to_owned();
    [CA_CERT, CA_KEY].iter().all(|name| dir.join(name).is_file()).then_some(dir)
}
