//! Proves that no WAL sender releases commits by a weaker setting than the commit quorum (rule S8), without disconnecting a
//! standby.
//!
//! Each WAL sender reads `synchronous_standby_names` for itself, and uses it in two ways:
//!
//! - It marks itself in shared memory as synchronous or not. `pg_stat_replication` shows this mark, and all senders count only
//!   the marked ones.
//! - It keeps the number of required standbys to itself. If that may be too low, the quorum is first blocked. A sender that
//!   has removed its mark has then forgotten the old number.

use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::cluster::sync::{CommitQuorum, Standby};
use howdah_pgdata::conf::settings::parse_application_name;
use howdah_pgdata::session::Replication;
use nix::libc;
use tokio::time::{Instant, sleep};

use crate::error::RequestError;
use crate::local::LocalPostgres;

/// A WAL sender that has not read the setting after this time hangs, and is terminated.
const GRACE: Duration = Duration::from_secs(2);
const LIMIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// Commits are released only when a standby answers, and an idle one has no reason to do so. This gives it one.
const WAKE_STANDBYS: &str = "SELECT pg_logical_emit_message(true, 'howdah', '')
WHERE EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')";

/// Whether a WAL sender may require fewer standbys than `wanted` does. `proven` is the quorum in force, if that is known.
pub(super) fn may_require_too_few(proven: Option<&CommitQuorum>, wanted: &CommitQuorum) -> bool {
    // No setting that marks a sender requires less than one.
    wanted.is_meaningful() && wanted.acks > proven.map_or(1, |quorum| quorum.acks.max(1))
}

/// Whether the sender's mark is not known to agree with the quorum.
fn is_outdated(sender: &Replication, quorum: &CommitQuorum) -> bool {
    let standby = parse_application_name(&sender.application_name)
        .map(|(member, data_id)| Standby { member, data_id });
    match &*sender.state {
        // This session may not read the details.
        "" => standby.is_some(),
        // It reads the setting before it processes the first answer of its standby.
        "startup" | "backup" => false,
        _ if sender.flush.is_none() => false,
        _ => {
            (sender.sync_state != "async")
                != standby.is_some_and(|standby| quorum.standbys.contains(&standby))
        }
    }
}

/// Called after the postmaster has read the setting.
pub(super) async fn until_they_use(
    postgres: &LocalPostgres,
    epoch: Epoch,
    quorum: &CommitQuorum,
) -> Result<(), RequestError> {
    let session = postgres.sessions.any_session(LIMIT).await?;
    let began = Instant::now();
    // Senders that start later have the new setting.
    let mut old: Option<Vec<i32>> = None;
    loop {
        let senders = session.probe().await?.replication;
        let outdated = senders
            .iter()
            .filter(|replication| is_outdated(replication, quorum))
            .map(|replication| replication.pid);
        let outdated: Vec<i32> =
            outdated.filter(|pid| old.as_ref().is_none_or(|old| old.contains(pid))).collect();
        if outdated.is_empty() {
            if !senders.is_empty()
                && quorum.is_meaningful()
                && let Err(why) = session.execute(WAKE_STANDBYS).await
            {
                tracing::debug!(%why, "waiting commits end at the next answer of a standby");
            }
            return Ok(());
        }
        if began.elapsed() >= LIMIT {
            return Err(RequestError::Failed(format!(
                "WAL senders neither use the new setting nor end: {outdated:?}"
            )));
        }
        for pid in outdated.iter().filter(|_| began.elapsed() >= GRACE) {
            // The process may already have ended; the next query shows it.
            let _ = postgres.server.signal(*pid, libc::SIGTERM, Some(epoch)).await;
        }
        old = Some(outdated);
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::{DataId, Lsn};

    use super::*;

    fn standby(name: &str) -> Standby {
        Standby { member: name.into(), data_id: DataId(1) }
    }

    fn quorum(acks: usize, names: &[&str]) -> CommitQuorum {
        CommitQuorum { acks, standbys: names.iter().copied().map(standby).collect() }
    }

    #[test]
    fn a_sender_is_awaited_until_its_mark_agrees_with_the_quorum() {
        let (a, b) = (standby("a").application_name(), standby("b").application_name());
        for (name, state, mark, expected) in [
            (&*a, "streaming", "quorum", false),
            (&a, "streaming", "async", true),
            (&b, "streaming", "quorum", true),
            (&b, "catchup", "potential", true),
            (&b, "streaming", "async", false),
            (&a, "backup", "async", false),
            (&b, "", "", true),
            ("pg_receivewal", "streaming", "quorum", true),
            ("pg_receivewal", "streaming", "async", false),
        ] {
            let (application_name, state, sync_state) = (name.into(), state.into(), mark.into());
            let sender = Replication {
                application_name,
                state,
                sync_state,
                flush: Some(Lsn(1)),
                ..Default::default()
            };
            assert_eq!(is_outdated(&sender, &quorum(1, &["a"])), expected, "{sender:?}");
        }
    }

    #[test]
    fn commits_are_blocked_only_before_the_number_of_standbys_may_rise() {
        let [one, two] = [1, 2].map(|acks| quorum(acks, &["a", "b"]));
        assert!(may_require_too_few(Some(&one), &two) && may_require_too_few(None, &two));
        assert!(may_require_too_few(Some(&CommitQuorum::none()), &two));
        assert!(!may_require_too_few(Some(&two), &two) && !may_require_too_few(Some(&two), &one));
        assert!(
            !may_require_too_few(None, &one)
                && !may_require_too_few(None, &CommitQuorum::blocked())
        );
    }
}
