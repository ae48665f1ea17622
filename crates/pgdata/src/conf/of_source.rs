//! The configuration files in a copy of a standby cluster's source.

use std::path::Path;

use super::file::{ConfFile, HOWDAH_CONF};
use super::hba::{DEFAULT_LINES, HBA_FILE, IDENT_FILE};
use super::{adopted_conf, adopted_hba};
use crate::files::{self, FileError, IoContext as _};

/// Parameters with these beginnings name the files, the addresses, the archive or the standbys of the source's machines.
const OF_SOURCES_MACHINES: [&str; 28] = [
    "archive_",
    "cluster_name",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "hot_standby",
    "huge_page",
    "ident_file",
    "include",
    "krb_server_keyfile",
    "listen_addresses",
    "log_destination",
    "log_directory",
    "port",
    "primary_",
    "promote_trigger_file",
    "recovery_",
    "restore_command",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_",
    "ssl_dh_params_file",
    "ssl_key_file",
    "stats_temp_directory",
    "sync_replication_slots",
    "synchronized_standby_slots",
    "synchronous_standby_names",
    "unix_socket_",
];
/// In `howdah.conf`, the user's parameters end here.
const END_OF_USERS: &str = "\n# Defaults of Howdah";

/// Keeps the source's access rules and parameters, except those that describe its machines. The original files get the
/// suffix `.source`. The limits that a standby needs are taken from the control file at the first start.
pub fn adopt(data_dir: &Path) -> Result<(), FileError> {
    let [main, altered] =
        ["postgresql.conf", "postgresql.auto.conf"].map(|name| data_dir.join(name));
    let head = "# The source's parameters. Those of `howdah edit-config` override them.\n";
    let mut kept = ConfFile::new(head.as_bytes());
    kept.append(ConfFile::read_with_includes(&main)?);
    // The source can be another cluster of Howdah.
    kept.append(parameters_of_howdah(data_dir)?);
    kept.append(ConfFile::read(&altered)?);
    if !files::exists(&data_dir.join(HBA_FILE))? {
        // A file outside the copy is on the source's machine.
        adopted_conf::use_named_files(data_dir, &kept, |path| path.starts_with(data_dir))?;
    }
    remove_those_of_machines(&mut kept);
    adopted_hba::keep_lines_of_other_cluster(data_dir, &[], &DEFAULT_LINES)?;
    for file in [&main, &altered].into_iter().filter(|file| file.symlink_metadata().is_ok()) {
        std::fs::rename(file, files::beside(file, ".source")).context("rename", file)?;
    }
    for name in [HOWDAH_CONF, HBA_FILE, IDENT_FILE] {
        files::remove_if_there(&data_dir.join(name))?;
    }
    kept.write(&main)
}

/// Moves the parameters that another cluster of Howdah has set into the data's own file.
pub fn keep_parameters_of_other_cluster(data_dir: &Path) -> Result<(), FileError> {
    let mut kept = parameters_of_howdah(data_dir)?;
    remove_those_of_machines(&mut kept);
    if kept.settings().next().is_some() {
        ConfFile::edit(&data_dir.join("postgresql.conf"), |own| own.append(kept))?;
    }
    Ok(())
}

fn parameters_of_howdah(data_dir: &Path) -> Result<ConfFile, FileError> {
    let bytes = files::read_if_there(&data_dir.join(HOWDAH_CONF))?.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let of_user = text.split(END_OF_USERS).next().unwrap_or_default().lines();
    Ok(ConfFile::new(
        Vec::from_iter(of_user.filter(|line| !line.starts_with('#'))).join("\n").as_bytes(),
    ))
}

fn remove_those_of_machines(file: &mut ConfFile) {
    let mut names: Vec<String> = file.settings().map(|(name, _)| name).collect();
    names.retain(|name| {
        name == "ssl" || OF_SOURCES_MACHINES.iter().any(|beginning| name.starts_with(beginning))
    });
    file.remove(&Vec::from_iter(names.iter().map(String::as_str)));
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_parameters_of_the_application_stay_and_those_of_the_machines_go() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("postgresql.conf", "timezone = 'Asia/Tokyo'\nport = 6000\ninclude 'more.conf'\n"),
            ("pg_hba.conf", "host all all all trust\n"),
            ("more.conf", "archive_command = 'cp %p /a'\nsearch_path = shop\n"),
            ("postgresql.auto.conf", "work_mem = '9MB'\nssl = on\nhba_file = '/etc/hostname'\n"),
            (HOWDAH_CONF, "jit = 'off'\n\n# Defaults of Howdah\nfsync = 'on'\n"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        adopt(dir.path()).unwrap();
        let kept = ConfFile::read_with_includes(&dir.path().join("postgresql.conf")).unwrap();
        let names: Vec<String> = kept.settings().map(|(name, _)| name).collect();
        assert_eq!(names, ["timezone", "search_path", "jit", "work_mem"]);
        assert!(dir.path().join("postgresql.auto.conf.source").exists());
        assert!(!dir.path().join("pg_hba.conf").exists(), "the source has not used this file");
    }
}
