//! Writes the configuration files of a data directory, before each start and when they must change.
//!
//! Each file is replaced atomically; after a crash, the next call writes the remaining ones. The
//! HBA file is written first: if it blocks clients, the other changes never take effect without it.
//! The caller reloads the server through the guard.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

use crate::conf::file::ConfFile;
use crate::conf::hba::{self, HbaMode};
use crate::conf::settings::{self, Dynamic, PgSettings, SettingsError};
use crate::files::{self, FileError, IoContext as _};

#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Prepared {
    /// Parameters of the user that have no effect, and those that were removed from
    /// `postgresql.auto.conf`, one sentence each.
    pub warnings: Vec<String>,
    /// Whether a file changed. A running server then needs a reload.
    pub changed: bool,
}

/// Writes the HBA file, the ident file, the main file, `howdah.conf` and its include line, and creates
/// the socket directory. Removes from `postgresql.auto.conf` the parameters that Howdah sets.
pub fn prepare(
    settings: &PgSettings,
    now: &Dynamic,
    mode: HbaMode,
) -> Result<Prepared, PrepareError> {
    // Everything is rendered before the first write, so that an invalid value changes no file.
    let hba = hba::render_hba(mode, settings)?;
    let ident = hba::render_ident(mode, settings)?;
    let conf = settings::render_conf(settings, now)?;
    let data = &settings.data_dir;
    create_socket_dir(&settings.socket_dir)?;
    let mut changed = files::regenerate_all(&[
        (&data.join(hba::HBA_FILE), &hba),
        (&data.join(hba::IDENT_FILE), &ident),
        (&data.join("howdah.conf"), &conf.text),
        (&settings.main_file(), &conf.main),
    ])?;
    let configured: Vec<&str> = settings.parameters.keys().map(String::as_str).collect();
    changed |= ConfFile::edit(&data.join("postgresql.conf"), |file| {
        drop_patronis_values(file, &configured)
    })?;
    let overrides = remove_overrides(data, &conf.forced)?;
    let warnings = [conf.warnings, overrides.warnings].concat();
    Ok(Prepared { warnings, changed: changed || overrides.changed })
}

/// Lets `howdah.conf` decide these parameters: its include line becomes the last line of
/// `postgresql.conf`, and they are removed from `postgresql.auto.conf`.
pub fn remove_overrides(data: &Path, parameters: &[&str]) -> Result<Prepared, PrepareError> {
    let mut changed = ConfFile::edit(&data.join("postgresql.conf"), ConfFile::include_howdah_last)?;
    let mut warnings = Vec::new();
    let mut removed = Vec::new();
    if ConfFile::edit(&data.join("postgresql.auto.conf"), |file| removed = file.remove(parameters))?
    {
        changed = true;
        warnings.push(format!(
            "removed {} from postgresql.auto.conf: Howdah sets these parameters, not ALTER SYSTEM",
            removed.join(", ")
        ));
    }
    Ok(Prepared { warnings, changed })
}

/// If Patroni has written this `postgresql.conf`, turns the lines that set one of these parameters into comments. One that is
/// later removed from Howdah's configuration would otherwise get its value from the time of the takeover.
fn drop_patronis_values(file: &mut ConfFile, configured: &[&str]) {
    if file.is_patronis() {
        file.comment_out(configured);
        // This one names the slots of Patroni's members, which nothing uses any longer.
        file.comment_out(&["synchronized_standby_slots"]);
    }
}

/// Removes the lock files of the sockets. No server may be running. After a power failure, the process
/// id in the file can belong to another program, and PostgreSQL would then refuse to start.
pub fn remove_socket_lock(settings: &PgSettings) -> Result<(), FileError> {
    let lock_in = |dir: &Path| crate::sockets::lock_file(dir, settings.port);
    for dir in &settings.more_socket_dirs {
        // The file can belong to another user. PostgreSQL then reports this.
        let _ = files::remove_if_there(&lock_in(&settings.data_dir.join(dir)));
    }
    files::remove_if_there(&lock_in(&settings.socket_dir)).map(drop)
}

/// Creates the directory with mode 0700, because a user who can write to it can impersonate the
/// server.
pub fn create_socket_dir(path: &Path) -> Result<(), FileError> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::set_permissions(path, fs::Permissions::from_mode(0o700)).context("chmod", path)
        }
        Err(error) => Err(error).context("create", path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_of_patroni_loses_the_configured_parameters() {
        let own = "include 'base.conf'\nWork_Mem = '7MB'\nport = '1'\nsynchronized_standby_slots = 'n2'\n";
        let without = |text: &str| {
            let mut file = ConfFile::new(text.as_bytes());
            drop_patronis_values(&mut file, &["work_mem"]);
            String::from_utf8(file.bytes()).unwrap()
        };
        assert_eq!(without(own), own);
        let head = "# Do not edit this file manually!\n# It will be overwritten by Patroni!\n";
        let edited = without(&format!("{head}{own}"));
        let active: Vec<_> = edited.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(active, ["include 'base.conf'", "port = '1'"]);
        assert_eq!(without(&edited), edited);
    }

    #[test]
    fn files_of_the_user_keep_their_encoding() {
        let dir = tempfile::tempdir().unwrap();
        let (main, auto) =
            (dir.path().join("postgresql.conf"), dir.path().join("postgresql.auto.conf"));
        fs::write(&main, b"# Gr\xF6\xDFe\n").unwrap();
        fs::write(&auto, "ssl = 'off'\nsearch_path = 'größe'\n").unwrap();
        remove_overrides(dir.path(), &["ssl"]).unwrap();
        assert_eq!(fs::read(main).unwrap(), b"# Gr\xF6\xDFe\ninclude 'howdah.conf'\n");
        assert_eq!(fs::read_to_string(auto).unwrap(), "search_path = 'größe'\n");
    }
}
