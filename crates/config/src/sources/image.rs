//! The defaults in Howdah's container image, and the variables of PostgreSQL's official image. Both apply only to keys
//! that are not set otherwise.

mod initdb_args;
pub(crate) mod secrets;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use howdah_pgdata::data::{SideFile, adopt};
use howdah_pgdata::versions;
use howdah_pki::container;

use super::Sources;
use super::shared::RAFT_PORT;
use crate::schema::reader::Report;
use crate::schema::value::{Node, Place};
use crate::schema::{keys, password};

/// Where the volume is mounted.
const VOLUME: &str = "/var/lib/postgresql";
const DATA_DIR: &str = "postgresql.data_dir";
const USER: &str = "postgresql.authentication.superuser.username";
const PASSWORD: &str = "postgresql.authentication.superuser.password";
const PASSWORD_FILE: &str = "postgresql.authentication.superuser.password_file";

const DEFAULTS: [(&str, &str); 6] = [
    ("scope", "main"),
    ("log.postgresql", "true"),
    ("restapi.listen", "*:8008"),
    ("postgresql.listen", "*:5432"),
    ("postgresql.system_socket", "true"),
    ("bootstrap.init_dir", "/docker-entrypoint-initdb.d"),
];

pub(super) fn apply(root: &mut Node, sources: &Sources, report: &Report) {
    let mut image = Image { root, sources, report };
    DEFAULTS.into_iter().for_each(|(key, value)| image.default(key, value));
    if !sources.is_for_proxy {
        image.port();
        image.directories();
        image.new_data();
        image.access();
    } else {
        image.take(USER, image.variable("POSTGRES_USER"));
        image.superuser_password();
    }
    image.addresses();
    image.raft_secret();
}

struct Image<'a> {
    root: &'a mut Node,
    sources: &'a Sources,
    report: &'a Report,
}

impl Image<'_> {
    fn default(&mut self, key: &str, value: &str) {
        self.root.set_default(key, value, &Place::Env(container::VARIABLE.to_owned()));
    }

    fn text(&self, key: &str) -> Option<String> {
        self.root.find(key)?.text()
    }

    /// As in the official image, an empty variable is not set.
    fn variable(&self, name: &str) -> Option<(String, Place)> {
        let value = self.sources.other_variables.get(name).filter(|value| !value.is_empty())?;
        Some((value.clone(), Place::Env(name.to_owned())))
    }

    /// The variable, or the contents of the file that `NAME_FILE` names.
    fn variable_or_file(&self, name: &str) -> Option<(String, Place)> {
        let Some((path, place)) = self.variable(&format!("{name}_FILE")) else {
            return self.variable(name);
        };
        if self.variable(name).is_some() {
            self.report.error(
                &place,
                "",
                format!("cannot be combined with {name}"),
                "unset one of them",
            );
        }
        let bytes = password::read_limited(Path::new(&path)).map_err(|why| why.to_string());
        match bytes
            .and_then(|bytes| howdah_pki::text::decode(&bytes).map_err(|why| why.to_string()))
        {
            Ok(text) => Some((text.trim_end_matches(['\r', '\n']).to_owned(), place)),
            Err(why) => {
                self.report.error(
                    &place,
                    "",
                    format!("{path} cannot be read ({why})"),
                    "mount this file",
                );
                None
            }
        }
    }

    fn take(&mut self, key: &str, found: Option<(String, Place)>) {
        if let Some((value, place)) = found {
            self.root.set_default(key, value.as_str(), &place);
        }
    }

    fn addresses(&mut self) {
        if self.sources.is_for_proxy || self.root.has("raft.partner_addrs") {
            self.default("proxy.read_write", "*:5000");
            self.default("proxy.read_only", "*:5001");
        } else if !self.root.has("raft.self_addr") {
            if self.has_had_partners() {
                let what = "is not set, but the configuration or the data is that of one of several servers";
                let remedy =
                    "list all members in it; otherwise, each of them would become a primary";
                self.report.error(&Place::Env(keys::variable("raft.members")), "", what, remedy);
            }
            // A single container gets another host name whenever it is created.
            self.default("name", "postgres");
            self.default("raft.self_addr", &format!("127.0.0.1:{RAFT_PORT}"));
        }
    }

    /// In the official image, `PGPORT` also changes the server's port.
    fn port(&self) {
        let listen = self.text("postgresql.listen").unwrap_or_default();
        if let Some((port, place)) =
            self.variable("PGPORT").filter(|(port, _)| !listen.ends_with(&format!(":{port}")))
        {
            let remedy =
                format!("to change the server's port, set HOWDAH_POSTGRESQL_LISTEN=*:{port}");
            self.report.warn(&place, "", "applies only to clients in the container", &remedy);
        }
    }

    fn directories(&mut self) {
        // The image sets the usual directory for `pg_ctl` and the like, but an adopted volume can have another.
        let is_chosen =
            |(dir, _): &(String, Place)| Path::new(dir) != Path::new(VOLUME).join("data");
        self.take(DATA_DIR, self.variable("PGDATA").filter(is_chosen));
        let (data_dir, old_data) = find_data(Path::new(VOLUME));
        self.default(DATA_DIR, &data_dir.to_string_lossy());
        let chosen = PathBuf::from(self.text(DATA_DIR).unwrap_or_default());
        if chosen.starts_with(VOLUME) {
            self.default("postgresql.adopt_from", &old_data.to_string_lossy());
        }
        self.default("raft.data_dir", &chosen.with_file_name("raft").to_string_lossy());
        if self.root.has("backup") {
            self.default("backup.destination_path", "/backups");
        }
    }

    fn new_data(&mut self) {
        let user = self.variable_or_file("POSTGRES_USER");
        self.take("bootstrap.database", self.variable_or_file("POSTGRES_DB").or(user.clone()));
        self.take(USER, user);
        let args = self.variable_or_file("POSTGRES_INITDB_ARGS");
        let wal_dir = self.variable("POSTGRES_INITDB_WALDIR");
        let Some((_, place)) = args.as_ref().or(wal_dir.as_ref()) else { return };
        let text = args.as_ref().map_or("", |(text, _)| text);
        match initdb_args::options(text, wal_dir.as_ref().map(|(dir, _)| dir.as_str()), place) {
            Ok(options) => self.root.set_default("bootstrap.initdb", options, place),
            Err(what) => self.report.error(
                place,
                "",
                what,
                "write options such as --locale=C --data-checksums",
            ),
        }
    }

    /// Lets `key` default to the contents of a file that is generated at the first start.
    fn generated(&mut self, key: &str, file: PathBuf) {
        if !matches!(file.try_exists(), Ok(false)) {
            self.default(&format!("{key}_file"), &file.to_string_lossy());
        } else if let Ok(value) = howdah_pki::token::random_secret() {
            self.default(key, &value);
            self.report.missing_secrets.borrow_mut().push(file);
        }
    }

    fn raft_secret(&mut self) {
        let has_files = self
            .root
            .find("tls")
            .is_some_and(|node| node.entries().iter().any(|entry| entry.key != "extra_hosts"));
        if has_files
            || ["raft.password", "raft.password_file", "insecure"]
                .iter()
                .any(|key| self.root.has(key))
        {
            return;
        }
        let is_alone = !self.sources.is_for_proxy
            && !self.root.has("raft.members")
            && !self.root.has("raft.partner_addrs");
        let own = self
            .text(DATA_DIR)
            .filter(|_| is_alone)
            .map(|dir| SideFile::Certificates.path(Path::new(&dir)));
        // A member that has run with another secret would lose contact with the others.
        let has_run = self.data_dirs().any(|dir| SideFile::Identity.path(&dir).exists());
        let shared =
            self.sources.shared_secrets.clone().filter(|dir| !has_run || dir.join("raft").exists());
        if let Some(dir) = shared.or(own) {
            self.generated("raft.password", dir.join("raft"));
        }
    }

    fn has_password(&self) -> bool {
        self.root.has(PASSWORD) || self.root.has(PASSWORD_FILE)
    }

    fn superuser_password(&mut self) {
        if !self.has_password() {
            self.take(PASSWORD, self.variable("POSTGRES_PASSWORD"));
            self.take(PASSWORD_FILE, self.variable("POSTGRES_PASSWORD_FILE"));
        }
        let Some(dir) = self.sources.shared_secrets.as_ref().filter(|_| !self.has_password())
        else {
            return;
        };
        // Existing data has its own password.
        let file = dir.join("postgres");
        if file.exists() || !(self.sources.is_for_proxy || self.has_data()) {
            self.generated(PASSWORD, file);
        }
    }

    fn access(&mut self) {
        self.superuser_password();
        let default = ("scram-sha-256".to_owned(), Place::Env(container::VARIABLE.to_owned()));
        let (method, place) = self.variable("POSTGRES_HOST_AUTH_METHOD").unwrap_or(default);
        if method == "trust" {
            let what = "every client that can connect becomes the superuser without a password";
            self.report.warn(&place, "", what, "unset it, and set POSTGRES_PASSWORD");
        } else if !self.has_password() && !self.has_data() {
            let remedy =
                "set it, or POSTGRES_PASSWORD_FILE, to the password that the superuser is to have";
            self.report.error(
                &Place::Env("POSTGRES_PASSWORD".to_owned()),
                "",
                "is not set",
                remedy,
            );
        }
        if !self.root.has("postgresql.pg_hba") && !self.root.has("bootstrap.dcs.postgresql.pg_hba")
        {
            let lines = format!(
                "local all all trust\nlocal replication all trust\nhost all all all {method}"
            );
            self.take("bootstrap.pg_hba", Some((lines, place)));
        }
    }

    fn data_dirs(&self) -> impl Iterator<Item = PathBuf> {
        [DATA_DIR, "postgresql.adopt_from"]
            .into_iter()
            .filter_map(|key| self.text(key))
            .map(PathBuf::from)
    }

    fn has_data(&self) -> bool {
        self.data_dirs().any(|dir| is_used(&dir))
    }

    /// Whether Patroni may have used the configuration or the data, or the data is that of a standby.
    fn has_had_partners(&self) -> bool {
        let is_foreign = |dir: PathBuf| {
            let has = |name| dir.join(name).exists();
            !SideFile::Identity.path(&dir).exists()
                && (has("standby.signal") || has("patroni.dynamic.json"))
        };
        self.root.find("name").is_some_and(|name| name.place != Place::Env(keys::variable("name")))
            || self.data_dirs().any(is_foreign)
    }
}

/// The directory can be missing for a moment, while a copy replaces it.
fn is_used(data_dir: &Path) -> bool {
    data_dir.join("PG_VERSION").exists()
        || SideFile::Identity.path(data_dir).exists()
        || adopt::is_unfinished(data_dir)
}

/// The data directory, and where the official image may have left data: in the volume itself up to version 17, and in
/// `VERSION/docker` since 18. That directory stays in use, unless root owns its parent, where Howdah must write.
fn find_data(volume: &Path) -> (PathBuf, PathBuf) {
    let owner = |path: &Path| path.metadata().map(|meta| meta.uid()).ok();
    let majors = (versions::OLDEST..=versions::NEWEST).rev();
    match majors.map(|major| volume.join(format!("{major}/docker"))).find(|dir| is_used(dir)) {
        Some(dir) if dir.parent().and_then(owner) == Some(0) => (volume.join("data"), dir),
        Some(dir) => (dir.clone(), dir),
        None => (volume.join("data"), volume.to_owned()),
    }
}
