//! Keeps the files with secrets private.
//!
//! With `fsGroup`, Kubernetes gives the group access to all files of a volume, even while they are in use. libpq then
//! ignores the password file, and PostgreSQL and pgBackRest refuse their keys.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use howdah_pki::Paths;
use howdah_pki::files::{CA_KEY, KEY, make_dir};

use crate::data::SideFile;
use crate::files;

/// The private copy of a key, in [`SideFile::Certificates`].
const KEY_COPY: &str = "postgresql.key";

/// Removes other users' access to the secrets that belong to this data directory. If the group may read the data, it
/// may also read Howdah's files in it.
pub fn repair(data_dir: &Path) {
    if files::allows_group(data_dir) {
        open_to_group(data_dir);
    }
    let sides = [SideFile::Passwords, SideFile::Certificates, SideFile::Backup, SideFile::Sockets];
    let keys = [KEY, CA_KEY, KEY_COPY].map(|name| SideFile::Certificates.path(data_dir).join(name));
    let sides = sides.map(|side| side.path(data_dir));
    for path in sides.iter().chain(&keys).chain([&data_dir.join("server.key")]) {
        let Ok(meta) = fs::symlink_metadata(path) else { continue };
        if meta.mode() & 0o077 == 0 || meta.is_symlink() || !is_own(&meta) {
            continue;
        }
        match fs::set_permissions(path, Permissions::from_mode(meta.mode() & 0o700)) {
            Ok(()) => tracing::info!("removed the access of other users to {}", path.display()),
            Err(why) => tracing::warn!(%why, "cannot change the mode of {}", path.display()),
        }
    }
}

/// Lets the group read what the guard or an earlier version has created in the data directory.
fn open_to_group(data_dir: &Path) {
    let list = |dir: &Path| super::layout::entries(dir).unwrap_or_default();
    let mut paths = list(data_dir);
    paths.retain(|path| {
        path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"howdah"))
    });
    paths.extend(
        ["standby.signal", "postgresql.conf", "postgresql.auto.conf", "log"]
            .map(|name| data_dir.join(name)),
    );
    paths.push(crate::server::server_log::postmaster_log(data_dir));
    for path in paths.into_iter().chain(list(&data_dir.join("pg_replslot"))) {
        let Ok(meta) = fs::symlink_metadata(&path) else { continue };
        let mode = meta.mode() | if meta.is_dir() { 0o050 } else { 0o040 };
        if mode != meta.mode()
            && let Err(why) = fs::set_permissions(&path, Permissions::from_mode(mode & 0o7777))
        {
            tracing::debug!(%why, "cannot change the mode of {}", path.display());
        }
    }
}

fn is_own(meta: &fs::Metadata) -> bool {
    meta.uid() == nix::unistd::geteuid().as_raw()
}

/// The paths for PostgreSQL and pgBackRest. If they would refuse the key's owner or mode, which cannot be changed on a
/// read-only volume, they get a private copy. Each call updates this copy.
pub fn with_private_key(paths: &Paths, data_dir: &Path) -> Paths {
    // The rule of check_ssl_key_file_permissions in PostgreSQL.
    let is_refused = fs::metadata(&paths.key).is_ok_and(|meta| match meta.uid() {
        0 => meta.mode() & 0o037 != 0,
        _ => meta.mode() & 0o077 != 0 || !is_own(&meta),
    });
    let dir = SideFile::Certificates.path(data_dir);
    let key = dir.join(KEY_COPY);
    // A running server may still name the copy, even if it is no longer necessary.
    if !is_refused && !key.exists() {
        return paths.clone();
    }
    let copy = || -> Result<bool, Box<dyn std::error::Error>> {
        make_dir(&dir)?;
        Ok(files::write_if_changed(&key, &fs::read(&paths.key)?, 0o600)?)
    };
    if let Err(why) = copy() {
        tracing::warn!(%why, "cannot make a private copy of {}", paths.key.display());
    }
    Paths { key, ..paths.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, text: &str, mode: u32) {
        fs::write(path, text).unwrap();
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    #[test]
    fn the_group_loses_its_access_to_passwords_and_keys() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("data.tls")).unwrap();
        let secrets = ["data.pgpass", "data.tls/tls.key"].map(|name| dir.path().join(name));
        secrets.iter().for_each(|path| write(path, "secret", 0o660));
        repair(&dir.path().join("data"));
        assert_eq!(secrets.map(|path| mode(&path)), [0o600; 2]);
    }

    #[test]
    fn a_key_that_postgresql_refuses_is_copied_and_the_copy_follows_it() {
        let dir = tempfile::tempdir().unwrap();
        let (paths, data) = (Paths::in_dir(dir.path()), dir.path().join("data"));
        write(&paths.key, "first", 0o600);
        assert_eq!(with_private_key(&paths, &data), paths);
        for (text, given_mode) in [("second", 0o644), ("third", 0o600)] {
            write(&paths.key, text, given_mode);
            let copy = with_private_key(&paths, &data).key;
            assert_ne!(copy, paths.key);
            assert_eq!((fs::read_to_string(&copy).unwrap().as_str(), mode(&copy)), (text, 0o600));
        }
    }
}
