//! Gives `howdah_postgres` what this member knows of the cluster and of the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use howdah_backup::worker;
use howdah_config::Config;
use howdah_core::{ClusterState, Lsn, MemberName, Problem};
use howdah_node::NodeHandle;
use howdah_postgres::context::cluster::{Archive, Cluster};
use howdah_transfer::Incoming;
use tokio::sync::mpsc;

pub(crate) fn archive(config: &Config) -> Archive {
    Archive {
        parameters: worker::parameters(config),
        restore_command: worker::restore_command(config),
        source_restore_command: worker::source_restore_command(config),
    }
}

pub(crate) struct KnownCluster(pub Arc<NodeHandle>);

impl Cluster for KnownCluster {
    fn state(&self) -> Arc<ClusterState> {
        self.0.state()
    }

    fn script_ended(&self, script: &str, result: Result<(), String>) {
        self.0.script_ended(script, result);
    }

    fn has_own_archive(&self) -> bool {
        self.0.config.backup.is_some()
    }

    fn copy_from(&self, member: &MemberName, requests: mpsc::Receiver<Vec<u8>>) -> Incoming {
        howdah_operations::copies::request(&self.0, member, requests)
    }

    fn record_kill(&self, why: String) {
        let incident = howdah_core::cluster::history::incident::Incident::Killed(
            howdah_core::text::Diagnostic(why),
        );
        self.0.record_incident(incident, howdah_node::clock::wall());
    }

    fn record_slot(&self, command: howdah_core::cluster::command::Command) {
        // The regular check repeats it, so it need not wait for a majority.
        if self.0.log.status().quorum {
            self.0.record(command);
        }
    }

    fn copied_slots(&self, member: &MemberName) -> Option<BTreeSet<String>> {
        self.0
            .statuses
            .peer(member)
            .filter(|status| status.is_primary())?
            .facts
            .copied_slots
            .clone()
    }

    fn has_run_out_of_slots(&self, member: &MemberName) -> bool {
        self.0.statuses.peer(member).is_some_and(|status| {
            status
                .problems
                .iter()
                .any(|problem| matches!(problem.known(), Some(Problem::SlotsMissing(_))))
        })
    }

    fn oldest_wal(&self, member: &MemberName) -> Option<Lsn> {
        self.0.statuses.peer(member)?.oldest_wal
    }

    fn streamed_to(&self, member: &MemberName) -> Option<Lsn> {
        let status = self.0.statuses.peer(member)?;
        (status.streaming_epoch == Some(self.state().epoch())).then_some(status.position.lsn)
    }

    fn copied_to(&self, member: &MemberName) -> Option<Lsn> {
        let (epoch, end) = self.0.statuses.peer(member)?.facts.copied_to?;
        (epoch == self.state().epoch()).then_some(end)
    }

    fn slot_positions(&self, member: &MemberName) -> Option<BTreeMap<String, Lsn>> {
        let status = self.0.statuses.peer(member)?;
        let is_standby_leader = status.running && self.state().standby_leader() == Some(member);
        (status.is_primary() || is_standby_leader).then(|| status.slot_positions.clone())
    }
}
