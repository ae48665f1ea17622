//! A directory that stands in for data which this machine does not have. pgBackRest fetches WAL only for a data directory whose
//! control file has the system identifier of the archive.

use std::path::Path;

use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::install::Install;

use crate::error::RequestError;

const CONTROL: &str = "global/pg_control";
/// The contents of the control file fit into one sector.
const MAX_CONTROL_BYTES: usize = 512;

/// Creates `dir` with nothing but a control file. Its layout depends on the version, so `initdb` writes it.
pub async fn create(
    install: &Install,
    dir: &Path,
    system_identifier: u64,
) -> Result<(), RequestError> {
    let initdb = install.tool("initdb").path_arg("--pgdata", dir).arg("--username=postgres");
    initdb.arg("--no-sync").arg("--auth=reject").arg("--wal-segsize=1").run(|_| ()).await?;
    let file = dir.join(CONTROL);
    let control = with_identifier(std::fs::read(&file).context("read", &file)?, system_identifier);
    let unknown = || RequestError::Failed(format!("{} has an unknown format", file.display()));
    let control = control.ok_or_else(unknown)?;
    files::remove_tree(dir)?;
    std::fs::create_dir_all(dir.join("global")).context("create", dir)?;
    Ok(files::overwrite(&file, &control, 0o600)?)
}

/// The identifier is the first field, and the checksum the last one.
fn with_identifier(mut control: Vec<u8>, system_identifier: u64) -> Option<Vec<u8>> {
    let checksum =
        |control: &[u8], end: usize| Some(crc32c::crc32c(control.get(..end)?).to_ne_bytes());
    let end = (8..MAX_CONTROL_BYTES).step_by(4).find(|end| {
        checksum(&control, *end).is_some_and(|sum| control[*end..].starts_with(&sum))
    })?;
    control[..8].copy_from_slice(&system_identifier.to_ne_bytes());
    let sum = checksum(&control, end)?;
    control[end..end + 4].copy_from_slice(&sum);
    Some(control)
}
