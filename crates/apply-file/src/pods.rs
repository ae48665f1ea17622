//! The steps that change the pods and the volumes of a release of the chart.

use howdah_core::MemberName;
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::forecast::first_unmet;
use howdah_core::status::ClusterView;
use howdah_node::clock;

use crate::kubernetes::ApiError;
use crate::kubernetes::release::Release;
use crate::kubernetes::replacement::{
    self, Health, Next, Pod, RECOVERY_TIME, StatefulSets, Templates,
};
use crate::kubernetes::volumes::{self, VolumeError};
use crate::plan::Obstacle;
use crate::steps::Steps;

impl From<ApiError> for Obstacle {
    fn from(why: ApiError) -> Self {
        Self::Waiting(why.to_string())
    }
}

impl Steps<'_> {
    /// Takes the next step towards pods that all have the present template.
    pub async fn pods(&self, release: &Release) -> Result<(), Obstacle> {
        if !release.may_replace_pods || self.source.object.is_none() {
            return self.witness_last(release).await;
        }
        let sets = StatefulSets::read(release).await?;
        let pods = match sets.templates(release) {
            Templates::Changing => return Err(Obstacle::Passing),
            Templates::InForce => return self.witness_last(release).await,
            Templates::Awaited => sets.pods(release).await?,
        };
        if release.standbys_first {
            return self.standbys_first(pods).await;
        }
        // Kubernetes would reach this pod only after it has stopped others, as in a rollback.
        if let Some(pod) = replacement::stopped(&pods) {
            self.replace(pod).await?;
        }
        self.witness_last(release).await
    }

    async fn standbys_first(&self, mut pods: Vec<Pod>) -> Result<(), Obstacle> {
        if !replacement::is_up_to_members(&pods) {
            return Err(Obstacle::Passing);
        }
        let next = self.node.with_view(|view| {
            add_own_knowledge(view, &mut pods);
            let name = match replacement::next(&pods) {
                Next::Replace(name) => name,
                Next::Done => return Err(Obstacle::Passing),
                Next::Await(name) => return Err(awaiting(view, name)),
            };
            let pod = pods.iter().find(|pod| pod.name == name).ok_or(Obstacle::Passing)?;
            check_stop(view, pod).map(|()| pod.clone())
        })?;
        self.replace(&next).await?;
        Err(Obstacle::Passing)
    }

    async fn replace(&self, pod: &Pod) -> Result<(), Obstacle> {
        let failed = |why| Obstacle::Waiting(format!("cannot replace the pod {}: {why}", pod.name));
        pod.delete().await.map_err(failed)?;
        self.announce(&format!("replacing the pod {}", pod.name), &[]).await;
        Ok(())
    }

    /// Waits until Kubernetes has replaced the pods of the servers. It would replace that of the witness at the same time,
    /// which would cost the majority, so that pod is deleted here: last, or at once if it is down.
    async fn witness_last(&self, release: &Release) -> Result<(), Obstacle> {
        let report = self.node.report();
        let servers = release
            .awaited(&report, &release.servers, true)
            .map_or(Ok(()), |_| Err(Obstacle::Passing));
        let Some(name) = release.witness.as_ref().filter(|_| self.source.object.is_some()) else {
            return servers;
        };
        let ready = report.any_member(name).filter(|witness| witness.is_ready);
        if ready.is_some_and(|witness| servers.is_err() || release.is_current(witness)) {
            return servers;
        }
        // A new agent has no status of the witness yet, but Kubernetes has one.
        let pod = replacement::read(name).await?;
        if pod.health != Health::Leaving
            && pod.revision() != Some(release.revision_of(name))
            && (servers.is_ok() || pod.health != Health::Ready)
        {
            self.replace(&pod).await?;
        }
        Err(Obstacle::Passing)
    }

    pub async fn volumes(&self) -> Result<(), Obstacle> {
        let Some(release) = self.release.filter(|_| self.source.object.is_some()) else {
            return Ok(());
        };
        volumes::enlarge(release).await.map_err(|why| match why {
            VolumeError::Refused { .. } => Obstacle::Failed(why.to_string()),
            VolumeError::Api(_) | VolumeError::Growing { .. } => Obstacle::Waiting(why.to_string()),
        })
    }
}

/// Kubernetes needs up to a minute to notice that a member has failed, and its labels follow the leader with a delay.
fn add_own_knowledge(view: &ClusterView<'_>, pods: &mut [Pod]) {
    let report = view.report();
    // Pods stay ready while there is no leader, but the new values may be the repair.
    let is_out = view
        .own
        .outage
        .as_ref()
        .is_some_and(|open| clock::wall().since(open.began) > RECOVERY_TIME);
    for pod in pods {
        let name = MemberName::from(pod.name.as_str());
        pod.leads = view.state.first_upstream() == Some(&name);
        let responds = view.recent_status(&name).is_some();
        let serves = report.any_member(&pod.name).is_some_and(|member| {
            let has_data = member.admits_clients && (pod.leads || member.gets_wal());
            responds && member.is_ready && (member.is_witness() || has_data)
        });
        pod.health = match pod.health {
            Health::Ready if is_out && responds => Health::Unready,
            // Whether it is down is not known yet, so it is only awaited.
            Health::Ready if !serves => Health::Leaving,
            Health::Unready if !responds => Health::Stopped,
            health => health,
        };
    }
}

/// A member that is being copied or started can take hours, and reports its own problems.
fn awaiting(view: &ClusterView<'_>, name: &str) -> Obstacle {
    match view.recent_status(&name.into()) {
        Some(status) if status.facts.is_working => Obstacle::Passing,
        _ => Obstacle::Waiting(format!(
            "the update waits until {name} serves; see `kubectl describe pod {name}`"
        )),
    }
}

/// Whether the member in this pod may be stopped now. A leader hands over when its pod is deleted.
fn check_stop(view: &ClusterView<'_>, pod: &Pod) -> Result<(), Obstacle> {
    if pod.health == Health::Stopped {
        return Ok(());
    }
    // The voters can also be at other sites.
    let mut voters = view.raft.voters.iter().map(|voter| MemberName(voter.member.clone()));
    let is_absent =
        |name: &MemberName| view.recent_status(name).is_none_or(|status| status.stopping);
    if let Some(absent) = voters.find(|name| name.0 != pod.name && is_absent(name)) {
        return Err(Obstacle::Waiting(format!(
            "the update waits for {absent}, which does not respond"
        )));
    }
    if !view.state.permits(ActivityRequest::Restart) {
        return Err(Obstacle::Passing);
    }
    if pod.health == Health::Unready {
        return Ok(());
    }
    if !pod.leads || view.state.members.len() == 1 {
        return Ok(());
    }
    first_unmet(&view.switchover_checks(None, None).0).map_or(Ok(()), |why| {
        let name = &pod.name;
        Err(Obstacle::Waiting(format!(
            "the update waits for a switchover: {why}; to accept an outage instead, delete the pod {name}"
        )))
    })
}
