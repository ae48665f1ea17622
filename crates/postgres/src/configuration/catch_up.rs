//! Lets a standby fetch WAL with `restore_command` that the leader no longer has.
//!
//! The command is set only in this situation. Otherwise, PostgreSQL would run it before each connection to a new leader,
//! which delays a failover with synchronous replication.

use std::time::{Duration, Instant};

use howdah_core::{Lsn, WallTime};
use howdah_pgdata::session::{Probe, WalReceiver};

use super::Configuration;
use crate::error::RequestError;

/// If the replay makes no progress for this time, the archive lacks the WAL, too.
const IDLE_LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub struct CatchUp {
    uses_archive: bool,
    /// The start of the server and its replayed position, and since when it is without a stream at this position.
    waits: Option<((WallTime, Option<Lsn>), Instant)>,
}

fn lacks_stream(probe: &Probe) -> bool {
    let streams = probe.wal_receiver.as_ref().is_some_and(WalReceiver::streams);
    probe.in_recovery && !probe.upstream.is_empty() && !streams
}

impl Configuration {
    pub(crate) fn restore_command(&self) -> Option<String> {
        // The cluster's own archive begins with the promotion.
        if let Some(source) = &self.context.state().settings.standby_cluster {
            return source
                .restore_command()
                .or(self.context.archive.source_restore_command.as_ref())
                .cloned();
        }
        let own = self.parameters().remove("restore_command").filter(|command| !command.is_empty());
        own.or_else(|| self.context.archive.restore_command.clone())
    }

    pub(super) fn restore_command_in_use(&self) -> Option<String> {
        let uses_archive = self.catch_up.lock().uses_archive;
        self.restore_command().filter(|_| uses_archive)
    }

    /// Whether the archive may still provide the WAL that this standby does not get from the leader.
    pub(crate) fn may_catch_up(&self, probe: &Probe) -> bool {
        // The first decision after `Follow` can be based on a probe from before it.
        let is_isolated =
            probe.in_recovery && probe.upstream.is_empty() && !self.uses_only_archive();
        let waits = &mut self.catch_up.lock().waits;
        let position = (probe.started, probe.replay_lsn);
        *waits = waits.filter(|(known, _)| *known == position && lacks_stream(probe));
        let mut is_recent =
            || waits.get_or_insert_with(|| (position, Instant::now())).1.elapsed() < IDLE_LIMIT;
        (is_isolated || lacks_stream(probe) && is_recent()) && self.restore_command().is_some()
    }

    /// Sets or removes `restore_command`.
    pub(crate) async fn choose_wal_source(&self, probe: &Probe) -> Result<(), RequestError> {
        let oldest = self
            .context
            .state()
            .held()
            .and_then(|record| self.context.cluster.oldest_wal(&record.holder));
        let is_behind = lacks_stream(probe) && oldest > probe.replay_lsn;
        let wanted = is_behind && self.restore_command().is_some();
        if std::mem::replace(&mut self.catch_up.lock().uses_archive, wanted) == wanted {
            return Ok(());
        }
        if wanted {
            tracing::info!(
                "the leader no longer has the WAL that this standby needs; using restore_command"
            );
        }
        self.rewrite_files().await.inspect_err(|_| self.catch_up.lock().uses_archive = !wanted)
    }
}
