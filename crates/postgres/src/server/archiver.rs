//! Keeps `archive_command` and `restore_command` from holding up a change of leader.
//!
//! To replay `DROP DATABASE`, the startup process needs an answer from all other processes. The archiver gives none while its
//! command runs, and Howdah's command waits for a leader, which in turn can wait for this replay.

use howdah_guard::children_of;
use howdah_pgdata::session::Session;
use nix::libc;

use super::{Processes, Server};
use crate::error::RequestError;

impl Server {
    /// Makes Howdah's `restore_command` fail, so that a store that hangs does not hold up a promotion. Only the programs that the
    /// script runs are ended: if a signal ends the command itself, PostgreSQL shuts down.
    pub(crate) async fn free_replay_from_store(&self, processes: &Processes) {
        let is_script = |pid: &i32| {
            std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.contains("/fetch.sh"))
        };
        let commands = processes.children().startup().into_iter().flat_map(children_of);
        let (mut left, mut programs): (Vec<i32>, _) =
            (commands.filter(is_script).collect(), Vec::new());
        while let Some(pid) = left.pop() {
            left.extend(children_of(pid));
            programs.extend(Some(pid).filter(|pid| !is_script(pid)));
        }
        // Children come first, because the guard signals only descendants of the server. A process may already have ended.
        for pid in programs.into_iter().rev() {
            let _ = self.signal(pid, libc::SIGKILL, None).await;
        }
    }

    /// Ends Howdah's `archive_command` if the replay may be waiting for it. PostgreSQL keeps the file, and starts another archiver.
    pub(crate) async fn free_replay_from_archiver(
        &self,
        session: &Session,
    ) -> Result<(), RequestError> {
        if !self.context.cluster.has_own_archive()
            || session.startup_wait().await?.as_deref() != Some("ProcSignalBarrier")
        {
            return Ok(());
        }
        let archiver = self.processes().await?.children().archiver();
        for command in archiver.into_iter().flat_map(children_of) {
            tracing::info!(
                "ending archive_command, because the replay waits for PostgreSQL's archiver"
            );
            self.signal(command, libc::SIGTERM, None).await?;
        }
        Ok(())
    }
}
