//! Renders PostgreSQL's configuration as text; [`crate::conf::prepare`] writes it.
//!
//! `postgresql.conf` remains as initdb or the user wrote it, except that its last line includes
//! `howdah.conf`. Parameters that must take precedence over `postgresql.auto.conf` and never change
//! while the server runs are on the command line ([`PgSettings::pinned`]). All parameters that
//! Howdah controls are removed from `postgresql.auto.conf`.
//!
//! The text contains no password, and no value can break out of its quotes or its line.

mod conf;
mod sync_names;
#[cfg(test)]
mod tests;
mod text;
pub mod tls;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use howdah_core::{DataId, MemberName, Timeline};
use howdah_pki::Paths;

use crate::data::SideFile;
use crate::sockets::max_socket_dir;
pub use conf::{
    AT_LEAST, RECOVERY_TARGETS, RESERVED, Rendered, SetBy, overruled, planned, render_conf,
};
pub use sync_names::{parse_sync_names, sync_names};
pub use text::{boolean, conninfo_value, host_options, quote};
pub use tls::replaces_tls;

/// PostgreSQL truncates longer names. In bytes.
const MAX_NAME: usize = 63;
/// Length of `-` and a data id at the end of an application name.
const DATA_ID_SUFFIX: usize = 17;

/// Names of the PostgreSQL roles that Howdah uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleNames {
    /// Role of the local agent.
    pub superuser: String,
    /// Role of standbys that stream.
    pub replication: String,
    /// Role of pg_rewind.
    pub rewind: String,
}

/// What is known about the IP addresses of the members. PostgreSQL's files contain no host name for which it would need
/// a reverse lookup: these often fail, or give another name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAddresses {
    /// The addresses from which standbys and pg_rewind may connect, unless certificates identify them.
    pub sources: BTreeSet<IpAddr>,
    /// The host names that cannot be resolved now, each with its last known address.
    pub unresolved: BTreeMap<String, IpAddr>,
}

/// The part of the configuration that does not depend on the server's role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PgSettings {
    pub data_dir: PathBuf,
    /// Comma-separated, as in `listen_addresses`.
    pub listen: String,
    pub port: u16,
    /// Directory of the Unix sockets, with mode 0700. Its path has at most [`max_socket_dir`]
    /// bytes.
    pub socket_dir: PathBuf,
    /// Shown in process titles.
    pub cluster_name: String,
    /// Major version of PostgreSQL.
    pub major: u32,
    /// The user's parameters.
    pub parameters: BTreeMap<String, String>,
    /// The user's HBA lines, used while clients are admitted. Empty: a default.
    pub hba: Vec<String>,
    /// The user's ident map lines.
    pub ident: Vec<String>,
    pub addresses: MemberAddresses,
    /// Size of the volume of `pg_wal`, if it is known.
    pub wal_volume_mb: Option<u64>,
    pub roles: RoleNames,
    /// Operating system user that runs PostgreSQL and the agent.
    pub os_user: String,
    /// This member's certificates. PostgreSQL presents them and requires certificates from other
    /// members. `None`: Howdah does not configure TLS in PostgreSQL.
    pub tls: Option<Paths>,
    /// A file with the CAs of `tls` and those of the user's clients, which the server trusts instead.
    pub ca_bundle: Option<PathBuf>,
    /// Howdah has generated the password of the replication role, so no client of the user logs in with that role.
    pub has_generated_password: bool,
    /// Whether the cluster uses synchronous replication.
    pub synchronous: bool,
    /// The user's directories for sockets.
    pub more_socket_dirs: Vec<String>,
    /// libpq's options for connections to other members that do not use Howdah's certificates.
    pub connection_options: Vec<(&'static str, String)>,
    /// Whether standbys synchronize logical slots.
    pub syncs_slots: bool,
    /// The members must use TLS although they do not use Howdah's certificates.
    pub requires_tls: bool,
    /// The value of `synchronized_standby_slots`, if Howdah sets it.
    pub awaited_slots: Option<String>,
    /// The value of `session_preload_libraries`, if Howdah adds its library to it.
    pub session_libraries: Option<String>,
    /// The volume of `pg_wal` has room, so PostgreSQL need not limit the slots. The agent limits those of the members.
    pub has_room_for_slots: bool,
    /// The files of unlogged relations are kept for the promotion.
    pub keeps_unlogged: bool,
    /// Clients cannot use these databases.
    pub closed_databases: Vec<String>,
    /// A new leader admits clients only when a standby has flushed its timeline.
    pub is_awaited: bool,
    /// `Timings::standby_silence`, in seconds.
    pub standby_silence_s: u64,
    /// The database that the agent uses while its own ones are closed.
    pub spare_database: Option<String>,
    pub is_standby_cluster: bool,
}

pub const SESSION_LIBRARIES: &str = "session_preload_libraries";

/// Where a server receives WAL from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Upstream {
    #[default]
    Isolated,
    Follow(Follow),
    /// Only `restore_command`.
    Archive,
    /// The source of a standby cluster.
    Source(SourceStream),
}

/// The values of `primary_conninfo` and `primary_slot_name`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceStream {
    pub conninfo: String,
    pub slot: String,
}

/// The server that a standby streams from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    pub host: String,
    pub port: u16,
    /// See [`application_name`].
    pub application_name: String,
    /// Slot on the upstream server.
    pub slot: Option<String>,
    /// Replication role.
    pub user: String,
    /// File with the role's password.
    pub passfile: Option<PathBuf>,
    /// Certificates for the connection. `None`: TLS is not required.
    pub tls: Option<Paths>,
}

/// Target timeline of recovery. A change takes effect only at the next start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TargetTimeline {
    /// The timeline of the last checkpoint.
    #[default]
    Current,
    /// The newest timeline that recovery finds.
    Latest,
    Number(Timeline),
}

/// The part of the configuration that depends on the server's role. The default is isolated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dynamic {
    pub upstream: Upstream,
    /// Fetches archived WAL. Never used while isolated.
    pub restore_command: Option<String>,
    pub target: TargetTimeline,
    /// Value of the parameter. If it is empty, commits wait for no standby.
    pub synchronous_standby_names: String,
}

impl Dynamic {
    /// No upstream server, no archive, and the timeline of the last checkpoint.
    pub fn isolated() -> Self {
        Self::default()
    }

    pub fn follow(upstream: Follow, restore_command: Option<String>) -> Self {
        Self {
            upstream: Upstream::Follow(upstream),
            restore_command,
            target: TargetTimeline::Latest,
            synchronous_standby_names: String::new(),
        }
    }

    /// The same settings without a source of WAL, as a promise requires. A reload is enough to
    /// apply them, because the target timeline, which a reload cannot change, stays the same.
    pub fn promised(self) -> Self {
        Self { upstream: Upstream::Isolated, restore_command: None, ..self }
    }
}

/// A setting that cannot be written safely.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error("postgresql.parameters: {name:?} is not a valid parameter name")]
    Name { name: String },
    #[error(
        "{what}: the value {value:?} contains a line break or a zero byte, or ends with a backslash"
    )]
    Value { what: String, value: String },
    #[error(
        "the path of the socket directory {path:?} has {length} bytes, but the limit is \
            {limit}; choose a shorter path"
    )]
    SocketDir {
        path: String,
        /// In bytes.
        length: usize,
        limit: usize,
    },
    /// The path is not valid UTF-8 or not absolute.
    #[error("{what}: {path} must be an absolute path in UTF-8")]
    Path { what: &'static str, path: String },
    /// The name is empty, too long, or contains a character that is not allowed where it is used.
    #[error("{what}: {name:?} {why}")]
    InvalidName { what: &'static str, name: String, why: &'static str },
}

impl PgSettings {
    /// Parameters for the command line, where they take precedence over `postgresql.auto.conf`.
    /// They do not change while the server runs.
    pub fn pinned(&self) -> Vec<(&'static str, String)> {
        let in_data = |name: &str| self.data_dir.join(name).display().to_string();
        let own = self.socket_dir.display().to_string();
        let others = self.more_socket_dirs.iter().filter(|dir| **dir != own);
        let sockets: Vec<String> =
            [&own].into_iter().chain(others).map(|dir| socket_list_entry(dir)).collect();
        let mut pinned = vec![
            ("listen_addresses", self.listen.clone()),
            ("port", self.port.to_string()),
            ("unix_socket_directories", sockets.join(",")),
            ("hba_file", in_data(crate::conf::hba::HBA_FILE)),
            ("ident_file", in_data(crate::conf::hba::IDENT_FILE)),
            ("cluster_name", self.cluster_name.clone()),
            ("restart_after_crash", "off".to_owned()),
            ("wal_log_hints", "on".to_owned()),
            ("fsync", "on".to_owned()),
            ("data_sync_retry", "off".to_owned()),
            ("full_page_writes", "on".to_owned()),
            ("hot_standby", "on".to_owned()),
        ];
        if self.synchronous {
            // Weaker values would acknowledge commits that no standby has on disk.
            let name = "synchronous_commit";
            let user = self.parameters.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            let applies = user.is_some_and(|(_, value)| value.eq_ignore_ascii_case("remote_apply"));
            pinned.push((name, if applies { "remote_apply" } else { "on" }.to_owned()));
        }
        pinned
    }

    /// The configuration file with which Howdah starts the server. It includes `postgresql.conf`, and
    /// names the upstream server. It is beside the data directory, so that a copy of the data cannot
    /// stream and acknowledge commits in this member's name.
    pub fn main_file(&self) -> PathBuf {
        SideFile::MainConf.path(&self.data_dir)
    }

    /// Rejects settings that cannot be rendered, before anything is written.
    pub fn check(&self) -> Result<(), SettingsError> {
        for (what, path) in [("data_dir", &self.data_dir), ("socket_dir", &self.socket_dir)] {
            if !path.is_absolute() || path.to_str().is_none() {
                return Err(SettingsError::Path { what, path: path.display().to_string() });
            }
        }
        let socket = self.socket_dir.display().to_string();
        let limit = max_socket_dir(self.port);
        if socket.len() > limit {
            return Err(SettingsError::SocketDir { length: socket.len(), path: socket, limit });
        }
        let bad = |what, name: &str, why| {
            Err(SettingsError::InvalidName { what, name: name.to_owned(), why })
        };
        let plain = |c: char| c.is_ascii_graphic() || c == ' ';
        let name = &self.cluster_name;
        if name.len() > MAX_NAME || !name.chars().all(plain) {
            return bad("scope", name, "must be at most 63 printable ASCII characters");
        }
        let RoleNames { superuser, replication, rewind } = &self.roles;
        for (what, name) in
            [("superuser", superuser), ("replication", replication), ("rewind", rewind)]
        {
            if name.is_empty() || name.len() > MAX_NAME {
                return bad(what, name, "must have 1 to 63 bytes");
            }
            // These characters have a special meaning in an HBA file, in some versions even inside
            // quotes.
            if name.starts_with(['+', '/', '@']) || name.contains(['"', ',', '\n', '\r', '\0']) {
                return bad(
                    what,
                    name,
                    "must not start with + / @ or contain quotes, commas or line breaks",
                );
            }
        }
        Ok(())
    }
}

/// An entry of the comma-separated list in `unix_socket_directories`, quoted if necessary.
fn socket_list_entry(path: &str) -> String {
    if path.contains([',', '"', ' ']) {
        format!("\"{}\"", path.replace('"', "\"\""))
    } else {
        path.to_owned()
    }
}

/// The name under which a standby connects. It includes the data id, so that the primary cannot
/// mistake acknowledgements of the member's new data for those of its old data. Fails for names
/// that PostgreSQL would truncate or change.
pub fn application_name(member: &MemberName, data_id: DataId) -> Result<String, SettingsError> {
    let name = member.as_str();
    let fits = !name.is_empty() && name.len() <= MAX_NAME - DATA_ID_SUFFIX;
    if !fits || !name.chars().all(|c| c.is_ascii_graphic()) {
        return Err(SettingsError::InvalidName {
            what: "name",
            name: name.to_owned(),
            why: "must be 1 to 46 printable ASCII characters without spaces",
        });
    }
    Ok(howdah_core::cluster::sync::Standby { member: member.clone(), data_id }.application_name())
}

/// Member and data id in an application name. `None` if Howdah did not create the name.
pub fn parse_application_name(text: &str) -> Option<(MemberName, DataId)> {
    let (member, id) = text.rsplit_once('-')?;
    let hex = id.len() == 16 && id.bytes().all(|b| b.is_ascii_hexdigit());
    let id = if hex { id.parse().ok()? } else { return None };
    (!member.is_empty()).then(|| (MemberName::from(member), id))
}
