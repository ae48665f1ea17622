//! What the chart tells its Jobs and the leader, and which changes of it a cluster can survive.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use serde::Deserialize;

use super::replacement::{Health, Pod};
use super::secrets::Login;
use super::volumes::Volume;

pub const FILE: &str = "release.json";

/// The image can be of another version than the chart, so the keys must not change.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct Release {
    /// The name of the release, and usually of the cluster.
    pub scope: String,
    /// The name of the cluster, if this release is a further site of it.
    pub joins: Option<String>,
    /// In the order of their ordinals.
    pub servers: Vec<String>,
    pub witness: Option<String>,
    /// A hash of the servers' pod template. Each member has that of its pod in the tag `revision`.
    pub revision: String,
    /// The same for the template of the witness.
    pub witness_revision: Option<String>,
    /// Neither Kubernetes nor Howdah restarts a member.
    pub supervised: bool,
    /// The members may read the StatefulSets, and delete pods.
    pub may_replace_pods: bool,
    /// Kubernetes leaves the replacement of the pods to the members.
    pub standbys_first: bool,
    /// Empty if the members may not enlarge them.
    pub volumes: Vec<Volume>,
    pub hibernates: bool,
    /// The lines of `pg_hba` without the chart's own. Version 0.6.0 of the chart does not name them.
    pub hba: Option<Vec<String>>,
    /// The values have no lines.
    pub omits_hba: bool,
    pub postgres: WantedVersion,
    /// The Secrets that get a generated password.
    pub secrets: BTreeMap<String, Option<Login>>,
    pub raft_secret: String,
    pub ca_secret: String,
    /// By the names of the roles.
    pub passwords: BTreeMap<String, PasswordSource>,
}

/// The chart's value `postgres`.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct WantedVersion {
    pub major: Option<u32>,
    pub max_pause: String,
    pub keep_old: String,
}

#[derive(Clone, Deserialize)]
pub struct PasswordSource {
    pub secret: String,
    /// Where a pod without access to the API has it.
    pub file: std::path::PathBuf,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "{0} cannot be removed while the cluster hibernates or has no majority; start it with its present members first"
    )]
    RemovalWhileDown(String),
    #[error(
        "{removed} would be removed before {added} exists; add members in one upgrade, and remove others in the next"
    )]
    Exchange { added: String, removed: String },
    #[error(
        "the image has PostgreSQL {image}, but the data is of version {data}; use an image that has this version, too \
        (see docs/major-upgrade.md)"
    )]
    OtherMajor { image: u32, data: u32 },
    #[error("postgres.major is {0}, but the image lacks this version")]
    LacksMajor(u32),
    #[error(
        "postgres.major is {wanted}, but the data is of version {data}; only `howdah upgrade --undo` returns to an older one"
    )]
    Downgrade { wanted: u32, data: u32 },
    #[error(
        "{down} is not ready, and the update would stop {next}, too; repair {down} first, or set \
         primaryUpdateStrategy=standbysFirst"
    )]
    MemberDown { down: String, next: String },
}

struct Seen {
    is_ready: bool,
    is_current: bool,
}

impl Release {
    /// `None` if the directory has no release.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match std::fs::read(dir.join(FILE)) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(None),
            read => Ok(serde_json::from_slice(&read?)?),
        }
    }

    /// In the reverse order of an update.
    pub fn members(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.witness.iter().chain(&self.servers)
    }

    pub fn surplus<'a>(&self, names: impl Iterator<Item = &'a String>) -> Vec<String> {
        names.filter(|name| self.members().all(|own| own != *name)).cloned().collect()
    }

    pub fn is_current(&self, member: &MemberReport) -> bool {
        member.tags.get("revision") == Some(self.revision_of(member.name.as_str()))
    }

    pub fn revision_of(&self, name: &str) -> &String {
        let of_witness =
            self.witness_revision.as_ref().filter(|_| self.witness.as_deref() == Some(name));
        of_witness.unwrap_or(&self.revision)
    }

    /// `status` is `None` if the cluster has no majority. `majors` are the versions of PostgreSQL in the new image.
    pub fn check(
        &self,
        installed: &Self,
        status: Option<&ClusterReport>,
        majors: &[u32],
    ) -> Result<(), Refusal> {
        let added = installed.surplus(self.members());
        let surplus = self.surplus(installed.members());
        if !added.is_empty() && !surplus.is_empty() {
            return Err(Refusal::Exchange { added: added.join(", "), removed: surplus.join(", ") });
        }
        let Some(status) = status else {
            return if surplus.is_empty() {
                Ok(())
            } else {
                Err(Refusal::RemovalWhileDown(surplus.join(", ")))
            };
        };
        let data = status
            .members
            .iter()
            .find_map(|member| member.server_version)
            .map(|version| version / 10_000);
        self.check_versions(data, majors)?;
        if status.leader.is_none() {
            return Ok(());
        }
        self.check_order(|name| {
            let member = status.any_member(name)?;
            Some(Seen { is_ready: member.is_ready, is_current: self.is_current(member) })
        })
    }

    /// What Kubernetes alone can tell, if the members cannot be reached.
    pub fn check_pods(&self, pods: &[Pod]) -> Result<(), Refusal> {
        self.check_order(|name| {
            let pod = pods.iter().find(|pod| pod.name == name)?;
            let is_current = pod.revision() == Some(self.revision_of(name));
            Some(Seen { is_ready: pod.health == Health::Ready, is_current })
        })
    }

    /// A StatefulSet waits only for the pods that it has replaced already.
    fn check_order(&self, seen: impl Fn(&str) -> Option<Seen>) -> Result<(), Refusal> {
        if self.supervised || self.standbys_first || self.hibernates {
            return Ok(());
        }
        let mut in_order = self.members().rev().filter_map(|name| Some((name, seen(name)?)));
        let next = in_order.find(|(_, member)| member.is_ready && !member.is_current);
        match next.zip(in_order.find(|(_, member)| !member.is_ready)) {
            Some(((next, _), (down, _))) => {
                Err(Refusal::MemberDown { down: down.clone(), next: next.clone() })
            }
            None => Ok(()),
        }
    }

    fn check_versions(&self, data: Option<u32>, majors: &[u32]) -> Result<(), Refusal> {
        let Some((data, &image)) = data.zip(majors.first()) else { return Ok(()) };
        match self.postgres.major {
            _ if !majors.contains(&data) => Err(Refusal::OtherMajor { image, data }),
            Some(wanted) if wanted < data => Err(Refusal::Downgrade { wanted, data }),
            Some(wanted) if !majors.contains(&wanted) => Err(Refusal::LacksMajor(wanted)),
            _ => Ok(()),
        }
    }

    /// What one of these members still lacks.
    pub fn awaited(
        &self,
        status: &ClusterReport,
        names: &[String],
        needs_revision: bool,
    ) -> Option<String> {
        names.iter().rev().find_map(|name| match status.any_member(name) {
            None => Some(format!("{name} has not joined")),
            Some(it) if needs_revision && !self.is_current(it) => {
                Some(format!("{name} has not been updated"))
            }
            // The new values may be its repair, which is then up to the operator.
            Some(it) if self.supervised && !self.is_current(it) => None,
            Some(it) => (!it.is_ready).then(|| format!("{name} is not ready: {}", it.reason)),
        })
    }
}

#[cfg(test)]
mod tests {
    use howdah_testkit::situations::Situation;

    use super::*;

    fn release(servers: usize, revision: &str) -> Release {
        let servers = (1..=servers).map(|number| format!("n{number}")).collect();
        Release { servers, revision: revision.to_owned(), ..Release::default() }
    }

    fn status(down: &str) -> ClusterReport {
        let mut status = Situation::healthy().view().report();
        for member in &mut status.members {
            (member.is_ready, member.server_version) = (member.name.0 != down, Some(170_004));
            member.tags.insert("revision".to_owned(), "old".to_owned());
        }
        status
    }

    #[test]
    fn an_update_stops_no_second_member() {
        let (old, new) = (release(3, "old"), release(3, "new"));
        let check = |release: &Release, down| release.check(&old, Some(&status(down)), &[17]);
        assert_eq!(
            check(&new, "n2"),
            Err(Refusal::MemberDown { down: "n2".into(), next: "n3".into() })
        );
        let supervised = Release { supervised: true, ..new.clone() };
        for (release, down) in [(&new, ""), (&new, "n3"), (&old, "n1"), (&supervised, "n1")] {
            assert_eq!(check(release, down), Ok(()), "{down}");
        }
        assert_eq!(
            new.awaited(&status(""), &new.servers, true).unwrap(),
            "n3 has not been updated"
        );
        assert_eq!(supervised.awaited(&status("n1"), &new.servers, false), None);
    }

    #[test]
    fn a_cluster_that_is_down_accepts_everything_but_a_removal() {
        let check = |servers| release(servers, "new").check(&release(5, "old"), None, &[]);
        assert_eq!(check(3), Err(Refusal::RemovalWhileDown("n4, n5".into())));
        assert_eq!((check(5), check(6)), (Ok(()), Ok(())));
    }

    #[test]
    fn a_witness_is_not_removed_before_its_replacement_exists() {
        let old = Release { witness: Some("w".into()), ..release(2, "old") };
        let checked = release(3, "old").check(&old, Some(&status("")), &[]);
        assert_eq!(checked, Err(Refusal::Exchange { added: "n3".into(), removed: "w".into() }));
    }

    #[test]
    fn another_major_version_is_refused() {
        let checked = release(3, "new").check(&release(3, "old"), Some(&status("")), &[18]);
        assert_eq!(checked, Err(Refusal::OtherMajor { image: 18, data: 17 }));
        let wanting = |major, majors: &[u32]| {
            let postgres = WantedVersion { major: Some(major), ..WantedVersion::default() };
            Release { postgres, ..Release::default() }.check_versions(Some(17), majors)
        };
        assert_eq!(wanting(18, &[18, 17]), Ok(()));
        assert_eq!(wanting(18, &[17]), Err(Refusal::LacksMajor(18)));
        assert_eq!(wanting(16, &[17, 16]), Err(Refusal::Downgrade { wanted: 16, data: 17 }));
    }
}
