//! Checks the program and the directory for backups.

use std::path::Path;

use howdah_pgdata::tool::Tool;
use nix::unistd::User;

use super::Checker;
use crate::schema::error::Finding;
use crate::sections::backup::{BackupConfig, Store};

/// Earlier versions can neither verify IP addresses in certificates nor use a directory on another member.
const MIN_VERSION: (u32, u32) = (2, 55);
const DOTS_VERSION: (u32, u32) = (2, 58);

impl Checker<'_> {
    pub(super) fn backup(&mut self, user: Option<&User>) {
        let config = self.config;
        let (Some(backup), Some(user)) = (&config.backup, user) else { return };
        let output = Tool::at(backup.program.clone()).as_user(user).arg("version").output();
        let text = output
            .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
            .unwrap_or_default();
        let mut numbers = text
            .trim()
            .trim_start_matches("pgBackRest ")
            .split('.')
            .map(|number| number.parse().unwrap_or(0));
        let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        if version < MIN_VERSION {
            let what =
                format!("pgBackRest {}.{} or later is not installed", MIN_VERSION.0, MIN_VERSION.1);
            let remedy =
                "run `apt install pgbackrest`; Debian 12 needs the PostgreSQL project's package";
            self.add("backup.program", what, remedy.to_owned());
        }
        let uses_s3 = backup.stores().any(|store| matches!(store.store, Store::S3 { .. }));
        if uses_s3 && version == MIN_VERSION && numbers.next() == Some(0) {
            let what = "pgBackRest 2.55.0 cannot write to a locked bucket".to_owned();
            let remedy = "install version 2.55.1 or later".to_owned();
            let finding = config.finding("backup.program", what, remedy);
            self.findings.push(Finding { fails_check: false, ..finding });
        }
        backup.stores().for_each(|store| self.backup_store(store, version, user));
    }

    fn backup_store(&mut self, backup: &BackupConfig, version: (u32, u32), user: &User) {
        let config = self.config;
        let key = &format!("{}.destination_path", backup.section());
        let has_dots = matches!(&backup.store, Store::S3 { bucket, .. } if bucket.contains('.'));
        if has_dots && !(backup.has_path_style && version >= DOTS_VERSION) {
            let what =
                "pgBackRest cannot verify the certificate for a bucket with dots in its name";
            let remedy = "use another bucket, or pgBackRest 2.58 or later with `uri_style: path`";
            self.add(key, what.to_owned(), remedy.to_owned());
        }
        let is_local = backup.host().is_none_or(|host| *host == config.name);
        if backup.is_directory() && is_local {
            self.writable_parent(key, &Path::new(&backup.path).join("backup"), Some(user));
        }
    }
}
