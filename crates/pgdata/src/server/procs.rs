//! Identifies the child processes of a postmaster by their process titles.
//!
//! The agent provides the process list. A promise requires proof that no WAL receiver is running.
//! The visibility barrier requires proof that no session began before the HBA file was reloaded.
//! A child that has not set its title yet ([`Kind::Unnamed`]) could be either, so both proofs
//! wait for it.

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proc {
    pub pid: i32,
    pub ppid: i32,
    /// The command line. PostgreSQL's child processes replace it with their title.
    pub title: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Receives WAL from an upstream server.
    WalReceiver,
    /// Serves a replication connection, for example of a standby or a base backup.
    WalSender,
    /// Replays WAL.
    Startup,
    /// Serves a client session.
    Client,
    Checkpointer,
    /// Another process of PostgreSQL.
    Auxiliary,
    /// Forked so recently that it has no title yet, or a zombie.
    Unnamed,
}

/// Title prefixes of processes that serve no client.
const AUXILIARY: [&str; 22] = [
    "background writer",
    "bgwriter",
    "walwriter",
    "walsummarizer",
    "autovacuum launcher",
    "autovacuum worker",
    "archiver",
    "logger",
    "stats collector",
    "logical replication launcher",
    "logical replication worker",
    "logical replication apply worker",
    "logical replication parallel apply worker",
    "logical replication tablesync worker",
    "logical replication sequencesync worker",
    "REPACK decoding worker",
    "slotsync worker",
    "io worker",
    "parallel worker",
    // PostgreSQL does not start these workers of extensions again after they were ended.
    "autoprewarm leader",
    "autoprewarm worker",
    "pg_wait_sampling collector",
];

/// Kind of the process with this title. `cluster_name` is the setting that the server started with.
pub fn kind(title: &str, cluster_name: &str) -> Kind {
    let Some(rest) = title.strip_prefix("postgres: ") else {
        return Kind::Unnamed;
    };
    let named = rest.strip_prefix(cluster_name).and_then(|r| r.strip_prefix(": "));
    let rest = match named {
        Some(rest) if !cluster_name.is_empty() => rest,
        _ => rest,
    };
    let is = |name: &str| {
        rest.strip_prefix(name).is_some_and(|after| after.is_empty() || after.starts_with(' '))
    };
    // A role can have the name of a server process.
    let activity = activity_of_connection(rest);
    if is("walsender") && activity.is_none_or(is_replication) {
        Kind::WalSender
    } else if activity.is_some() {
        Kind::Client
    } else if is("walreceiver") {
        Kind::WalReceiver
    } else if is("startup") {
        Kind::Startup
    } else if is("checkpointer") {
        Kind::Checkpointer
    } else if AUXILIARY.iter().any(|name| is(name)) {
        Kind::Auxiliary
    } else {
        Kind::Client
    }
}

/// If the process serves a connection, its title contains `[local]` or `HOST(PORT)`, and then what it does.
fn activity_of_connection(title: &str) -> Option<&str> {
    let is_peer = |word: &str| {
        let port = word.strip_suffix(')').and_then(|word| word.rsplit_once('('));
        word == "[local]" || port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    // The names of the role and the database come first, and can look like a peer.
    let peer = title.rsplit(' ').find(|word| is_peer(word))?;
    let (_, activity) = title.rsplit_once(peer)?;
    Some(activity.trim_start())
}

/// Whether a WAL sender does this, rather than a client whose role is called `walsender`.
fn is_replication(activity: &str) -> bool {
    let first = activity.split(' ').next().unwrap_or_default();
    let commands = [
        "streaming",
        "sending",
        "IDENTIFY_SYSTEM",
        "BASE_BACKUP",
        "START_REPLICATION",
        "TIMELINE_HISTORY",
        "CREATE_REPLICATION_SLOT",
        "READ_REPLICATION_SLOT",
        "DROP_REPLICATION_SLOT",
        "ALTER_REPLICATION_SLOT",
        "UPLOAD_MANIFEST",
    ];
    commands.contains(&first)
}

/// The child processes of one postmaster.
pub struct Children<'a> {
    list: Vec<(&'a Proc, Kind)>,
}

impl<'a> Children<'a> {
    /// Selects the children of `postmaster` from a process list.
    pub fn of(postmaster: i32, cluster_name: &str, list: &'a [Proc]) -> Self {
        let children = list.iter().filter(|p| p.ppid == postmaster);
        Self { list: children.map(|p| (p, kind(&p.title, cluster_name))).collect() }
    }

    pub fn all(&self) -> impl Iterator<Item = (&'a Proc, Kind)> {
        self.list.iter().copied()
    }

    pub fn archiver(&self) -> Option<i32> {
        let mut auxiliary = self.all().filter(|(_, kind)| *kind == Kind::Auxiliary);
        auxiliary
            .find(|(process, _)| process.title.split(' ').any(|word| word == "archiver"))
            .map(|(process, _)| process.pid)
    }

    /// Process ids of all children of this kind.
    pub fn pids(&self, kind: Kind) -> Vec<i32> {
        self.list.iter().filter(|(_, k)| *k == kind).map(|(p, _)| p.pid).collect()
    }

    pub fn walreceivers(&self) -> Vec<i32> {
        self.pids(Kind::WalReceiver)
    }

    pub fn walsenders(&self) -> Vec<i32> {
        self.pids(Kind::WalSender)
    }

    pub fn clients(&self) -> Vec<i32> {
        self.pids(Kind::Client)
    }

    /// The process that replays WAL.
    pub fn startup(&self) -> Option<i32> {
        self.pids(Kind::Startup).first().copied()
    }

    /// The WAL receivers, and the children that could still become one.
    pub fn possible_walreceivers(&self) -> Vec<i32> {
        [Kind::WalReceiver, Kind::Unnamed].map(|kind| self.pids(kind)).concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_processes_by_title() {
        for (title, cluster, expected) in [
            ("postgres: demo: walreceiver streaming 0/3000060", "demo", Kind::WalReceiver),
            ("postgres: walreceiver ", "", Kind::WalReceiver),
            ("postgres: walreceiver", "demo", Kind::WalReceiver),
            ("postgres: demo: walsender rep 10.0.0.2(1) streaming 0/1", "demo", Kind::WalSender),
            ("postgres: demo: startup recovering 0000000100000003", "demo", Kind::Startup),
            ("postgres: startup", "", Kind::Startup),
            ("postgres: demo: checkpointer ", "demo", Kind::Checkpointer),
            ("postgres: demo: autovacuum worker shop", "demo", Kind::Auxiliary),
            ("postgres: demo: io worker 2", "demo", Kind::Auxiliary),
            ("postgres: demo: alice shop 10.0.0.9(4711) idle", "demo", Kind::Client),
            ("postgres: demo: alice shop [local] INSERT waiting for 0/1", "demo", Kind::Client),
            ("postgres: a: b: walreceiver", "a: b", Kind::WalReceiver),
            ("postgres: startups shop [local] idle", "", Kind::Client),
            ("postgres: demo: archiver shop [local] idle", "demo", Kind::Client),
            ("postgres: demo: logger shop 10.0.0.9(4711) SELECT", "demo", Kind::Client),
            ("postgres: demo: startup shop [local] INSERT", "demo", Kind::Client),
            ("postgres: demo: walreceiver shop fe80::1%eth0(4711) idle", "demo", Kind::Client),
            ("postgres: demo: walsender shop [local] idle in transaction", "demo", Kind::Client),
            ("postgres: demo: walsender rep [local] sending backup \"x\"", "demo", Kind::WalSender),
            ("/usr/lib/postgresql/15/bin/postgres -D /pg", "demo", Kind::Unnamed),
            ("postgres: walsender [local] streaming shop [local] idle", "", Kind::Client),
            ("", "demo", Kind::Unnamed),
        ] {
            assert_eq!(kind(title, cluster), expected, "{title:?} in {cluster:?}");
        }
    }

    #[test]
    fn children_of_other_postmasters_are_ignored() {
        let proc = |pid, ppid, title: &str| Proc { pid, ppid, title: title.to_owned() };
        let mut list = vec![
            proc(10, 1, "/usr/lib/postgresql/15/bin/postgres -D /pg"),
            proc(11, 10, "postgres: demo: startup recovering 0000000100000003"),
            proc(12, 10, "postgres: demo: walsender rep 10.0.0.2(1) streaming 0/1"),
            proc(13, 10, "postgres: demo: alice shop [local] idle"),
            proc(21, 20, "postgres: demo: walreceiver streaming 0/1"),
        ];
        let children = Children::of(10, "demo", &list);
        assert!(children.possible_walreceivers().is_empty());
        assert_eq!(children.startup(), Some(11));
        assert_eq!((children.walsenders(), children.clients()), (vec![12], vec![13]));
        assert_eq!(Children::of(20, "demo", &list).walreceivers(), [21]);
        list.push(proc(14, 10, "/usr/lib/postgresql/15/bin/postgres -D /pg"));
        assert_eq!(Children::of(10, "demo", &list).possible_walreceivers(), [14]);
    }
}
