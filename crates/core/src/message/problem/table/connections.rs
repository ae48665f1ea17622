//! The rows of the section "Connections". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "Connections", member {
        /// At least 95 % of the connections are in use.
        FewConnectionsLeft = "few_connections_left", ErrorOnLeader, [PerMember],
        Problem::FewConnectionsLeft { clients: used, howdah: count, allowed } => {
            "clients use {used} of {allowed} connections, and howdah uses {count}",
            "close idle sessions, use a connection pool, or raise max_connections and restart PostgreSQL"
        }
        NoConnectionLeft = "no_connection_left", ErrorOnLeader, [StageOf(FewConnectionsLeft)],
        Problem::NoConnectionLeft(cause) => {
            "PostgreSQL has no free connection, not even for howdah ({cause})",
            "end sessions of superusers, or raise superuser_reserved_connections"
        }
        /// At least two sessions, and half of those that were active in the last 5 s, have been waiting for 15 s. See
        /// [Clients](monitoring.md#clients).
        ClientsBlocked = "clients_blocked", Error, [PerMember], Problem::LockWaits { blocker, stops_most: true } => {
            let sessions = blocker.waiters_text();
            let remedy = blocker.remedy();
            "most clients are blocked: {sessions} for a lock of {blocker}",
            "{remedy}"
        }
        /// The wait has lasted for 15 s or more.
        LockWaits = "lock_waits", Warning, [StageOf(ClientsBlocked)], Problem::LockWaits { blocker, stops_most: false } => {
            let sessions = blocker.waiters_text();
            let remedy = blocker.remedy();
            "{sessions} for a lock of {blocker}",
            "{remedy}"
        }
        /// Howdah does not restart PostgreSQL for this reason.
        SessionsBlocked = "sessions_blocked", ErrorOnLeader, [PerMember], Problem::SessionsBlocked { after_ms: time } => {
            "PostgreSQL accepts connections, but no session could be opened within {time} ms",
            "in a session that still works, look in pg_locks and pg_prepared_xacts for a lock on a catalog (pg_authid, \
             pg_class, pg_database), and end its transaction; if there is none, check the disk"
        }
        /// The member gets no new clients. A leader [hands over](protocol.md#when-clients-cannot-write) if a standby is fit.
        SessionsFail = "sessions_fail", ErrorOnLeader, [PerMember], Problem::SessionsFail(cause) => {
            "PostgreSQL is running, but opens no new session ({cause})",
            "check PostgreSQL's log, its volumes and the limits of its service; if the problem remains after their \
             repair, restart PostgreSQL with `howdah restart`"
        }
        /// The leader [hands over](protocol.md#when-clients-cannot-write) if a standby is fit.
        CommitsFail = "commits_fail", ErrorOnLeader, [PerMember], Problem::CommitsFail(cause) => {
            "PostgreSQL is running, but cannot complete commits ({cause})",
            "check its volumes, including that of its log, and look for processes of PostgreSQL that are stopped or hang"
        }
        /// The agent [uses the replication role](postgresql.md#howdahs-sessions) instead.
        SuperuserLoginFails = "superuser_login_fails", ErrorOnLeader, [PerMember], Problem::SuperuserLoginFails(cause) => {
            "howdah cannot log in as the superuser, so it cannot set passwords ({cause})",
            "make sure that the role in postgresql.authentication.superuser exists, and has the attributes SUPERUSER \
             and LOGIN"
        }
        /// The member's status can be out of date.
        LoginFails = "login_fails", ErrorOnLeader, [PerMember], Problem::LoginFails(cause) => {
            "howdah cannot open a session, so this member cannot take over ({cause})",
            "make sure that the roles in postgresql.authentication exist, may log in, and can connect to a database"
        }
        /// Only a start of PostgreSQL creates the socket. Clients that use TCP or another socket are not affected.
        SocketMissing = "socket_missing", ErrorOnLeader, [PerMember], Problem::SocketMissing(path) => {
            "howdah cannot open a session, because PostgreSQL's socket {path} was deleted",
            "run `howdah restart {member}`, and exclude the directory from jobs that delete old files"
        }
        /// PostgreSQL sees the member's address instead of the client's. See [Permitted networks](proxy.md#permitted-networks).
        ProxyWidensAccess = "proxy_widens_access", Warning, [PerMember], Problem::ProxyWidensAccess(line) => {
            "through the proxy, the pg_hba line `{line}` applies to clients that PostgreSQL would reject or authenticate \
             differently",
            "set proxy.allowlist to the networks to which this line is meant to apply, and run `howdah reload`"
        }
        /// See [Permitted networks](proxy.md#permitted-networks).
        ProxyRejectsClients = "proxy_rejects_clients", Warning, [PerMember], Problem::ProxyRejectsClients(line) => {
            "the proxy rejects clients that pg_hba admits, because they would also get the line `{line}`",
            "remove that line if the member's address does not need it; otherwise set proxy.allowlist, and run `howdah reload`"
        }
        /// The applications of this [separate proxy](proxy.md#a-separate-proxy) cannot write.
        ProxyCutOff = "proxy_cut_off", Error, [PerCluster],
        Problem::Proxy { proxy, fault: ProxyFault::MissesLeader(leader, cause) } => {
            "the proxy {proxy} cannot reach the leader {leader} ({cause})",
            "let that machine through the firewall, to the ports of PostgreSQL and of gRPC on each member, by default 5432 and 7432"
        }
        /// Its applications would be cut off after a failover.
        ProxyCannotFollow = "proxy_cannot_follow", Warning, [PerCluster],
        Problem::Proxy { proxy, fault: ProxyFault::MissesStandby(standby, cause) } => {
            "the proxy {proxy} cannot reach {standby}, which may become the leader ({cause})",
            "let that machine through the firewall, to the ports of PostgreSQL and of gRPC on each member, by default 5432 and 7432"
        }
        /// It keeps calling with a certificate that an administrator has revoked.
        ProxyRevoked = "proxy_revoked", Error, [PerCluster], Problem::Proxy { proxy, fault: ProxyFault::Revoked } => {
            "the members reject the proxy {proxy}, because its certificate was revoked",
            "stop it, or run `howdah proxy --install NAME=HOST` with another name"
        }
        /// The members renew a certificate only while it is valid.
        ProxyExpired = "proxy_expired", Error, [PerCluster], Problem::Proxy { proxy, fault: ProxyFault::Expired } => {
            "the certificate of the proxy {proxy} has expired",
            "run `howdah proxy --install NAME=HOST` again"
        }
        /// Less than a third of its lifetime is left.
        ProxyNotRenewed = "proxy_not_renewed", Warning, [PerCluster],
        Problem::Proxy { proxy, fault: ProxyFault::NotRenewed(cause) } => {
            "the certificate of the proxy {proxy} ends soon, and cannot be renewed ({cause})",
            "correct this, or run `howdah proxy --install NAME=HOST` again"
        }
        /// It has not said that it stops. The members forget it after ten minutes.
        ProxySilent = "proxy_silent", Warning, [PerCluster], Problem::Proxy { proxy, fault: ProxyFault::Silent } => {
            "the proxy {proxy} no longer calls any member",
            "check its machine, the service howdah-proxy there, and the firewall for the members' gRPC port"
        }
        /// The members forget it after ten minutes.
        ProxyStopped = "proxy_stopped", Advice, [Never], Problem::Proxy { proxy, fault: ProxyFault::Stopped } => {
            "the proxy {proxy} was stopped",
            "if its applications still run, run `systemctl start howdah-proxy` there"
        }
        /// See [Long transactions](operation.md#long-transactions).
        AwaitsLongWork = "awaits_long_work", Advice, [Never], Problem::AwaitsLongWork { operation, work } => {
            "{operation} waits for up to 10 min, because it would end {work}",
            "wait, or end that session with `howdah top`"
        }
        /// Without enough answers, there are no [early elections](early-elections.md).
        BeatsUnanswered = "beats_unanswered", Warning, [PerCluster, WithAnyAbsence, LaterInPlannedWork],
        Problem::BeatsUnanswered(members) => {
            let members = list(members);
            "the leader's heartbeats get no answer from {members}, so a failover can take as long as ttl",
            "permit UDP between the members on the port of raft.self_addr, or run \
             `howdah edit-config -s failover_after=off`"
        }
        /// Another program uses the UDP port, or the guard has an older version.
        NoBeats = "no_beats", Warning, [PerMember], Problem::NoBeats(cause) => {
            "this member cannot send or answer heartbeats, so a failover can take as long as ttl ({cause})",
            "free the UDP port of raft.bind_addr; after an upgrade, restart Howdah's service on this member"
        }
    }
}}}

pub(super) use rows;
