//! The table of all keys, in the order in which they usually appear in a file.

use super::Key;

/// What is necessary before a change of a key takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeRequires {
    /// A reload of howdah.
    Reload,
    /// A restart of howdah.
    Restart,
    /// A new cluster: an existing one has the value in its replicated log or its data.
    NewCluster,
}

impl ChangeRequires {
    pub fn as_str(self) -> &'static str {
        match self {
            ChangeRequires::Reload => "reload",
            ChangeRequires::Restart => "restart",
            ChangeRequires::NewCluster => "new cluster",
        }
    }
}

const fn key(
    path: &'static str,
    kind: &'static str,
    default: &'static str,
    change_requires: ChangeRequires,
    meaning: &'static str,
) -> Key {
    Key { path, kind, default, change_requires, meaning }
}

use ChangeRequires::{NewCluster, Reload, Restart};

#[rustfmt::skip]
pub const KEYS: &[Key] = &[
    key("scope", "name", "required", Restart, "Name of the cluster. At most 63 letters, digits, `-`, `_` and `.`."),
    key("name", "name", "required", Restart, "Name of this member, unique in the cluster. At most 46 characters."),
    key("profile", "`default` or `fast`", "`default`", Restart, "Timers of Raft, and the default `ttl` of a new cluster: 5 s or 2 s."),
    key("user", "name", "`postgres`", Restart, "If root starts Howdah, the agent and PostgreSQL run as this OS user."),
    key("insecure", "boolean", "`false`", Restart, "Allows access without authentication: to REST and, if `tls` is not set, also to gRPC. Anyone who can connect can then control the cluster."),
    key("stop_timeout", "duration", "`60s`", Restart, "An orderly stop of PostgreSQL may make no progress for this time. At least 1 s."),
    key("handover_timeout", "duration", "2 × ttl", Restart, "When Howdah stops on the leader, it can begin a switchover only within this time. At least 1 s."),
    key("log.level", "`error`, `warn`, `info`, `debug` or `trace`", "`info`", Restart, "Level of Howdah's log on stderr. The variable `HOWDAH_LOG` overrides it, and can set the level of single modules."),
    key("log.type", "`plain` or `json`", "`plain`", Restart, "Format of Howdah's log. `howdah run --log-format` (`text` or `json`) overrides it."),
    key("raft.data_dir", "absolute path", "required", Restart, "Directory of the replicated log. It must not contain PostgreSQL's data directory, or be inside it."),
    key("raft.self_addr", "HOST:PORT", "required", Restart, "Address at which the other members and the commands connect to this member (gRPC)."),
    key("raft.bind_addr", "IP:PORT", "the address in `raft.self_addr`; if it contains a host name, all addresses with the same port", Restart, "Address on which the gRPC port listens."),
    key("raft.partner_addrs", "list of HOST:PORT", "none", Restart, "The `self_addr` of the other members, in any order."),
    key("restapi.listen", "IP:PORT", "the IP address in `raft.bind_addr`, port 8008", Restart, "Address on which the REST port listens."),
    key("restapi.connect_address", "HOST:PORT", "the host in `raft.self_addr`, the port in `restapi.listen`", Restart, "Address at which others connect to the REST port."),
    key("restapi.tls", "boolean", "`false`", Restart, "Requires TLS for REST, with the member's certificate."),
    key("restapi.anonymous", "list of `health`, `metrics`, `questions`; or `none`", "`health, metrics`", Restart, "Requests from other machines that are answered without authentication. `questions` means all GET requests. See docs/rest.md."),
    key("restapi.authentication.username", "name", "none", Restart, "User name of an operator, for HTTP basic authentication as in Patroni."),
    key("restapi.authentication.password", "text", "none", Restart, "Password of this user."),
    key("restapi.authentication.password_file", "path", "none", Restart, "File with the password. Other users must not be able to read it."),
    key("proxy.read_write", "IP:PORT", "closed", Restart, "Address of the proxy's read-write port, which leads to the primary. Usually port 5000."),
    key("proxy.read_only", "IP:PORT", "closed", Restart, "Address of the read-only port, which leads to a standby. Usually port 5001."),
    key("proxy.any", "IP:PORT", "closed", Restart, "Address of the port that leads to any running server. Usually port 5002."),
    key("proxy.agent_check", "IP:PORT", "closed", Restart, "Address of the port for HAProxy's agent check. It does not need the other ports. See `howdah haproxy config --agent-port`."),
    key("proxy.hold_timeout", "duration", "`30s`", Restart, "How long a new connection waits for a suitable server before it gets an error."),
    key("proxy.hold_limit", "number", "1000", Restart, "Maximum number of waiting connections, for each port."),
    key("proxy.max_connections", "number", "10000", Restart, "Maximum number of connections, for each port. Each needs two open files."),
    key("proxy.idle_timeout", "duration", "never", Restart, "Ends sessions without any traffic for this time. 0 means never."),
    key("proxy.max_lag", "size", "16MB", Restart, "A standby with a larger lag gets no new connections from the read-only port."),
    key("proxy.primary_reads", "`never`, `fallback` or `always`", "`never`", Restart, "Whether the read-only port may lead to the primary: never, only if no standby is suitable, or in the same way as to a standby."),
    key("proxy.accept_proxy_protocol", "boolean", "`false`", Restart, "Requires that clients send a PROXY header, version 1 or 2. Use this behind a load balancer that sends it."),
    key("proxy.send_proxy_protocol", "boolean", "`false`", Restart, "Sends a PROXY header, version 2, to the server. PostgreSQL itself does not support this."),
    key("proxy.threads", "number", "one per core, at most 4", Restart, "Threads for the proxy's sessions."),
    key("pgbouncer.addresses", "list of HOST:PORT or DIRECTORY:PORT", "none", Restart, "PgBouncers that this member pauses during a switchover, and that it reconnects after a failover. See docs/proxy.md."),
    key("pgbouncer.username", "role", "`pgbouncer`", Restart, "One of PgBouncer's `admin_users`. Over a socket, `pgbouncer` needs no password if PgBouncer runs as the same OS user as Howdah."),
    key("pgbouncer.password", "text", "none", Restart, "Password of this user."),
    key("pgbouncer.password_file", "path", "none", Restart, "File with the password. Other users must not be able to read it."),
    key("pgbouncer.pause_timeout", "duration", "`1500ms`", Restart, "How long a switchover waits for open transactions. At most 60 s."),
    key("tls.ca", "absolute path", "required", Restart, "Certificates of the accepted CAs, in PEM format. Use two while you replace the CA. Howdah reloads this file automatically."),
    key("tls.cert", "absolute path", "required", Restart, "Certificate of this member, in PEM format. It must contain the URI `howdah://SCOPE/member/NAME`. Howdah reloads this file automatically."),
    key("tls.key", "absolute path", "required", Restart, "Private key of the certificate, in PEM format. Other users must not be able to read it. Howdah reloads this file automatically."),
    key("tls.ca_key", "absolute path", "none", Restart, "Private key of a CA in `tls.ca`, in PEM format. With it, this member renews its certificate itself. Other users must not be able to read it."),
    key("vip.address", "ADDRESS[/BITS]", "none", Restart, "Virtual address, which only the primary's machine has. Without BITS, the network consists of this address only."),
    key("vip.interface", "name of an interface", "none", Restart, "Network interface for the virtual address. Howdah must be started as root, or with CAP_NET_ADMIN and CAP_NET_RAW."),
    key("postgresql.listen", "HOST[,HOST...][:PORT]", "`127.0.0.1:5432`", Restart, "Addresses on which PostgreSQL listens. `*` means all."),
    key("postgresql.connect_address", "HOST[:PORT]", "the host in `raft.self_addr`, PostgreSQL's port", Restart, "Address at which clients and the other members connect to this PostgreSQL server. It must not lead through a proxy."),
    key("postgresql.data_dir", "absolute path", "required", Restart, "PostgreSQL's data directory. At most 88 bytes; 87 if the port has five digits. Howdah creates files beside it, such as `<data_dir>.howdah` and `<data_dir>.sock`."),
    key("postgresql.bin_dir", "absolute path", "the newest PostgreSQL on this machine", Restart, "Directory of `postgres`, `initdb`, `pg_basebackup`, `pg_rewind` and `pg_controldata`."),
    key("postgresql.authentication.superuser.username", "role", "`postgres`", Restart, "Role of the agent, which logs in through the local socket with peer authentication."),
    key("postgresql.authentication.superuser.password", "text", "none", Restart, "Not needed, because the socket requires no password."),
    key("postgresql.authentication.superuser.password_file", "path", "none", Restart, "File with the password. Other users must not be able to read it."),
    key("postgresql.authentication.replication.username", "role", "`replicator`", Restart, "Role for replication and for copies."),
    key("postgresql.authentication.replication.password", "text", "generated by the cluster", Reload, "Password of this role."),
    key("postgresql.authentication.replication.password_file", "path", "none", Reload, "File with the password. Other users must not be able to read it."),
    key("postgresql.authentication.rewind.username", "role", "`rewinder`", Restart, "Role for `pg_rewind`."),
    key("postgresql.authentication.rewind.password", "text", "generated by the cluster", Reload, "Password of this role."),
    key("postgresql.authentication.rewind.password_file", "path", "none", Reload, "File with the password. Other users must not be able to read it."),
    key("postgresql.authentication.monitoring.username", "role", "none", Reload, "Role for monitoring programs. The leader creates it with the privileges of `pg_monitor` only. Unless `pg_hba` says otherwise, it can log in only from the member's own machine."),
    key("postgresql.authentication.monitoring.password", "text", "none", Reload, "Password of this role."),
    key("postgresql.authentication.monitoring.password_file", "path", "none", Reload, "File with the password. Other users must not be able to read it."),
    key("postgresql.parameters.NAME", "as in postgresql.conf", "the cluster's value, or the default of Howdah or PostgreSQL", Reload, "PostgreSQL parameter of this member. It overrides the cluster's value."),
    key("postgresql.pg_hba", "list of lines", "none", Reload, "Lines for this member's `pg_hba.conf`, after those of Howdah. They replace the cluster's lines. In a cluster that version 0.1.0 created, they are added after the cluster's lines instead."),
    key("postgresql.pg_ident", "list of lines", "none", Reload, "Lines for this member's `pg_ident.conf`, after those of Howdah. The map name `howdah` is reserved."),
    key("bootstrap.dcs.ttl", "duration", "5 s, or 2 s with `profile: fast`", NewCluster, "Time to live of the leader's lease. At least 2 s with `profile: fast`, otherwise at least 4.7 s, because Raft's timers are slower."),
    key("bootstrap.dcs.maximum_lag_on_failover", "size", "`1MB`", NewCluster, "With asynchronous replication, a standby with a larger lag does not become the leader automatically."),
    key("bootstrap.dcs.primary_start_timeout", "duration", "`300s`", NewCluster, "How long the leader may try to restart a crashed PostgreSQL if no synchronous standby can take over. 0 means an immediate failover."),
    key("bootstrap.dcs.synchronous_mode", "`off`, `on` or `quorum`", "`off`", NewCluster, "Whether commits wait for standbys: for those that Howdah chooses (`on`), or for the required number of any of them (`quorum`)."),
    key("bootstrap.dcs.synchronous_mode_strict", "boolean", "`false`", NewCluster, "Commits wait even if no synchronous standby is available. By default, they then do not wait, and `howdah list` reports this."),
    key("bootstrap.dcs.synchronous_node_count", "whole number", "`1`", NewCluster, "Number of standbys that a commit waits for."),
    key("bootstrap.dcs.maximum_lag_on_syncnode", "size, or -1", "`-1`", NewCluster, "Commits do not wait for a standby with a larger lag. -1 means no limit."),
    key("bootstrap.dcs.postgresql.use_pg_rewind", "boolean", "`true`", NewCluster, "Rewinds a diverged member with `pg_rewind` if possible. Otherwise, its data is always copied from the leader."),
    key("bootstrap.dcs.postgresql.use_slots", "boolean", "`true`", NewCluster, "Creates a replication slot for each member."),
    key("bootstrap.dcs.postgresql.parameters.NAME", "as in postgresql.conf", "the default of Howdah or PostgreSQL", NewCluster, "PostgreSQL parameter of all members."),
    key("bootstrap.dcs.postgresql.pg_hba", "list of lines", "local sockets; TCP from the same machine with a password", NewCluster, "Lines for `pg_hba.conf`, after Howdah's own lines, on all members that do not set `postgresql.pg_hba`."),
    key("bootstrap.initdb", "list of options", "`[encoding: UTF8, data-checksums]`", NewCluster, "Options for `initdb`."),
    key("bootstrap.pg_hba", "list of lines", "none", NewCluster, "Used if `bootstrap.dcs.postgresql.pg_hba` is not set, and only for data that Howdah creates. An existing data directory keeps the lines of its `pg_hba.conf`."),
    key("tags.nofailover", "boolean", "`false`", Reload, "This member never wins an election or a switchover. It can be the first leader of a new cluster."),
    key("tags.noloadbalance", "boolean", "`false`", Reload, "The read-only port does not lead to this member."),
    key("tags.clonefrom", "boolean", "`false`", Reload, "No effect, because members copy only the leader's data."),
    key("tags.nosync", "boolean", "`false`", Reload, "This member never becomes a synchronous standby."),
    key("tags.sync_priority", "whole number", "`1`", Reload, "With `synchronous_mode: on`, standbys with higher values are chosen first. 0 means `nosync`, unless that tag is `false`."),
    key("tags.failover_priority", "whole number", "`1`", Reload, "Among equal candidates, the one with the highest value becomes the leader. 0 means `nofailover`, unless that tag is `false`."),
    key("tags.NAME", "text, number or boolean", "none", Reload, "Any other tag. The commands show it, and REST requests can select members by it."),
];
