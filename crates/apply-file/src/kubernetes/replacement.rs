//! Replaces the pods after their template has changed, in the order of their roles.
//!
//! With `primaryUpdateStrategy: standbysFirst`, Kubernetes replaces no pod. The leader deletes one after the other, and the
//! StatefulSet creates each again. The chart's Job stands in while no member can do so. Both use [`next`].

use serde_json::Value;

use super::labels::PRIMARY;
use super::placement::VERSION_LABEL;
use super::release::Release;
use super::{ApiError, condition};

/// A cluster that serves no clients gets this time to recover, for example with a failover.
pub const RECOVERY_TIME: std::time::Duration = std::time::Duration::from_secs(30);

/// From the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The pod does not exist, or is being deleted.
    Leaving,
    /// Howdah does not run in it.
    Stopped,
    /// It does not serve, but it may vote.
    Unready,
    Ready,
}

#[derive(Clone, Debug)]
pub struct Pod {
    pub name: String,
    pub health: Health,
    pub is_outdated: bool,
    pub leads: bool,
    /// Its version of Howdah can replace pods.
    can_replace: bool,
    object: Value,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Next<'a> {
    Done,
    Replace(&'a str),
    /// Nothing may be stopped until this pod is ready.
    Await(&'a str),
}

impl Pod {
    /// `revision` is that of its StatefulSet, or `None` while that is not known.
    fn new(name: &str, object: Value, revision: Option<&str>) -> Self {
        let mut containers = object["status"]["containerStatuses"].as_array().into_iter().flatten();
        let member = containers.find(|container| container["name"] == "postgres");
        let member = member.unwrap_or(&Value::Null);
        // The status of a container remains as it was when its node is lost.
        let is_ready = condition(&object, "Ready").is_some_and(|ready| ready["status"] == "True");
        let health = if object.is_null() || !object["metadata"]["deletionTimestamp"].is_null() {
            Health::Leaving
        } else if member["state"]["running"].is_null() {
            Health::Stopped
        } else if is_ready {
            Health::Ready
        } else {
            Health::Unready
        };
        let labels = &object["metadata"]["labels"];
        Self {
            name: name.to_owned(),
            health,
            is_outdated: revision.is_some_and(|hash| labels["controller-revision-hash"] != hash),
            leads: labels["howdah/role"] == PRIMARY,
            can_replace: labels[VERSION_LABEL].is_string(),
            object,
        }
    }

    pub fn revision(&self) -> Option<&str> {
        self.object["metadata"]["annotations"]["howdah/revision"].as_str()
    }

    /// Does nothing if the pod has changed since it was read.
    pub async fn delete(&self) -> Result<(), ApiError> {
        match super::delete(&format!("pods/{}", self.name), &self.object, false).await {
            Err(why) if why.is_conflict() => Ok(()),
            result => result,
        }
    }
}

/// The pods of the release, as Kubernetes sees them, without a comparison with their templates.
pub async fn present(release: &Release) -> Result<Vec<Pod>, ApiError> {
    let mut pods = Vec::new();
    for name in release.members() {
        pods.push(read(name).await?);
    }
    Ok(pods)
}

pub async fn read(name: &str) -> Result<Pod, ApiError> {
    let object = super::get(&format!("pods/{name}")).await?;
    Ok(Pod::new(name, object.unwrap_or_default(), None))
}

/// What the StatefulSets say about their pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Templates {
    /// They are not those of this release yet.
    Changing,
    /// All pods have them.
    InForce,
    Awaited,
}

pub struct StatefulSets {
    servers: Value,
    witness: Value,
}

impl StatefulSets {
    pub async fn read(release: &Release) -> Result<Self, ApiError> {
        let get = async |suffix| {
            let path = format!("statefulsets/{}{suffix}", release.scope);
            super::get(&path).await.map(Option::unwrap_or_default)
        };
        let witness = if release.witness.is_some() { get("-witness").await? } else { Value::Null };
        Ok(Self { servers: get("").await?, witness })
    }

    fn of(&self, release: &Release, member: &str) -> &Value {
        if release.witness.as_deref() == Some(member) { &self.witness } else { &self.servers }
    }

    pub fn templates(&self, release: &Release) -> Templates {
        let is_current = |name: &String| {
            let set = self.of(release, name);
            let revision = &set["spec"]["template"]["metadata"]["annotations"]["howdah/revision"];
            revision == release.revision_of(name)
                && set["status"]["observedGeneration"] == set["metadata"]["generation"]
        };
        let is_complete = |name: &String| {
            let set = self.of(release, name);
            set["status"]["updatedReplicas"] == set["spec"]["replicas"]
        };
        if !release.members().all(is_current) {
            Templates::Changing
        } else if release.members().all(is_complete) {
            Templates::InForce
        } else {
            Templates::Awaited
        }
    }

    /// The pods, compared with these templates. Their hash also changes with `kubectl rollout restart`.
    pub async fn pods(&self, release: &Release) -> Result<Vec<Pod>, ApiError> {
        let compare = |pod: Pod| {
            let revision = self.of(release, &pod.name)["status"]["updateRevision"].as_str();
            Pod::new(&pod.name, pod.object, revision)
        };
        Ok(present(release).await?.into_iter().map(compare).collect())
    }
}

/// Whether the members replace the pods. Otherwise, the Job does: none of them serves, or one is of an older version.
pub fn is_up_to_members(pods: &[Pod]) -> bool {
    let mut ready = pods.iter().filter(|pod| pod.health == Health::Ready).peekable();
    ready.peek().is_some() && ready.all(|pod| pod.can_replace)
}

/// An outdated pod whose replacement stops nothing, and may be its repair.
pub fn stopped(pods: &[Pod]) -> Option<&Pod> {
    pods.iter().find(|pod| pod.is_outdated && pod.health == Health::Stopped)
}

/// Members that are down come first, then the standbys and the witness, and the leader last.
pub fn next(pods: &[Pod]) -> Next<'_> {
    if let Some(pod) = stopped(pods) {
        return Next::Replace(&pod.name);
    }
    let outdated = || pods.iter().rev().filter(|pod| pod.is_outdated);
    let worst = pods.iter().min_by_key(|pod| pod.health);
    let Some(worst) = worst.filter(|pod| pod.health != Health::Ready) else {
        let pod = outdated().min_by_key(|pod| pod.leads);
        return pod.map_or(Next::Done, |pod| Next::Replace(&pod.name));
    };
    // A member that is not ready can still be needed for the majority. It is replaced while all others run, or if the cluster
    // serves no clients anyway.
    let serves = pods.iter().any(|pod| pod.health == Health::Ready);
    let unready = outdated().find(|pod| pod.health == Health::Unready && !(serves && pod.leads));
    match unready {
        Some(pod) if worst.health == Health::Unready || !serves => Next::Replace(&pod.name),
        _ => Next::Await(&worst.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a pod: `old` or `new`, then its health, and `*` for the leader.
    fn next_of(text: &str) -> String {
        let pod = |(index, word): (usize, &str)| Pod {
            name: format!("n{}", index + 1),
            health: match word[3..].trim_end_matches('*') {
                "" => Health::Ready,
                "-unready" => Health::Unready,
                "-stopped" => Health::Stopped,
                _ => Health::Leaving,
            },
            is_outdated: word.starts_with("old"),
            leads: word.ends_with('*'),
            can_replace: true,
            object: Value::Null,
        };
        format!("{:?}", next(&text.split(' ').enumerate().map(pod).collect::<Vec<_>>()))
    }

    #[test]
    fn the_leader_is_last_and_no_second_member_is_stopped() {
        for (pods, expected) in [
            ("old old old*", r#"Replace("n2")"#),
            ("old old-leaving old*", r#"Await("n2")"#),
            ("old new-unready old*", r#"Await("n2")"#),
            ("new new old*", r#"Replace("n3")"#),
            ("new* new new-unready", r#"Await("n3")"#),
            ("new* new new", "Done"),
            ("old-unready old old*", r#"Replace("n1")"#),
            ("old-unready new-stopped old*", r#"Await("n2")"#),
            ("old-unready* old old", r#"Await("n1")"#),
            // A rollback after the second pod has not started.
            ("new* old-stopped old", r#"Replace("n2")"#),
            ("new* new-stopped old", r#"Await("n2")"#),
            // Wrong values have stopped the cluster.
            ("old-unready* old-leaving old-leaving", r#"Replace("n1")"#),
        ] {
            assert_eq!(next_of(pods), expected, "{pods}");
        }
    }
}
