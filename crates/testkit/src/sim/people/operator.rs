//! An operator who makes each kind of request in a settled cluster, first as a dry run.

use howdah_core::cluster::activity::sequence::SequenceKind;
use howdah_core::cluster::command::{
    AdvanceMigration, AdvanceUpgrade, Failover, RequestSwitchover, SetFence, SetPause,
    UpgradeChange,
};
use howdah_core::cluster::migration::MigrationChange;
use howdah_core::cluster::rules::activity::{Activity, ActivityRequest};
use howdah_core::forecast::first_unmet;
use howdah_core::{MemberName, Settings, WallTime};

use crate::sim::Sim;
use crate::sim::trial::DOWNTIME;

const KEEPER: &str = "n4";
/// The member that is removed, fenced or copied.
const OTHER: &str = "n3";

impl Sim {
    /// With two sites, the successor is at the second one.
    fn successor(&self) -> MemberName {
        if self.sites.exist() { "d1" } else { "n2" }.into()
    }

    /// Whether the command's dry run on n1 would find all preconditions met.
    pub fn dry_run(&mut self, request: ActivityRequest) -> bool {
        let (me, successor) = (MemberName::from("n1"), self.successor());
        self.apply_log(&me);
        let checks = self.with_view(&me, |view| match request {
            ActivityRequest::Switchover => view.switchover_checks(None, Some(&successor)).0,
            ActivityRequest::Failover => view.failover_checks(None, false),
            ActivityRequest::Removal => view.removal_checks(&OTHER.into(), None),
            ActivityRequest::KeeperRemoval => view.removal_checks(&KEEPER.into(), None),
            ActivityRequest::Upgrade | ActivityRequest::Drill => view.health_checks(request),
            _ => view.state.admission_checks(request, &[]),
        });
        checks.is_some_and(|checks| first_unmet(&checks).is_none())
    }

    /// Makes the request without any check. Returns whether the log has accepted it; `None` if the log has no such command.
    pub fn request(&mut self, request: ActivityRequest) -> Option<bool> {
        let (state, at, entries) = (self.state.clone(), WallTime(0), self.next_index());
        let (epoch, from, to) = (state.epoch(), MemberName::from("n1"), self.successor());
        match request {
            ActivityRequest::Restore | ActivityRequest::Backup => {
                self.begin_on_standby(request == ActivityRequest::Restore)
            }
            ActivityRequest::Upgrade => self.request_upgrade(Some(KEEPER.into())),
            ActivityRequest::Undo => self.request_undo(),
            ActivityRequest::FinishUpgrade => {
                self.commit(AdvanceUpgrade::new(1, UpgradeChange::Finish).into())
            }
            ActivityRequest::Pause => self.commit(SetPause { paused: true, at }.into()),
            ActivityRequest::Resume => self.commit(SetPause { paused: false, at }.into()),
            ActivityRequest::Restart => self.begin_sequence(SequenceKind::RollingRestart)?,
            ActivityRequest::AgentRestart => self.begin_sequence(SequenceKind::AgentRestart)?,
            // Another command changes the leader of a standby cluster.
            ActivityRequest::Switchover | ActivityRequest::Failover
                if state.is_standby_cluster() => {}
            ActivityRequest::Switchover => {
                self.commit(RequestSwitchover { epoch, from, to, at }.into())
            }
            ActivityRequest::Failover => {
                let (candidate, allow_data_loss, holder_is_stopped) = Default::default();
                self.commit(
                    Failover { epoch, candidate, allow_data_loss, holder_is_stopped, at }.into(),
                );
            }
            ActivityRequest::Apply => self.begin_apply(),
            ActivityRequest::Migrate => self.begin_migration(),
            ActivityRequest::Settings => self
                .commit(self.change_to(Settings { ttl_ms: 6000, ..state.settings.clone() }).into()),
            ActivityRequest::Removal => self.remove(&OTHER.into()),
            ActivityRequest::KeeperRemoval => self.remove(&KEEPER.into()),
            ActivityRequest::Fence => {
                self.commit(SetFence { member: OTHER.into(), fenced: true, at }.into())
            }
            ActivityRequest::Reinit => {
                _ = self.on_member(&OTHER.into(), howdah_core::member::Member::reinit)
            }
            ActivityRequest::Drill => self.crash_leader(),
            ActivityRequest::Lease | ActivityRequest::Provision | ActivityRequest::Unattended => {}
        }
        (self.next_index() > entries).then_some(self.was_accepted)
    }

    /// Only the record is simulated, and the requests that it refuses.
    fn begin_migration(&mut self) {
        let database = format!("moved_{}", self.state.migrations.len());
        let (excluded_extensions, excluded_objects) = Default::default();
        let change = MigrationChange::Begin { id: 1, excluded_extensions, excluded_objects };
        let (epoch, at) = (self.state.epoch(), WallTime(0));
        self.commit(AdvanceMigration { database, epoch, seen: 0, change, at }.into());
    }

    /// Whether an activity is running that ends without an operator.
    pub(crate) fn has_work(&self) -> bool {
        use Activity::{Backup, KeepsOldData, Maintenance, Migration, StandbyCluster};
        self.state.activities().any(|it| {
            !matches!(it, Backup(_) | KeepsOldData(_) | Maintenance | Migration(_) | StandbyCluster)
        })
    }

    /// Lets the activities end. The operator then takes back fences and maintenance mode, and all members must become healthy.
    pub fn finish_activities(mut self) -> Result<(), String> {
        self.run_until(|sim| !sim.has_work())?;
        self.run_for(DOWNTIME)?;
        self.abandon_task();
        self.request(ActivityRequest::Resume);
        self.commit(SetFence { member: OTHER.into(), fenced: false, at: WallTime(0) }.into());
        let now = self.now;
        self.await_health(now).map(drop)
    }
}
