//! The table of all keys, in the order in which they usually appear in a file.

use super::ChangeRequires::{self, NewCluster, Reload, Restart};
use super::Key;
use super::Kind::{
    self, Boolean, Choice, Command, Listen, Millis, Name, Number, Path, Pem, Size, Text,
};
use super::Unset::{self, Derived, Fixed, Nothing, Required};

/// A key that has the same name and meaning in Patroni.
const fn key(
    path: &'static str,
    kind: Kind,
    unset: Unset,
    change_requires: ChangeRequires,
    meaning: &'static str,
) -> Key {
    Key { path, kind, unset, change_requires, is_in_patroni: true, meaning }
}

/// A key that only Howdah has.
const fn own(
    path: &'static str,
    kind: Kind,
    unset: Unset,
    change_requires: ChangeRequires,
    meaning: &'static str,
) -> Key {
    Key { is_in_patroni: false, ..key(path, kind, unset, change_requires, meaning) }
}

const fn at_least(ms: u64) -> Kind {
    Millis(ms, u64::MAX)
}

const ANY_NUMBER: Kind = Number(i64::MIN, i64::MAX);
const U32: i64 = u32::MAX as i64;
const I32: i64 = i32::MAX as i64;
const PASSWORD_FILE: &str = "File with the password. Other users must not be able to read it.";

#[rustfmt::skip]
pub const KEYS: &[Key] = &[
    key("scope", Name(63), Required("write the cluster's name, for example `scope: demo`"), Restart, "Name of the cluster."),
    // PostgreSQL truncates application_name to 63 bytes. Standbys append a dash and a data id to the member's name.
    key("name", Name(46), Required("write this member's name, for example `name: n1`"), Restart, "Name of this member, unique in the cluster."),
    own("profile", Choice(&["default", "fast"]), Fixed("default"), Restart, "Timers of Raft, and the default `ttl` of a new cluster: 5 s or 2 s."),
    own("user", Text("name"), Fixed("postgres"), Restart, "If root starts Howdah, the agent and PostgreSQL run as this OS user."),
    own("insecure", Boolean, Fixed("false"), Restart, "Allows access without authentication: to REST and, if `tls` is not set, also to gRPC. Anyone who can connect can then control the cluster."),
    own("stop_timeout", at_least(1000), Fixed("60s"), Restart, "An orderly stop of PostgreSQL may make no progress for this time."),
    own("handover_timeout", at_least(1000), Derived("2 × ttl"), Restart, "When Howdah stops on the leader, it can begin a switchover only within this time."),
    key("log.level", Choice(&["error|critical", "warn|warning", "info", "debug", "trace"]), Fixed("info"), Restart, "Level of Howdah's log on stderr. The variable `HOWDAH_LOG` overrides it, and can set the level of single modules."),
    key("log.type", Choice(&["plain", "json"]), Fixed("plain"), Restart, "Format of Howdah's log. `howdah run --log-format` (`text` or `json`) overrides it."),
    key("log.dir", Text("path"), Nothing, Restart, "Directory in which `howdah.log` gets a copy of the agent's log."),
    key("log.file_num", ANY_NUMBER, Fixed("4"), Restart, "Number of full files that are kept, as `howdah.log.1` and so on; at least 1 and at most 1000."),
    key("log.file_size", Size, Fixed("25000000"), Restart, "Size at which a new file begins; at least 64 kB."),
    key("log.mode", Text("file mode"), Fixed("0600"), Restart, "Mode of these files."),
    key("raft.data_dir", Path, Required("write a directory for the Raft log"), Restart, "Directory of the replicated log. It must not contain PostgreSQL's data directory, or be inside it."),
    key("raft.self_addr", Text("HOST:PORT"), Required("write HOST:PORT at which the other members connect to this one"), Restart, "Address at which the other members and the commands connect to this member (gRPC)."),
    key("raft.bind_addr", Listen, Derived("the address in `raft.self_addr`; if it contains a host name, all addresses with the same port"), Restart, "Address on which the gRPC port listens."),
    key("raft.partner_addrs", Text("list of HOST:PORT"), Nothing, Restart, "The `self_addr` of the other members, in any order."),
    key("raft.password", Text("text"), Nothing, Restart, "Secret of all members, from which they [derive their certificates](security.md#certificates-from-a-password) if `tls` is not set."),
    own("raft.password_file", Text("path"), Nothing, Restart, PASSWORD_FILE),
    key("restapi.listen", Text("HOST:PORT"), Derived("the IP address in `raft.bind_addr`, port 8008"), Restart, "Address on which the REST port listens."),
    key("restapi.connect_address", Text("HOST:PORT"), Derived("the host in `raft.self_addr`, the port in `restapi.listen`"), Restart, "Address at which others connect to the REST port."),
    own("restapi.tls", Boolean, Fixed("false"), Restart, "Requires TLS for REST, with the member's certificate."),
    key("restapi.certfile", Pem, Nothing, Restart, "Requires TLS for REST, with this certificate instead of the member's. `howdah reload` reads the files again."),
    key("restapi.keyfile", Pem, Nothing, Restart, "Its private key, unless `certfile` contains it."),
    key("restapi.cafile", Pem, Nothing, Restart, "CAs of the clients, for `verify_client`."),
    key("restapi.verify_client", Choice(&["none", "optional", "required"]), Fixed("none"), Restart, "Requires a certificate from `cafile` for commands (`optional`), or for all requests. Without `authentication`, it gives the role operator."),
    key("restapi.allowlist", Text("list of addresses, networks or names"), Nothing, Restart, "Commands are accepted only from these clients. They still need credentials."),
    key("restapi.allowlist_include_members", Boolean, Fixed("false"), Restart, "Adds the hosts in the `restapi.connect_address` of all members to this list."),
    own("restapi.anonymous", Text("list of `health`, `metrics`, `questions`; or `none`"), Fixed("health, metrics"), Restart, "Requests from other machines that are answered without authentication. `questions` means all GET requests. See docs/rest.md."),
    key("restapi.authentication.username", Text("name"), Nothing, Restart, "User name of an operator, for HTTP basic authentication as in Patroni."),
    key("restapi.authentication.password", Text("text"), Nothing, Restart, "Password of this user."),
    own("restapi.authentication.password_file", Text("path"), Nothing, Restart, PASSWORD_FILE),
    own("proxy.read_write", Listen, Derived("closed"), Restart, "Address of the proxy's read-write port, which leads to the primary. Usually port 5000."),
    own("proxy.read_only", Listen, Derived("closed"), Restart, "Address of the read-only port, which leads to a standby. Usually port 5001."),
    own("proxy.any", Listen, Derived("closed"), Restart, "Address of the port that leads to any running server. Usually port 5002."),
    own("proxy.agent_check", Listen, Derived("closed"), Restart, "Address of the port for HAProxy's agent check. It does not need the other ports. See `howdah haproxy config --agent-port`."),
    own("proxy.hold_timeout", at_least(0), Fixed("30s"), Restart, "How long a new connection waits for a suitable server before it gets an error."),
    own("proxy.hold_limit", Number(0, i64::MAX), Fixed("1000"), Restart, "Maximum number of waiting connections, for each port."),
    own("proxy.max_connections", Number(1, i64::MAX), Fixed("10000"), Restart, "Maximum number of connections, for each port. Each needs two open files."),
    own("proxy.idle_timeout", at_least(0), Fixed("0"), Restart, "Ends sessions without any traffic for this time. 0 means never."),
    own("proxy.max_lag", Size, Fixed("16MB"), Restart, "A standby with a larger lag gets no new connections from the read-only port."),
    own("proxy.primary_reads", Choice(&["never", "fallback", "always"]), Fixed("never"), Restart, "Whether the read-only port may lead to the primary: never, only if no standby is suitable, or in the same way as to a standby."),
    own("proxy.accept_proxy_protocol", Boolean, Fixed("false"), Restart, "Requires that clients send a PROXY header, version 1 or 2. Use this behind a load balancer that sends it."),
    own("proxy.send_proxy_protocol", Boolean, Fixed("false"), Restart, "Sends a PROXY header, version 2, to the server. PostgreSQL itself does not support this."),
    own("proxy.threads", Number(1, i64::MAX), Derived("one per core, at most 4"), Restart, "Threads for the proxy's sessions."),
    own("pgbouncer.addresses", Text("list of HOST:PORT or DIRECTORY:PORT"), Nothing, Restart, "PgBouncers that this member pauses during a switchover, and that it reconnects after a failover. See docs/proxy.md."),
    own("pgbouncer.username", Text("role"), Fixed("pgbouncer"), Restart, "One of PgBouncer's `admin_users`. Over a socket, `pgbouncer` needs no password if PgBouncer runs as the same OS user as Howdah."),
    own("pgbouncer.password", Text("text"), Nothing, Restart, "Password of this user."),
    own("pgbouncer.password_file", Text("path"), Nothing, Restart, PASSWORD_FILE),
    own("pgbouncer.pause_timeout", Millis(1, 60_000), Fixed("1500ms"), Restart, "How long a switchover waits for open transactions."),
    own("tls.ca", Pem, Required("write the path of a file, for example /etc/howdah/tls/ca.crt"), Restart, "Certificates of the accepted CAs, in PEM format. Use two while you replace the CA. The section is not needed with `raft.password`. Howdah reloads this file automatically."),
    own("tls.cert", Pem, Required("write the path of a file, for example /etc/howdah/tls/tls.crt"), Restart, "Certificate of this member, in PEM format. It must contain the URI `howdah://SCOPE/member/NAME`. Howdah reloads this file automatically."),
    own("tls.key", Pem, Required("write the path of a file, for example /etc/howdah/tls/tls.key"), Restart, "Private key of the certificate, in PEM format. Other users must not be able to read it. Howdah reloads this file automatically."),
    own("tls.ca_key", Pem, Nothing, Restart, "Private key of a CA in `tls.ca`, in PEM format. With it, this member renews its certificate itself. Other users must not be able to read it."),
    own("vip.address", Text("ADDRESS[/BITS]"), Required("write ADDRESS/BITS, for example 10.0.0.100/24"), Restart, "Virtual address, which only the primary's machine has. Without BITS, the network consists of this address only. The section is optional."),
    own("vip.interface", Text("name of an interface"), Required("write the network interface for the address, for example eth0"), Restart, "Network interface for the virtual address. Howdah must be started as root, or with CAP_NET_ADMIN and CAP_NET_RAW."),
    key("postgresql.listen", Text("HOST[,HOST...][:PORT]"), Fixed("127.0.0.1:5432"), Restart, "Addresses on which PostgreSQL listens. `*` means all."),
    key("postgresql.connect_address", Text("HOST[:PORT]"), Derived("the host in `raft.self_addr`, PostgreSQL's port"), Restart, "Address at which clients and the other members connect to this PostgreSQL server. It must not lead through a proxy."),
    key("postgresql.data_dir", Path, Required("write the path of PostgreSQL's data directory"), Restart, "PostgreSQL's data directory. At most 88 bytes; 87 if the port has five digits. Howdah creates files beside it, such as `<data_dir>.howdah` and `<data_dir>.sock`."),
    key("postgresql.bin_dir", Path, Derived("the newest PostgreSQL on this machine"), Restart, "Directory of `postgres`, `initdb`, `pg_basebackup`, `pg_rewind` and `pg_controldata`."),
    key("postgresql.config_dir", Path, Nothing, Restart, "If existing data has no `postgresql.conf`, the files in this directory are copied into it once."),
    key("postgresql.authentication.superuser.username", Text("role"), Fixed("postgres"), Restart, "Role of the agent, which logs in through the local socket with peer authentication."),
    key("postgresql.authentication.superuser.password", Text("text"), Nothing, Restart, "Password that this role gets when the cluster is created. The agent does not need it."),
    own("postgresql.authentication.superuser.password_file", Text("path"), Nothing, Restart, PASSWORD_FILE),
    key("postgresql.authentication.replication.username", Text("role"), Fixed("replicator"), Restart, "Role for replication and for copies."),
    key("postgresql.authentication.replication.password", Text("text"), Derived("generated by the cluster"), Reload, "Password of this role."),
    own("postgresql.authentication.replication.password_file", Text("path"), Nothing, Reload, PASSWORD_FILE),
    key("postgresql.authentication.replication.sslmode", Text("as in libpq"), Nothing, Restart, "Option for connections to other members, if PostgreSQL does not use Howdah's certificates."),
    key("postgresql.authentication.replication.sslcert", Text("as in libpq"), Nothing, Restart, "See `sslmode`."),
    key("postgresql.authentication.replication.sslkey", Text("as in libpq"), Nothing, Restart, "See `sslmode`."),
    key("postgresql.authentication.replication.sslrootcert", Text("as in libpq"), Nothing, Restart, "See `sslmode`."),
    key("postgresql.authentication.replication.sslcrl", Text("as in libpq"), Nothing, Restart, "See `sslmode`."),
    key("postgresql.authentication.replication.sslcrldir", Text("as in libpq"), Nothing, Restart, "See `sslmode`."),
    key("postgresql.authentication.replication.sslnegotiation", Text("as in libpq"), Nothing, Restart, "See `sslmode`."),
    key("postgresql.authentication.replication.gssencmode", Text("as in libpq"), Nothing, Restart, "See `sslmode`."),
    key("postgresql.authentication.replication.channel_binding", Text("as in libpq"), Nothing, Restart, "See `sslmode`."),
    key("postgresql.authentication.rewind.username", Text("role"), Fixed("rewinder"), Restart, "Role for `pg_rewind`."),
    key("postgresql.authentication.rewind.password", Text("text"), Derived("generated by the cluster"), Reload, "Password of this role."),
    own("postgresql.authentication.rewind.password_file", Text("path"), Nothing, Reload, PASSWORD_FILE),
    own("postgresql.authentication.monitoring.username", Text("role"), Fixed("monitoring"), Reload, "Role for monitoring programs, if this section exists. The leader creates it with the privileges of `pg_monitor` only. Unless `pg_hba` says otherwise, it can log in only from the member's own machine."),
    own("postgresql.authentication.monitoring.password", Text("text"), Nothing, Reload, "Password of this role."),
    own("postgresql.authentication.monitoring.password_file", Text("path"), Nothing, Reload, PASSWORD_FILE),
    key("postgresql.parameters.NAME", Text("as in postgresql.conf"), Derived("the cluster's value, or the default of Howdah or PostgreSQL"), Reload, "PostgreSQL parameter of this member. It overrides the cluster's value."),
    key("postgresql.pg_hba", Text("list of lines"), Nothing, Reload, "Lines for this member's `pg_hba.conf`, after those of Howdah. They replace the cluster's lines. In a cluster that version 0.1.0 created, they are added after the cluster's lines instead."),
    key("postgresql.pg_ident", Text("list of lines"), Nothing, Reload, "Lines for this member's `pg_ident.conf`, after those of Howdah. The map name `howdah` is reserved."),
    key("postgresql.basebackup", Text("list of options"), Nothing, Restart, "Options for `pg_basebackup`, such as `max-rate: 100M` or `waldir: PATH`."),
    key("postgresql.create_replica_methods", Text("list of names"), Nothing, Reload, "[Commands](scripts.md#creating-data) that fill the empty data directory of a standby, before `pg_basebackup` is tried."),
    key("postgresql.callbacks.on_start", Command, Nothing, Reload, "[Script](scripts.md) that runs when PostgreSQL has started."),
    key("postgresql.callbacks.on_stop", Command, Nothing, Reload, "Script that runs when PostgreSQL has stopped."),
    key("postgresql.callbacks.on_restart", Command, Nothing, Reload, "Script that runs when PostgreSQL has restarted in the same role."),
    key("postgresql.callbacks.on_reload", Command, Nothing, Reload, "Script that runs when the configuration was reloaded."),
    key("postgresql.callbacks.on_role_change", Command, Nothing, Reload, "Script that runs when PostgreSQL has become the primary or a standby."),
    key("postgresql.pre_promote", Command, Nothing, Reload, "Script that must succeed before a promotion."),
    key("postgresql.before_stop", Command, Nothing, Reload, "Script that runs before an orderly stop of PostgreSQL."),
    key("bootstrap.dcs.ttl", at_least(0), Derived("5 s, or 2 s with `profile: fast`"), NewCluster, "Time to live of the leader's lease. At least 2 s with `profile: fast`, otherwise at least 4.7 s, because Raft's timers are slower."),
    key("bootstrap.dcs.maximum_lag_on_failover", Size, Fixed("1MB"), NewCluster, "With asynchronous replication, a standby with a larger lag does not become the leader automatically."),
    key("bootstrap.dcs.primary_start_timeout", at_least(0), Fixed("300s"), NewCluster, "How long the leader may try to restart a crashed PostgreSQL if no synchronous standby can take over. 0 means an immediate failover."),
    key("bootstrap.dcs.synchronous_mode", Choice(&["off|false|no|0", "on|true|yes|1", "quorum"]), Fixed("off"), NewCluster, "Whether commits wait for standbys: for those that Howdah chooses (`on`), or for the required number of any of them (`quorum`)."),
    key("bootstrap.dcs.synchronous_mode_strict", Boolean, Fixed("false"), NewCluster, "Commits wait even if no synchronous standby is available. By default, they then do not wait, and `howdah list` reports this."),
    key("bootstrap.dcs.synchronous_node_count", Number(1, U32), Fixed("1"), NewCluster, "Number of standbys that a commit waits for."),
    key("bootstrap.dcs.maximum_lag_on_syncnode", Text("size, or -1"), Fixed("-1"), NewCluster, "Commits do not wait for a standby with a larger lag. -1 means no limit."),
    key("bootstrap.dcs.slots.NAME", Text("`type: physical`, or `type: logical` with `database` and `plugin`"), Nothing, NewCluster, "[Permanent replication slot](slots.md)."),
    key("bootstrap.dcs.postgresql.use_pg_rewind", Boolean, Fixed("true"), NewCluster, "Rewinds a diverged member with `pg_rewind` if possible. Otherwise, its data is always copied from the leader."),
    key("bootstrap.dcs.postgresql.use_slots", Boolean, Fixed("true"), NewCluster, "Creates a replication slot for each member."),
    key("bootstrap.dcs.postgresql.parameters.NAME", Text("as in postgresql.conf"), Derived("the default of Howdah or PostgreSQL"), NewCluster, "PostgreSQL parameter of all members."),
    key("bootstrap.dcs.postgresql.pg_hba", Text("list of lines"), Derived("local sockets; TCP from the same machine with a password"), NewCluster, "Lines for `pg_hba.conf`, after Howdah's own lines, on all members that do not set `postgresql.pg_hba`."),
    key("bootstrap.method", Text("`initdb`, or a name"), Fixed("initdb"), NewCluster, "[Command](scripts.md#creating-data) that creates the first data, for example from a backup."),
    key("bootstrap.initdb", Text("list of options"), Fixed("encoding=UTF8, data-checksums"), NewCluster, "Options for `initdb`. `waldir` also applies to copies."),
    key("bootstrap.post_bootstrap", Command, Nothing, Reload, "[Script](scripts.md) that runs once in a new cluster, before the standbys are copied."),
    key("bootstrap.pg_hba", Text("list of lines"), Nothing, NewCluster, "Used if `bootstrap.dcs.postgresql.pg_hba` is not set, and only for data that Howdah creates. An existing data directory keeps the lines of its `pg_hba.conf`."),
    key("tags.nofailover", Boolean, Fixed("false"), Reload, "This member never wins an election or a switchover. It can be the first leader of a new cluster."),
    key("tags.noloadbalance", Boolean, Fixed("false"), Reload, "The read-only port does not lead to this member."),
    key("tags.clonefrom", Boolean, Fixed("false"), Reload, "Other members [copy this standby's data](cascading.md) instead of the leader's."),
    key("tags.replicatefrom", Text("name of a member"), Nothing, Reload, "This member [streams from that standby](cascading.md) while it can, otherwise from the leader."),
    key("tags.nostream", Boolean, Fixed("false"), Reload, "This member gets WAL [only from the archive](cascading.md), with `restore_command`."),
    key("tags.nosync", Boolean, Fixed("false"), Reload, "This member never becomes a synchronous standby."),
    key("tags.sync_priority", Number(0, U32), Fixed("1"), Reload, "With `synchronous_mode: on`, standbys with higher values are chosen first. 0 means `nosync`, unless that tag is `false`."),
    key("tags.failover_priority", Number(0, I32), Fixed("1"), Reload, "Among equal candidates, the one with the highest value becomes the leader. 0 means `nofailover`, unless that tag is `false`."),
    key("tags.NAME", Text("text, number or boolean"), Nothing, Reload, "Any other tag. The commands show it, and REST requests can select members by it."),
];
