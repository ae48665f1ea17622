//! Returns to the data from before an upgrade, or deletes it.

use std::collections::BTreeSet;

use howdah_backup::store;
use howdah_core::MemberName;
use howdah_core::cluster::command::{AdvanceUpgrade, UpgradeChange};
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::upgrade::Upgraded;
use howdah_core::forecast::{Check, Precondition, first_unmet};
use howdah_core::message::{duration, size};
use howdah_core::status::ClusterView;
use howdah_core::text::{list, shell_word};
use howdah_node::clock;

use super::questions::{Question, ask};
use super::{follow, verdict};
use crate::commands::leader_change::EventReporter;
use crate::local::Local;
use crate::runner::{Outcome, Perform, Run};

const NOT_KEPT: &str = "no member keeps the data from before an upgrade";

pub(super) struct Undo(pub Local);

impl Undo {
    pub async fn checks(&self) -> Vec<Check> {
        let node = &self.0.node;
        let state = self.0.node.state();
        let found = match state.upgrades.way_back() {
            Some((last, keeper)) => {
                let answer = ask::<()>(&self.0, keeper, Question::OldData).await;
                answer.map(|()| format!("{keeper} has the data of PostgreSQL {}", last.plan.from))
            }
            None => Err(NOT_KEPT.to_owned()),
        };
        let other_way = store::old_archive_name(&state).zip(node.config.backup.as_ref()).map(|(name, backup)| {
            format!("\nto restore it as a new cluster, use `howdah init --from-backup {} --archive {}`", shell_word(&backup.destination), shell_word(&name))
        });
        let way_back = verdict(
            Precondition::WayBack,
            found.map_err(|why| why + &other_way.unwrap_or_default()),
        );
        node.with_view(|view| {
            let loss = state.upgrades.way_back().map(|(last, keeper)| {
                verdict(Precondition::Discarded, Ok(discarded(view, last, keeper)))
            });
            [view.has_majority(), way_back]
                .into_iter()
                .chain(state.admission_checks(ActivityRequest::Undo, &[]))
                .chain(loss)
                .collect()
        })
    }
}

fn discarded(view: &ClusterView<'_>, last: &Upgraded, keeper: &MemberName) -> String {
    let state = view.state;
    let age = duration(clock::wall().since(last.at));
    let end = view
        .leader_lsn()
        .or(state.leader.as_ref().map(|record| record.wal_lsn))
        .unwrap_or_default();
    let wal = size(end.bytes_since(last.bundle.new_end));
    let others = list(state.members.keys().filter(|name| *name != keeper));
    let of_leader =
        view.last_status_of_leader().into_iter().flat_map(|status| &status.facts.logical_slots);
    let slots: BTreeSet<&str> =
        state.settings.slots.keys().chain(of_leader).map(String::as_str).collect();
    let slots = match Vec::from_iter(slots).join(", ") {
        names if names.is_empty() => names,
        names => {
            format!("\nthe replication slots, whose consumers need a new copy of the data: {names}")
        }
    };
    format!(
        "all commits of the last {age} ({wal} of WAL), and the rows of unlogged tables{slots}\nthese members copy the data of {keeper}: {others}"
    )
}

impl Perform for Undo {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::UndoUpgrade)
    }

    async fn perform(self, run: &Run) -> Outcome {
        let id = run.node.state().upgrades.begun + 1;
        first_unmet(&self.checks().await).map_or(Ok(()), Err)?;
        let events = EventReporter::new(run);
        run.apply(AdvanceUpgrade::new(id, UpgradeChange::Undo)).await?;
        follow(run, id, events).await
    }
}

pub struct Finish;

impl Finish {
    pub fn checks(view: &ClusterView<'_>) -> Vec<Check> {
        let found = view.state.upgrades.way_back().map(|(last, keeper)| {
            format!("{keeper} deletes the data of PostgreSQL {}", last.plan.from)
        });
        let way_back = verdict(Precondition::WayBack, found.ok_or_else(|| NOT_KEPT.to_owned()));
        [
            vec![view.has_majority(), way_back],
            view.state.admission_checks(ActivityRequest::FinishUpgrade, &[]),
        ]
        .concat()
    }
}

impl Perform for Finish {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::FinishUpgrade)
    }

    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        first_unmet(&Self::checks(view)).map_or(Ok(()), Err)
    }

    async fn perform(self, run: &Run) -> Outcome {
        let id = run.node.state().upgrades.last.as_ref().map_or(0, |last| last.id);
        run.apply(AdvanceUpgrade::new(id, UpgradeChange::Finish)).await?;
        Ok(Success::UpgradeFinished)
    }
}
