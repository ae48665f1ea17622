//! An operator who makes each kind of request in a settled cluster, first as a dry run.

use howdah_core::cluster::activity::sequence::Kind;
use howdah_core::cluster::activity::{Activity, Request};
use howdah_core::cluster::command::{
    AdvanceUpgrade, Failover, RequestSwitchover, SetFence, SetPause, UpgradeChange,
};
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
    pub fn dry_run(&mut self, request: Request) -> bool {
        let (me, successor) = (MemberName::from("n1"), self.successor());
        self.apply_log(&me);
        let checks = self.with_view(&me, |view| match request {
            Request::Switchover => view.switchover_checks(None, Some(&successor)).0,
            Request::Failover => view.failover_checks(None, false),
            Request::Removal => view.removal_checks(&OTHER.into(), None),
            Request::KeeperRemoval => view.removal_checks(&KEEPER.into(), None),
            Request::Upgrade | Request::Drill => view.health_checks(request),
            _ => view.state.admission_checks(request, &[]),
        });
        checks.is_some_and(|checks| first_unmet(&checks).is_none())
    }

    /// Makes the request without any check. Returns whether the log has accepted it; `None` if the log has no such command.
    pub fn request(&mut self, request: Request) -> Option<bool> {
        let (state, at, entries) = (self.state.clone(), WallTime(0), self.next_index());
        let (epoch, from, to) = (state.epoch(), MemberName::from("n1"), self.successor());
        match request {
            Request::Restore | Request::Backup => {
                self.begin_on_standby(request == Request::Restore)
            }
            Request::Upgrade => self.request_upgrade(Some(KEEPER.into())),
            Request::Undo => self.request_undo(),
            Request::FinishUpgrade => {
                self.commit(AdvanceUpgrade::new(1, UpgradeChange::Finish).into())
            }
            Request::Pause => self.commit(SetPause { paused: true, at }.into()),
            Request::Resume => self.commit(SetPause { paused: false, at }.into()),
            Request::Restart => self.begin_sequence(Kind::RollingRestart)?,
            Request::AgentRestart => self.begin_sequence(Kind::AgentRestart)?,
            // Another command changes the leader of a standby cluster.
            Request::Switchover | Request::Failover if state.is_standby_cluster() => {}
            Request::Switchover => self.commit(RequestSwitchover { epoch, from, to, at }.into()),
            Request::Failover => {
                let (candidate, allow_data_loss, holder_is_stopped) = Default::default();
                self.commit(
                    Failover { epoch, candidate, allow_data_loss, holder_is_stopped, at }.into(),
                );
            }
            Request::Apply => self.begin_apply(),
            Request::Settings => self
                .commit(self.change_to(Settings { ttl_ms: 6000, ..state.settings.clone() }).into()),
            Request::Removal => self.remove(&OTHER.into()),
            Request::KeeperRemoval => self.remove(&KEEPER.into()),
            Request::Fence => {
                self.commit(SetFence { member: OTHER.into(), fenced: true, at }.into())
            }
            Request::Reinit => {
                _ = self.on_member(&OTHER.into(), howdah_core::member::Member::reinit)
            }
            Request::Drill => self.crash_leader(),
            Request::Lease | Request::Provision | Request::Unattended => {}
        }
        (self.next_index() > entries).then_some(self.was_accepted)
    }

    /// Whether an activity is running that ends without an operator.
    pub(crate) fn has_work(&self) -> bool {
        use Activity::{Backup, KeepsOldData, Maintenance, StandbyCluster};
        self.state
            .activities()
            .any(|it| !matches!(it, Backup(_) | KeepsOldData(_) | Maintenance | StandbyCluster))
    }

    /// Lets the activities end. The operator then takes back fences and maintenance mode, and all members must become healthy.
    pub fn finish_activities(mut self) -> Result<(), String> {
        self.run_until(|sim| !sim.has_work())?;
        self.run_for(DOWNTIME)?;
        self.abandon_task();
        self.request(Request::Resume);
        self.commit(SetFence { member: OTHER.into(), fenced: false, at: WallTime(0) }.into());
        let now = self.now;
        self.await_health(now).map(drop)
    }
}
