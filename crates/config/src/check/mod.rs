//! Checks this machine for `howdah config check`: the programs and their versions, the parameters of this PostgreSQL
//! version, the certificates, and the owners and modes of directories and files. Changes nothing.

mod backup;
mod certificates;
pub mod network;
mod postgres;
mod source;
pub mod takeover;
pub mod through_proxy;

use std::fs::Metadata;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use howdah_core::Settings;
use howdah_core::text::shell_path;
use howdah_pgdata::conf::judge;
use howdah_pgdata::conf::settings::replaces_tls;
use howdah_pgdata::conf::trial::{RefusedChange, Trial};
use howdah_pgdata::data::datadir;
use howdah_pgdata::versions;
use howdah_pki::{Paths, TlsStore};
use nix::unistd::{Uid, User};

use crate::schema::error::FindingKind;
use crate::schema::error::{Finding, Warning};
use crate::schema::value::Place;
use crate::schema::{parameters, paths};
use crate::sections::Config;

const PROGRAMS: &[&str] = &["postgres", "initdb", "pg_basebackup", "pg_rewind", "pg_controldata"];

impl Config {
    /// Checks this machine: programs, parameters, directories, certificates, owners and modes.
    pub fn check(&self) -> Vec<Finding> {
        machine(self)
    }

    /// The part of [`Self::check`] that concerns the section `backup`.
    pub fn check_backup(&self) -> Vec<Finding> {
        let mut checker = Checker { config: self, findings: Vec::new() };
        let user = checker.user();
        checker.backup(user.as_ref());
        checker.findings
    }

    /// Checks the parameters in these cluster-wide settings with this machine's PostgreSQL.
    pub fn check_parameters(&self, settings: &Settings) -> Vec<Finding> {
        let mut config = self.clone();
        config.bootstrap.settings = settings.clone();
        config.postgresql.parameters.clear();
        let mut checker = Checker { config: &config, findings: Vec::new() };
        let user = checker.user();
        if let (Some(major), Some(user)) = (checker.versions(user.as_ref()), user) {
            checker.parameters(Some(major));
            checker.postgres(&user, major);
            checker.memory(&user, true);
        }
        checker.findings
    }

    /// Tries whether this machine's PostgreSQL starts after this change of the cluster-wide settings.
    pub(crate) fn try_parameters(&self, old: &Settings, new: &Settings) -> Vec<Finding> {
        let Some(user) = judge::server_user(&self.user) else { return Vec::new() };
        let judge = judge::Judge { bin_dir: &self.postgresql.bin_dir, user: &user };
        let Some(known) = judge::parameter_names(judge.bin_dir, &self.user) else {
            return Vec::new();
        };
        // A parameter of another version is never passed to the server.
        let [old, new] = [old, new].map(|settings| {
            let all = settings.parameters.clone().into_iter();
            all.filter(|(name, _)| known.contains(name)).collect()
        });
        let trial = Trial { judge, data_dir: &self.postgresql.data_dir, tls: self.tls.as_ref() };
        let finding = |RefusedChange { names, cause }| {
            let key = format!("bootstrap.dcs.postgresql.parameters.{}", names.join(", "));
            let what =
                crate::schema::reader::one_line(&format!("PostgreSQL would not start: {cause}"));
            self.finding(&key, what, "correct or remove it".to_owned())
        };
        trial.refused_changes(&old, &new).into_iter().map(finding).collect()
    }

    /// Checks whether the other members and PostgreSQL accept the certificates that [`Config::access`] has loaded.
    pub fn check_certificates(&self, store: &TlsStore) -> Vec<Finding> {
        certificates::rejected_by_others(self, store)
    }

    /// Returns a warning for each setting in `bootstrap` that differs from the existing cluster's. `cluster` is the
    /// document of `GET /config`, or the reason why it is unknown.
    pub fn check_cluster(&self, cluster: Result<&serde_json::Value, String>) -> Vec<Warning> {
        let warning = |key: &str, what: String, remedy: &str| Finding {
            fails_check: false,
            ..self.finding(key, what, remedy.to_owned())
        };
        let cluster = match cluster {
            Ok(cluster) => cluster,
            Err(why) => {
                let what = format!("cannot be compared with the cluster's settings ({why})");
                return vec![warning("bootstrap", what, "check again when a member is running")];
            }
        };
        let what = "has no effect, because the cluster exists and has another value";
        let remedy = "`howdah show-config` shows that value, and `howdah edit-config` changes it";
        self.bootstrap
            .ignored_keys(cluster)
            .iter()
            .map(|key| warning(key, what.to_owned(), remedy))
            .collect()
    }

    /// An error of `howdah config check`, without a position.
    pub(super) fn finding(&self, key: &str, what: String, remedy: String) -> Finding {
        let file = self.file.clone();
        let key = key.to_owned();
        Finding {
            file,
            place: Place::Whole,
            key,
            what,
            remedy,
            fails_check: true,
            kind: FindingKind::Ordinary,
        }
    }

    /// The member's certificates, unless parameters configure PostgreSQL's TLS differently.
    pub(super) fn postgres_tls(&self) -> Option<&Paths> {
        let mut all = self.bootstrap.settings.parameters.iter().chain(&self.postgresql.parameters);
        let replaced = all.any(|(name, value)| replaces_tls(name, value));
        self.tls.as_ref().filter(|_| !replaced)
    }

    /// Checks this member's ports and the addresses of all members. Listens on each port for a moment, unless the
    /// member is `running` and uses them itself.
    pub fn check_network(&self, running: bool) -> (Vec<Finding>, Vec<Warning>) {
        let (mut errors, mut warnings) = network::check(self, running);
        for finding in self.check_source() {
            if finding.fails_check { &mut errors } else { &mut warnings }.push(finding);
        }
        (errors, warnings)
    }
}

fn machine(config: &Config) -> Vec<Finding> {
    let mut checker = Checker { config, findings: Vec::new() };
    let user = if config.is_witness { checker.user() } else { checker.server() };
    checker.raft_dir(user.as_ref());
    checker.certificates(user.as_ref());
    checker.rest_certificates();
    if !config.is_witness {
        checker.scripts();
        checker.backup(user.as_ref());
    }
    if let Some(user) = &user {
        for file in &config.files {
            checker.readable(file, user);
        }
    }
    checker.findings
}

struct Checker<'a> {
    config: &'a Config,
    findings: Vec<Finding>,
}

impl Checker<'_> {
    fn add(&mut self, key: &str, what: String, remedy: String) {
        self.findings.push(self.config.finding(key, what, remedy));
    }

    /// Checks what PostgreSQL needs, and returns its user.
    fn server(&mut self) -> Option<User> {
        self.programs();
        let user = self.user();
        let major = self.versions(user.as_ref());
        self.parameters(major);
        if let (Some(user), Some(major)) = (&user, major) {
            self.postgres(user, major);
            self.memory(user, false);
        }
        self.data_dir(user.as_ref(), major);
        self.wal_dir(user.as_ref());
        user
    }

    fn programs(&mut self) {
        let dir = self.config.postgresql.bin_dir.clone();
        for program in PROGRAMS {
            let path = dir.join(program);
            if !is_executable(&path) {
                let what = format!("{} is missing or not executable", path.display());
                let remedy = "install the PostgreSQL server package, or correct the directory";
                self.add("postgresql.bin_dir", what, remedy.to_owned());
            }
        }
    }

    fn rest_certificates(&mut self) {
        if let Some(Err(why)) = self.config.restapi.certificates.as_ref().map(|files| files.load())
        {
            let finding = certificates::with_remedy(
                self.config,
                "restapi.certfile",
                &why.to_string(),
                "correct it",
            );
            self.findings.push(finding);
        }
    }

    fn scripts(&mut self) {
        for (key, script) in self.config.postgresql.hooks.all() {
            let program = Path::new(script.program());
            if program.is_absolute() && !is_executable(program) {
                let what = format!("{} is missing or not executable", program.display());
                let finding =
                    self.config.finding(&key, what, "install it, or correct the path".to_owned());
                self.findings.push(Finding { fails_check: false, ..finding });
            }
        }
    }

    /// Returns the user that PostgreSQL runs as.
    fn user(&mut self) -> Option<User> {
        if !Uid::effective().is_root() {
            return User::from_uid(Uid::effective()).ok().flatten();
        }
        let name = &self.config.user;
        match User::from_name(name).ok().flatten() {
            Some(user) if user.uid.is_root() => {
                let what = "PostgreSQL cannot run as root".to_owned();
                self.add("user", what, "write another user".to_owned());
                None
            }
            Some(user) => Some(user),
            None => {
                let what = format!("the user `{name}` does not exist on this machine");
                self.add("user", what, "create this user, or write another one".to_owned());
                None
            }
        }
    }

    fn data_dir(&mut self, user: Option<&User>, major: Option<u32>) {
        const KEY: &str = "postgresql.data_dir";
        let dir = self.config.postgresql.data_dir.clone();
        // howdah creates files beside this directory, for example a new copy before it replaces the old data.
        self.writable_parent(KEY, &dir, user);
        let Some(meta) = self.directory(KEY, &dir) else { return };
        self.owned(KEY, &dir, &meta, user);
        let mode = meta.permissions().mode() & 0o777;
        if matches!(datadir::inspect(&dir), Ok(datadir::DataDir::Empty)) {
            return;
        }
        let version = std::fs::read_to_string(dir.join("PG_VERSION"));
        let Ok(version) = version else {
            let what = format!("{} contains files, but no PostgreSQL data", dir.display());
            self.add(KEY, what, "choose another directory, or empty this one".to_owned());
            return;
        };
        if mode & 0o027 != 0 {
            let what = format!(
                "{} has mode {mode:04o}, but PostgreSQL requires 0700 or 0750",
                dir.display()
            );
            self.add(KEY, what, format!("run `chmod 0700 {}`", shell_path(&dir)));
        }
        let version = version.trim();
        if let Some(major) = major.filter(|major| major.to_string() != version) {
            let what = format!(
                "{} contains data of PostgreSQL {version}, but the programs have version {major}",
                dir.display()
            );
            let remedy =
                format!("set bin_dir to the programs of PostgreSQL {version}, or upgrade the data");
            self.add("postgresql.bin_dir", what, remedy);
        }
    }

    /// Returns the major version if all programs have the same, and it is supported.
    fn versions(&mut self, user: Option<&User>) -> Option<u32> {
        let user = user?;
        const KEY: &str = "postgresql.bin_dir";
        let dir = self.config.postgresql.bin_dir.clone();
        let mut majors: Vec<(&str, u32)> = Vec::new();
        for program in PROGRAMS {
            let path = dir.join(program);
            if !path.is_file() {
                continue;
            }
            match major_of(&path, user) {
                Ok(major) => majors.push((program, major)),
                Err(why) => {
                    let what = format!("cannot run {}: {why}", path.display());
                    self.add(KEY, what, "reinstall the PostgreSQL server package".to_owned());
                }
            }
        }
        let (first, major) = *majors.first()?;
        if let Some((other, theirs)) = majors.iter().find(|(_, theirs)| *theirs != major) {
            let what = format!("{first} has version {major}, but {other} has version {theirs}");
            self.add(KEY, what, "write the directory of one version".to_owned());
            return None;
        }
        if !versions::supported(major) {
            let what =
                format!("{} contains PostgreSQL {major}, which is not supported", dir.display());
            let first = versions::OLDEST;
            let last = versions::NEWEST;
            self.add(KEY, what, format!("install one of the versions {first} to {last}"));
            return None;
        }
        Some(major)
    }

    /// Checks the parameters for the installed version. When the configuration is read, it is sufficient that one
    /// supported version accepts them.
    fn parameters(&mut self, major: Option<u32>) {
        let Some(major) = major else { return };
        for (section, all) in [
            ("postgresql.parameters", &self.config.postgresql.parameters),
            ("bootstrap.dcs.postgresql.parameters", &self.config.bootstrap.settings.parameters),
        ] {
            for (name, what, remedy) in parameters::for_major(all, major) {
                // A parameter of another version is left out, so that one file serves before and after an upgrade.
                let fails_check = parameters::has_parameter(major, &name);
                let finding = self.config.finding(&format!("{section}.{name}"), what, remedy);
                self.findings.push(Finding { fails_check, ..finding });
            }
        }
    }

    /// `waldir` applies only to new data.
    fn wal_dir(&mut self, user: Option<&User>) {
        const KEY: &str = "bootstrap.initdb";
        let pg = &self.config.postgresql;
        let Some(dir) = pg.wal_dir.as_ref().filter(|_| !pg.data_dir.join("PG_VERSION").exists())
        else {
            return;
        };
        match self.directory(KEY, dir) {
            Some(meta) => self.owned(KEY, dir, &meta, user),
            None => self.writable_parent(KEY, dir, user),
        }
    }

    fn raft_dir(&mut self, user: Option<&User>) {
        let dir = self.config.raft.data_dir.clone();
        let data = &self.config.postgresql.data_dir;
        // Without links, this was reported when the configuration was read.
        if paths::nested(&paths::resolved(&dir), &paths::resolved(data))
            && !paths::nested(&paths::normalized(&dir), &paths::normalized(data))
        {
            let what = "through a symbolic link, this directory and postgresql.data_dir contain each other";
            let remedy =
                "use separate directories, because a copy replaces the whole data directory";
            self.add("raft.data_dir", what.to_owned(), remedy.to_owned());
        }
        if !dir.exists() {
            self.writable_parent("raft.data_dir", &dir, user);
        }
        if self.config.weak_password().is_some() && !dir.exists() {
            let remedy = "use the output of `head -c 32 /dev/urandom | base64` on all members";
            self.add(
                "raft.password",
                "is too weak for a new cluster".to_owned(),
                remedy.to_owned(),
            );
        }
        if let Some(meta) = self.directory("raft.data_dir", &dir) {
            self.owned("raft.data_dir", &dir, &meta, user);
        }
    }

    /// Checks that the user can create files in the nearest directory above `dir` that exists.
    fn writable_parent(&mut self, key: &str, dir: &Path, user: Option<&User>) {
        let Some(user) = user else { return };
        let mut above = dir.parent();
        while let Some(parent) = above.filter(|parent| !parent.exists()) {
            above = parent.parent();
        }
        let Some(parent) = above else { return };
        let Ok(meta) = std::fs::metadata(parent) else { return };
        if !meta.is_dir() {
            let what = format!("{} is not a directory", parent.display());
            self.add(key, what, "choose a path below a directory".to_owned());
        } else if !may(&meta, user, 0o3) {
            let what = format!("{} cannot write to {}", user.name, parent.display());
            // A directory higher up, or `/`, belongs to the system.
            let remedy = match dir.parent().filter(|own| own.parent().is_some()) {
                Some(own) if own == parent => {
                    format!("run `chown {} {}`", user.name, shell_path(own))
                }
                own => {
                    format!("run `install -d -o {} {}`", user.name, shell_path(own.unwrap_or(dir)))
                }
            };
            let remedy = format!("{remedy}, or choose another directory");
            self.add(key, what, remedy);
        } else if let Some(closed) = parent.ancestors().find(|above| !can_enter(above, user)) {
            let what = format!("{} cannot enter {}", user.name, closed.display());
            self.add(key, what, format!("run `chmod o+x {}`", shell_path(closed)));
        }
    }

    /// Returns the metadata of a directory. A missing directory is not an error, because howdah can create it.
    fn directory(&mut self, key: &str, dir: &Path) -> Option<Metadata> {
        match std::fs::metadata(dir) {
            Ok(meta) if meta.is_dir() => Some(meta),
            Ok(_) => {
                let what = format!("{} is not a directory", dir.display());
                self.add(key, what, "choose another path".to_owned());
                None
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => {
                let what = format!("cannot read {} ({error})", dir.display());
                self.add(key, what, "check the permissions of the directories above".to_owned());
                None
            }
        }
    }

    /// Checks that the directory belongs to this user.
    fn owned(&mut self, key: &str, dir: &Path, meta: &Metadata, user: Option<&User>) {
        let Some(user) = user.filter(|user| user.uid.as_raw() != meta.uid()) else { return };
        let what = format!("{} belongs to uid {}, not to {}", dir.display(), meta.uid(), user.name);
        self.add(key, what, format!("run `chown -R {} {}`", user.name, shell_path(dir)));
    }

    /// Checks that this user can read the file: after a start as root, the agent reads the file again as this user.
    fn readable(&mut self, file: &Path, user: &User) {
        let Ok(meta) = std::fs::metadata(file) else { return };
        if !may(&meta, user, 0o4) {
            let what = format!("{} cannot read {}", user.name, file.display());
            self.add("", what, format!("run `chown {} {}`", user.name, shell_path(file)));
        }
    }
}

fn is_executable(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|meta| meta.is_file() && meta.mode() & 0o111 != 0)
}

/// Whether the user has all permissions in `bits`, for example 0o4 to read.
fn may(meta: &Metadata, user: &User, bits: u32) -> bool {
    if user.uid.is_root() {
        return true;
    }
    let shift = if meta.uid() == user.uid.as_raw() {
        6
    } else if groups(user).contains(&meta.gid()) {
        3
    } else {
        0
    };
    meta.permissions().mode() >> shift & bits == bits
}

fn groups(user: &User) -> Vec<u32> {
    let name = std::ffi::CString::new(user.name.as_str()).unwrap_or_default();
    let all = nix::unistd::getgrouplist(&name, user.gid).unwrap_or_default();
    all.into_iter().map(|group| group.as_raw()).chain([user.gid.as_raw()]).collect()
}

fn can_enter(dir: &Path, user: &User) -> bool {
    std::fs::metadata(dir).is_ok_and(|meta| may(&meta, user, 0o1))
}

/// Returns the major version that `--version` prints.
fn major_of(program: &Path, user: &User) -> Result<u32, String> {
    let output =
        howdah_pgdata::tool::Tool::at(program.to_owned()).as_user(user).arg("--version").output();
    let output = output.map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let version =
        text.split_whitespace().find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    let digits: String =
        version.unwrap_or_default().chars().take_while(char::is_ascii_digit).collect();
    match digits.parse() {
        Ok(major) if output.status.success() => Ok(major),
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            Err(stderr.lines().next().unwrap_or("it does not print a version").to_owned())
        }
    }
}
