//! The steps towards the file. Each is an operation that an operator could request, and has its entry in the audit log.

use std::sync::Arc;

use futures::StreamExt as _;
use howdah_config::cluster::{self, Change};
use howdah_config::desired::Desired;
use howdah_core::cluster::activity::applying::Stage;
use howdah_core::cluster::operation::OperationError;
use howdah_core::cluster::upgrade::UpgradeConflict;
use howdah_core::forecast::first_unmet;
use howdah_core::procedure::Work;
use howdah_core::progress::Progress;
use howdah_core::provision::{self, Objects};
use howdah_core::{MemberName, Rejection};
use howdah_node::{Delay, NodeHandle, clock};
use howdah_operations::commands::provision::Provision;
use howdah_operations::commands::settings::{self, EditError};
use howdah_operations::commands::{members, procedure, upgrade};
use howdah_operations::runner;
use howdah_rpc::access::{AuthMethod, Caller};
use howdah_rpc::control::upgrade_request::Action;
use howdah_rpc::control::{SwitchoverRequest, UpgradeRequest};
use serde_json::Value;

use super::Source;
use super::plan::{self, Obstacle};
use crate::kubernetes;
use crate::kubernetes::release::{Release, WantedVersion};

impl From<EditError> for Obstacle {
    fn from(why: EditError) -> Self {
        Self::Failed(tonic::Status::from(why).message().replace('\n', "; "))
    }
}

pub(super) struct Steps<'a> {
    pub node: &'a Arc<NodeHandle>,
    pub postgres: Option<&'a Arc<howdah_postgres::local::LocalPostgres>>,
    pub source: &'a Source,
    pub release: Option<&'a Release>,
}

impl Steps<'_> {
    fn caller(&self) -> Caller {
        Caller::member(&self.node.me, AuthMethod::File)
    }

    pub async fn announce(&self, text: &str, warnings: &[String]) {
        let text = [&[text.to_owned()], warnings].concat().join("; ");
        tracing::info!("applied the file: {}", howdah_core::text::plain(&text));
        if let Some(object) = &self.source.object {
            kubernetes::record_event(object, !warnings.is_empty(), "Applied", &text).await;
        }
    }

    /// Does what the stage requires now, but does not wait for its end.
    pub async fn carry_out(&self, stage: &Stage, desired: &Desired) -> Result<(), Obstacle> {
        match (stage, &desired.settings) {
            (Stage::Join, _) => {
                return self.admit(desired.members.iter().flatten().cloned().map(MemberName)).await;
            }
            (Stage::Settings, Some(document)) => return self.settings(document.clone()).await,
            (Stage::Settings, None) => return Ok(()),
            _ => {}
        }
        let node = self.node;
        let host = members::backup_host(self.node);
        let is_of_chart = self.release.is_some();
        let work = node.with_view(|view| {
            plan::work(view, stage, (desired, is_of_chart), host.as_ref(), clock::wall())
        });
        let waiting = match work? {
            Work::Done => return Ok(()),
            Work::Provision(objects) => return self.objects(objects).await,
            Work::Wait => None,
            Work::AwaitJoin(name) => Some(format!("{name} has not joined")),
            Work::AwaitRemoval(name) => Some(format!("the cluster still needs {name}")),
            // Kubernetes deletes the keeper's pod in any case, and the surplus pods may be the majority.
            Work::Blocked(OperationError::Rejected(Rejection::Upgrade(
                UpgradeConflict::WayBackOpen,
            ))) if is_of_chart => {
                runner::run(node, &self.caller(), upgrade::Finish).await.map(|_| None)?
            }
            Work::Blocked(why) => Some(format!("cannot remove a member: {why}")),
            Work::Remove(name) => self.remove(&name, desired).await.map(|()| None)?,

            Work::Restart(_) if self.awaits_clients("the rolling restart") => None,
            Work::Restart(sequence) => {
                runner::run(node, &self.caller(), procedure::Begin(*sequence)).await?;
                self.announce("began a rolling restart", &[]).await;
                None
            }
        };
        Err(waiting.map_or(Obstacle::Passing, Obstacle::Waiting))
    }

    /// Whether an operation that ends all sessions must wait for the long work of clients.
    fn awaits_clients(&self, operation: &'static str) -> bool {
        let members = Vec::from_iter(self.node.state().members.keys().cloned());
        self.node.delay_by_long_work(operation, &members) == Delay::Wait
    }

    async fn settings(&self, mut document: Value) -> Result<(), Obstacle> {
        let node = self.node;
        let caller = self.caller();
        let mut result = Ok(());
        let request = |document: &Value, seen| settings::replacement(document.to_string(), seen);
        let mut change = settings::checked(node, &request(&document, 0), &caller).await?.1;
        let old = node.state().settings.clone();
        if change.as_ref().is_some_and(|change| {
            node.with_view(|view| plan::would_block_commits(view, &change.settings))
        }) {
            for key in ["synchronous_mode", "synchronous_mode_strict", "synchronous_node_count"] {
                document[key] = cluster::shown(&old)[key].take();
            }
            change = settings::checked(node, &request(&document, 0), &caller).await?.1;
            let why = "too few standbys are streaming for synchronous_mode_strict, so all commits would wait";
            result = Err(Obstacle::Waiting(why.to_owned()));
        }
        if let Some(change) = change {
            runner::run(node, &caller, request(&document, change.seen)).await?;
            let changes = cluster::changes(&old, &change.settings);
            let risks: Vec<_> = changes.iter().filter_map(Change::risk).collect();
            self.announce(&format!("changed {}", change.keys), &risks).await;
        }
        result
    }

    /// A role whose Secret is missing keeps its password, and delays no other role.
    async fn objects(&self, mut objects: Objects) -> Result<(), Obstacle> {
        let node = self.node;
        let mut result = Ok(());
        *node.observations.declared_roles.lock() = objects.roles.keys().cloned().collect();
        for (name, role) in &mut objects.roles {
            let Some(release) = self.release else { break };
            let Some(source) = release.passwords.get(name) else { continue };
            match self.source.password(release, source).await {
                Ok(password) => role.password = Some(password),
                Err(why) => result = Err(Obstacle::Failed(format!("role {name}: {why}"))),
            }
        }
        // If a failover undoes a change, the next leader repeats it.
        let changes = node.provision(objects.clone(), true).await?;
        if changes.iter().any(|change| *change != provision::ObjectChange::Replicate) {
            let made =
                runner::run(node, &self.caller(), Provision { objects, dry_run: false }).await?;
            self.announce(&made.changes.join(", "), &made.warnings).await;
        }
        result
    }

    /// Lets the members of the file return that were removed earlier.
    async fn admit(&self, names: impl Iterator<Item = MemberName>) -> Result<(), Obstacle> {
        let state = self.node.state();
        for name in
            names.filter(|name| state.membership.removed.contains(name) || state.is_leaving(name))
        {
            runner::run(self.node, &self.caller(), members::Add(name)).await?;
        }
        Ok(())
    }

    /// A leader only hands over. Its successor then removes it.
    async fn remove(&self, name: &MemberName, desired: &Desired) -> Result<(), Obstacle> {
        let node = self.node;
        let caller = self.caller();
        if node.with_view(|view| view.leader() == Some(name)) {
            let can_lead = |name: &&String| {
                let name = MemberName::from(name.as_str());
                node.with_view(|view| first_unmet(&view.switchover_checks(None, Some(&name)).0))
                    .is_none()
            };
            let missing =
                || Obstacle::Waiting(format!("no member that stays can take over from {name}"));
            let candidate =
                desired.members.iter().flatten().find(can_lead).ok_or_else(missing)?.clone();
            runner::run(node, &caller, SwitchoverRequest { candidate, ..Default::default() })
                .await?;
        } else {
            // The proxy of a removed member ends at once, so the clients of a former leader must have left it.
            tokio::time::sleep(node.config.proxy.stop_delay).await;
            runner::run(node, &caller, members::Remove::new(node, name.as_str())).await?;
            self.announce(&format!("removed {name}"), &[]).await;
        }
        Ok(())
    }

    pub async fn upgrade(&self, wanted: &WantedVersion, to: u32) -> Result<(), Obstacle> {
        if self.awaits_clients("the upgrade") {
            return Err(Obstacle::Passing);
        }
        let request = UpgradeRequest {
            action: Some(Action::To(to)),
            max_pause_ms: howdah_config::parse_duration(&wanted.max_pause)
                .map_or(0, howdah_core::millis),
            keep_old: wanted.keep_old.clone(),
            ..UpgradeRequest::default()
        };
        let local = howdah_operations::local::Local {
            node: self.node.clone(),
            postgres: self.postgres.cloned(),
        };
        let steps = upgrade::start(local, &self.caller(), request);
        let mut steps =
            steps.map_err(|why| Obstacle::Failed(format!("postgres.major: {}", why.message())))?;
        let mut remarks = Vec::new();
        while let Some(step) = steps.next().await {
            match step {
                Progress::Step(step) => remarks.push(step.to_string()),
                Progress::Ended(ending) => {
                    let failed =
                        |why| Obstacle::Failed(format!("the upgrade to PostgreSQL {to}: {why}"));
                    remarks.insert(0, ending.result.map_err(failed)?.to_string());
                }
                Progress::Event(_) | Progress::Checks(_) => {}
            }
        }
        self.announce(&remarks.join("; "), &[]).await;
        Ok(())
    }
}
