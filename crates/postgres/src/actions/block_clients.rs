//! Blocks the clients of a standby that is about to become the primary (rule S9).
//!
//! After an election, the winner blocks its clients when it is about to be promoted. In a
//! switchover, the target does so earlier, together with its promise, which also requires reloads.
//! The proof that clients are blocked is valid for this postmaster until clients are admitted
//! again. A restarted agent repeats the proof.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::Epoch;
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::server::procs::{Children, Kind};
use howdah_pgdata::session::Session;
use nix::libc;

use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::server::Processes;

/// Time limit for a reload and the termination of all older sessions.
const RELOAD_LIMIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// Blocks clients: writes the HBA file, proves its reload, and terminates every older session,
/// including those that are still authenticating under the old file. Sessions of a hot standby
/// survive a promotion, and could then write. No session on a standby waits for synchronous
/// standbys, so terminating it cannot make an unacknowledged commit visible.
pub(super) async fn block(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let pid = postgres.server.postmaster().await?;
    if postgres.proofs.are_clients_blocked(pid) {
        return Ok(());
    }
    let (role_settings, _) = postgres.configuration.last_written();
    postgres.configuration.write_files(role_settings, HbaMode::ClientsBlocked)?;
    let before = postgres.sessions.session(RELOAD_LIMIT).await?;
    reload_and_end_sessions(postgres, pid, before).await?;
    postgres.proofs.set_clients_blocked(pid);
    Ok(())
}

/// Reloads the files that block clients, proves that PostgreSQL has read them, and terminates every
/// older session. `before` was opened after the files were written, and the returned session after this
/// reload. The returned process list is newer than both.
pub(super) async fn reload_and_end_sessions(
    postgres: &LocalPostgres,
    postmaster: i32,
    before: Session,
) -> Result<(Session, Processes), RequestError> {
    let deadline = tokio::time::Instant::now() + RELOAD_LIMIT;
    let (session, own_pid) =
        session_after_reload(postgres, postmaster, before, None, deadline).await?;
    // A process list is not a snapshot of one moment, so a second one confirms it.
    let mut terminated = BTreeSet::new();
    end_sessions(postgres, own_pid, &mut terminated, deadline).await?;
    Ok((session, end_sessions(postgres, own_pid, &mut terminated, deadline).await?))
}

/// Terminates the present sessions, except `own_pid` and that of the probes. Returns the last process list.
///
/// It does not wait for their end, which may never come. A session that has got the signal begins no further statement, and
/// its present transaction is read-only, because it began during recovery.
async fn end_sessions(
    postgres: &LocalPostgres,
    own_pid: i32,
    terminated: &mut BTreeSet<i32>,
    deadline: tokio::time::Instant,
) -> Result<Processes, RequestError> {
    // Processes that are not in this list are forked later, and read the new file.
    let mut processes = postgres.server.processes().await?;
    let mut old = possible_clients(&processes.children());
    // The session answers after the list was taken, so its id belongs to no client that is still running.
    let of_probes = postgres.sessions.kept_session().await.map(|(_, pid)| pid);
    old.retain(|pid| *pid != own_pid && Some(*pid) != of_probes);
    loop {
        for pid in processes.children().clients().into_iter().filter(|pid| old.contains(pid)) {
            // The process may already have ended; the next process list shows it.
            if !terminated.contains(&pid)
                && postgres.server.signal(pid, libc::SIGTERM, None).await.is_ok()
            {
                terminated.insert(pid);
            }
        }
        old.retain(|pid| !terminated.contains(pid));
        if old.is_empty() {
            return Ok(processes);
        }
        if tokio::time::Instant::now() >= deadline {
            return Err(RequestError::Failed(format!("cannot terminate the processes {old:?}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        processes = postgres.server.processes().await?;
        let left = possible_clients(&processes.children());
        old.retain(|pid| left.contains(pid));
    }
}

/// Reloads PostgreSQL's configuration, and opens a session whose process the postmaster has forked
/// after it had read the files. Returns the session and its process id. If `authority` is set, the
/// guard sends the signal only before the deadline of this epoch. `before` is a new session, so that it
/// has the postmaster's time of the last reload.
pub(super) async fn session_after_reload(
    postgres: &LocalPostgres,
    postmaster: i32,
    before: Session,
    authority: Option<Epoch>,
    deadline: tokio::time::Instant,
) -> Result<(Session, i32), RequestError> {
    let (loaded_before, _) = loaded_at(&before).await?;
    drop(before);
    postgres.server.signal(postmaster, libc::SIGHUP, authority).await?;
    loop {
        let session = postgres.sessions.session(RELOAD_LIMIT).await?;
        let (loaded, pid) = loaded_at(&session).await?;
        if loaded != loaded_before {
            return Ok((session, pid));
        }
        if tokio::time::Instant::now() >= deadline {
            return Err(RequestError::Failed(
                "PostgreSQL did not reload its configuration in time".into(),
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The time at which the postmaster last read its files before it forked this session's process,
/// and the id of this process.
async fn loaded_at(session: &Session) -> Result<(String, i32), RequestError> {
    let row = session.row("SELECT pg_conf_load_time(), pg_backend_pid()").await?;
    Ok((row.text(0, "the load time")?.to_owned(), row.value(1, "the process id")?))
}

/// Client sessions, and child processes without a title, which may become client sessions.
fn possible_clients(children: &Children<'_>) -> Vec<i32> {
    [Kind::Client, Kind::Unnamed].map(|kind| children.pids(kind)).concat()
}
