//! Queries the state of a running server. The queries read no user tables, because a lock on one could block them.

use howdah_core::{Lsn, Timeline, WallTime};

use super::{Session, SessionError, TextRow};

/// State of a server. On a standby, the positions of a primary are `None`, and vice versa.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    pub in_recovery: bool,
    /// Primary: the timeline that it writes. Standby: the newest one in the control file, which may
    /// lag behind the replay.
    pub timeline: Timeline,
    pub system_identifier: u64,
    /// Primary: end of the WAL that was written to the operating system.
    pub write_lsn: Option<Lsn>,
    /// Primary: end of the WAL that was flushed to disk.
    pub flush_lsn: Option<Lsn>,
    /// Primary: end of the WAL that was inserted into the buffers.
    pub insert_lsn: Option<Lsn>,
    /// Standby: end of the replayed WAL.
    pub replay_lsn: Option<Lsn>,
    /// Standby: end of the WAL that was received and flushed since the start; `None` before
    /// streaming.
    pub receive_lsn: Option<Lsn>,
    /// Standby: whether the replay is paused.
    pub replay_paused: bool,
    /// Standby: whether the replay is waiting because of `recovery_min_apply_delay`.
    pub replay_delayed: bool,
    /// Standby: whether `recovery_min_apply_delay` is set.
    pub has_apply_delay: bool,
    /// Standby: commit time of the last replayed transaction, by the primary's clock.
    pub last_replayed: Option<WallTime>,
    pub wal_receiver: Option<WalReceiver>,
    /// Receivers of WAL from this server.
    pub replication: Vec<Replication>,
    pub slots: Vec<Slot>,
    /// Start time of the postmaster, by the local clock.
    pub started: WallTime,
    /// Time of this probe, by the local clock.
    pub now: WallTime,
    /// `primary_conninfo` as the postmaster last read it; empty while isolated.
    pub upstream: String,
    /// For example 150018.
    pub server_version: u32,
    /// The parameter as the postmaster last read it.
    pub synchronous_standby_names: String,
    /// The effective `wal_level` is `logical`.
    pub has_logical_wal: bool,
}

/// State of the WAL receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalReceiver {
    pub pid: i32,
    /// `streaming`, `waiting`, `starting`, ...
    pub status: String,
    /// Whether the upstream server has sent a message, or has kept the stream open for one second.
    pub receiving: bool,
    /// Host of the upstream server.
    pub host: Option<String>,
    pub port: Option<i32>,
    pub timeline: Timeline,
    /// End of the flushed WAL.
    pub flushed: Option<Lsn>,
    /// End of the upstream server's WAL, as last received.
    pub latest_end: Option<Lsn>,
    pub slot: Option<String>,
    /// When the last message arrived, by the local clock.
    pub last_message: Option<WallTime>,
}

impl WalReceiver {
    /// Whether WAL is being received. If the upstream server no longer has the WAL, the status is
    /// also `streaming`, until the upstream server rejects the request.
    pub fn streams(&self) -> bool {
        self.status == "streaming" && self.receiving
    }
}

/// A receiver of WAL from this server, as in `pg_stat_replication`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// Process id of the WAL sender.
    pub pid: i32,
    pub user: String,
    pub application_name: String,
    /// `None` for a Unix socket.
    pub client_addr: Option<String>,
    /// `streaming`, `catchup`, `backup`, ...
    pub state: String,
    pub sent: Option<Lsn>,
    pub flush: Option<Lsn>,
    pub replay: Option<Lsn>,
    /// `async`, `sync`, `quorum`, `potential`.
    pub sync_state: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Slot {
    pub name: String,
    pub physical: bool,
    /// Whether a WAL sender is using the slot.
    pub active: bool,
    /// WAL from here on is retained.
    pub restart: Option<Lsn>,
    /// `reserved`, `extended`, `unreserved`, `lost`; `None` if the slot retains no WAL.
    pub wal_status: Option<String>,
    /// Whether it prevents vacuum from removing rows.
    pub holds_rows: bool,
    /// Logical slot: its consumer has confirmed the changes before this position.
    pub confirmed: Option<Lsn>,
    /// Whether it is a copy that PostgreSQL synchronizes.
    pub synced: bool,
    /// Whether it has the option with which PostgreSQL synchronizes it.
    pub failover: bool,
    /// Logical slot: its database and its plugin.
    pub source: Option<(String, String)>,
}

impl Slot {
    /// Whether a consumer could continue with it. A logical slot has no position while it is being created.
    pub fn is_usable(&self) -> bool {
        !self.is_lost() && (self.physical || self.confirmed.is_some())
    }

    pub fn is_lost(&self) -> bool {
        self.wal_status.as_deref() == Some("lost")
    }
}

const SERVER: &str = "SELECT r, (SELECT system_identifier FROM pg_control_system())::text,
  CASE WHEN r THEN NULL ELSE pg_current_wal_lsn()::text END,
  CASE WHEN r THEN NULL ELSE pg_current_wal_flush_lsn()::text END,
  CASE WHEN r THEN NULL ELSE pg_current_wal_insert_lsn()::text END,
  CASE WHEN r THEN pg_last_wal_replay_lsn()::text END,
  CASE WHEN r THEN pg_last_wal_receive_lsn()::text END,
  CASE WHEN r THEN pg_is_wal_replay_paused() ELSE false END,
  CASE WHEN r THEN (SELECT to_hex(greatest(c.timeline_id, m.min_recovery_end_timeline))
                    FROM pg_control_checkpoint() c, pg_control_recovery() m)
       ELSE substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END,
  (extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8,
  (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8,
  current_setting('primary_conninfo'), current_setting('server_version_num'),
  current_setting('synchronous_standby_names'), (extract(epoch FROM now()) * 1000)::int8,
  CASE WHEN r AND current_setting('recovery_min_apply_delay') <> '0'
       THEN EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'RecoveryApplyDelay') ELSE false END,
  r AND current_setting('recovery_min_apply_delay') <> '0',
  coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) = 'logical'
FROM (SELECT pg_is_in_recovery() AS r) AS role";

// Until a WAL receiver gets its first message, the times of the last message are both the time of its start.
const RECEIVER: &str = "SELECT pid, status, sender_host, sender_port,
  coalesce(received_tli, receive_start_tli, 0), flushed_lsn::text, latest_end_lsn::text, slot_name,
  coalesce(last_msg_send_time <> last_msg_receipt_time
           OR last_msg_receipt_time < clock_timestamp() - interval '1 s', false),
  (extract(epoch FROM last_msg_receipt_time) * 1000)::int8
FROM pg_stat_wal_receiver WHERE pid IS NOT NULL";

/// The columns of `pg_stat_replication`. That view builds a row for each session first, which costs milliseconds with 1000.
const SENDERS: &str = "SELECT w.pid, coalesce(r.rolname::text, ''), coalesce(a.application_name, ''),
  host(a.client_addr), coalesce(w.state, ''), sent_lsn::text, flush_lsn::text, replay_lsn::text, coalesce(sync_state, '')
FROM pg_stat_get_wal_senders() w CROSS JOIN pg_stat_get_activity(w.pid) a LEFT JOIN pg_roles r ON r.oid = a.usesysid
ORDER BY w.pid";

// Only newer versions have the columns `synced` and `failover`.
const SLOTS: &str = "SELECT slot_name::text, slot_type = 'physical', active, restart_lsn::text,
  wal_status, coalesce(xmin, catalog_xmin) IS NOT NULL, confirmed_flush_lsn::text,
  slot_type = 'logical' AND to_jsonb(s) ->> 'synced' IS NOT DISTINCT FROM 'true',
  slot_type = 'logical' AND to_jsonb(s) ->> 'failover' IS NOT DISTINCT FROM 'true', database, plugin
FROM pg_replication_slots s WHERE NOT temporary ORDER BY slot_name";

/// SQLSTATE of a function that is not available in the server's current role.
const WRONG_ROLE: &str = "55000";

/// Sends all queries in one message, because each round trip wakes the agent and a backend.
pub(super) async fn probe(session: &Session) -> Result<Probe, SessionError> {
    let sql = session.repeated(&[SERVER, RECEIVER, SENDERS, SLOTS]).await?;
    let answers = match session.rows(&sql).await {
        // The server was promoted after the query had read its role, which happens only once.
        Err(SessionError::Statement { code, .. }) if code == WRONG_ROLE => session.rows(&sql).await,
        other => other,
    }?;
    let [server, receiver, senders, slots] = answers.as_slice() else {
        return Err(unexpected("the probe", format!("{} results instead of 4", answers.len())));
    };
    let row = server.first().ok_or_else(|| unexpected("the probe", "no row"))?;
    Ok(Probe {
        wal_receiver: receiver.first().map(receiver_row).transpose()?,
        replication: senders.iter().map(sender_row).collect::<Result<_, _>>()?,
        slots: slots.iter().map(slot_row).collect::<Result<_, _>>()?,
        ..server_row(row)?
    })
}

fn unexpected(what: &'static str, detail: impl Into<String>) -> SessionError {
    SessionError::Answer { what, detail: detail.into() }
}

fn lsn(row: &TextRow, column: usize) -> Result<Option<Lsn>, SessionError> {
    row.maybe(column, "an LSN")
}

fn wall(millis: i64) -> WallTime {
    WallTime(u64::try_from(millis).unwrap_or(0))
}

fn server_row(row: &TextRow) -> Result<Probe, SessionError> {
    const WHAT: &str = "the probe";
    // PostgreSQL prints this unsigned number as a signed one.
    let id = row.text(1, "the system identifier")?;
    let id = id.parse::<i64>().map(i64::cast_unsigned).or_else(|_| id.parse::<u64>());
    let hex = row.text(8, "the timeline")?;
    let timeline = u32::from_str_radix(hex, 16).map_err(|_| unexpected("the timeline", hex))?;
    Ok(Probe {
        in_recovery: row.flag(0, WHAT)?,
        timeline: Timeline(timeline),
        system_identifier: id.map_err(|e| unexpected("the system identifier", e.to_string()))?,
        write_lsn: lsn(row, 2)?,
        flush_lsn: lsn(row, 3)?,
        insert_lsn: lsn(row, 4)?,
        replay_lsn: lsn(row, 5)?,
        receive_lsn: lsn(row, 6)?,
        replay_delayed: row.flag(15, WHAT)?,
        has_apply_delay: row.flag(16, WHAT)?,
        has_logical_wal: row.flag(17, WHAT)?,
        replay_paused: row.flag(7, WHAT)?,
        started: wall(row.value(9, "the start time")?),
        now: wall(row.value(14, "the time")?),
        last_replayed: row.maybe(10, "the replay time")?.map(wall),
        upstream: row.text(11, WHAT)?.to_owned(),
        server_version: row.value(12, WHAT)?,
        synchronous_standby_names: row.text(13, WHAT)?.to_owned(),
        ..Probe::default()
    })
}

fn receiver_row(row: &TextRow) -> Result<WalReceiver, SessionError> {
    const WHAT: &str = "pg_stat_wal_receiver";
    Ok(WalReceiver {
        pid: row.value(0, WHAT)?,
        status: row.text(1, WHAT)?.to_owned(),
        host: row.maybe(2, WHAT)?,
        port: row.maybe(3, WHAT)?,
        timeline: Timeline(row.value(4, WHAT)?),
        flushed: lsn(row, 5)?,
        latest_end: lsn(row, 6)?,
        slot: row.maybe(7, WHAT)?,
        receiving: row.flag(8, WHAT)?,
        last_message: row.maybe(9, WHAT)?.map(wall),
    })
}

fn sender_row(row: &TextRow) -> Result<Replication, SessionError> {
    const WHAT: &str = "pg_stat_replication";
    Ok(Replication {
        pid: row.value(0, WHAT)?,
        user: row.text(1, WHAT)?.to_owned(),
        application_name: row.text(2, WHAT)?.to_owned(),
        client_addr: row.maybe(3, WHAT)?,
        state: row.text(4, WHAT)?.to_owned(),
        sent: lsn(row, 5)?,
        flush: lsn(row, 6)?,
        replay: lsn(row, 7)?,
        sync_state: row.text(8, WHAT)?.to_owned(),
    })
}

fn slot_row(row: &TextRow) -> Result<Slot, SessionError> {
    const WHAT: &str = "pg_replication_slots";
    Ok(Slot {
        name: row.text(0, WHAT)?.to_owned(),
        physical: row.flag(1, WHAT)?,
        active: row.flag(2, WHAT)?,
        restart: lsn(row, 3)?,
        wal_status: row.maybe(4, WHAT)?,
        holds_rows: row.flag(5, WHAT)?,
        confirmed: lsn(row, 6)?,
        synced: row.flag(7, WHAT)?,
        failover: row.flag(8, WHAT)?,
        source: row.maybe(9, WHAT)?.zip(row.maybe(10, WHAT)?),
    })
}
