//! What the survivors and the archive have.

use howdah_backup::store;
use howdah_backup::worker::survivor::Archived;
use howdah_config::sections::backup::BackupConfig;
use howdah_consensus::Survey;
use howdah_core::cluster::membership::MembershipRefusal;
use howdah_core::cluster::plans::recovery::Survivor;
use howdah_core::cluster::rules::peer::PeerData;
use howdah_core::status::{ClusterView, MemberState, MemberStatus};
use howdah_core::{ClusterState, MemberName, NodeId, Position, Timeline, WallTime};
use howdah_node::{NodeHandle, clock};

/// A member that answers.
pub(super) struct Answering {
    pub survivor: Survivor,
    /// `None` for a witness.
    pub status: Option<MemberStatus>,
}

impl Answering {
    /// Its status, if it has data of the cluster.
    pub fn with_data(&self) -> Option<&MemberStatus> {
        self.status.as_ref().filter(|_| self.survivor.data_id.is_some())
    }

    pub fn has_unusable_data(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.data == Some(PeerData::Unusable))
    }
}

pub(super) fn answering(
    view: &ClusterView<'_>,
    survey: &Survey,
) -> Result<Vec<Answering>, MembershipRefusal> {
    let state = &survey.newest.state;
    let with_log = survey.copies.iter().map(|(name, copy)| (name, copy.node_id, true));
    let without = survey.without_log.iter().map(|(name, node)| (name, *node, false));
    let one = |(name, node, has_log): (&MemberName, NodeId, bool)| {
        let status = match state.is_witness(name) {
            true => None,
            false => Some(
                status_of(view, name, node).ok_or(MembershipRefusal::NotInspected(name.clone()))?,
            ),
        };
        let has_data = |status: &&MemberStatus| {
            status.system_identifier() == state.system_identifier()
                && status.state != MemberState::Rewinding
        };
        let data_id = status.filter(has_data).map(|status| status.data_id);
        Ok(Answering {
            survivor: Survivor { name: name.clone(), data_id, has_log },
            status: status.cloned(),
        })
    };
    with_log.chain(without).filter(|(name, ..)| state.any_member(name).is_some()).map(one).collect()
}

/// Unlike `ClusterView::recent_status`, this accepts a node that the state does not name. `None` if the member has not
/// inspected its data.
fn status_of<'a>(
    view: &ClusterView<'a>,
    name: &MemberName,
    node: NodeId,
) -> Option<&'a MemberStatus> {
    let valid = view.state.settings.timings().status_valid;
    let received = view.peers.get(name).filter(|status| view.now.since(status.at) <= valid);
    let status = if name == view.me { view.own } else { &*received?.status };
    (status.node_id == node && status.data.is_some()).then_some(status)
}

/// What the archive adds to the survivors' data.
#[derive(Default)]
pub(super) struct FromArchive {
    pub timeline: Timeline,
    /// The end of the WAL that a survivor replays from it, and the time of the last commit.
    pub replayed: Option<(Position, Option<WallTime>)>,
    /// The time of the last commit in the archive, if no survivor has that commit.
    pub last_commit: Option<WallTime>,
    pub warnings: Vec<String>,
}

pub(super) async fn archive(
    node: &NodeHandle,
    state: &ClusterState,
    members: &[Answering],
) -> FromArchive {
    if state.backups.archive.is_none() {
        return FromArchive::default();
    }
    let stores = match store::configured(&node.config) {
        Ok(backup) => backup.stores().collect(),
        Err(why) => {
            return FromArchive { warnings: vec![unreadable(&why.0)], ..FromArchive::default() };
        }
    };
    let lowest =
        members.iter().filter_map(Answering::with_data).map(|status| status.position).min();
    let (archives, warnings) = read(node, (state, lowest), stores).await;
    // In a store that has missed a later timeline, the last WAL can be from a former leader.
    let newest = archives.iter().map(Archived::timeline).max();
    let mut best = FromArchive::default();
    for archived in &archives {
        if Some(archived.timeline()) == newest {
            let found = compare(node, members, archived).await;
            best = std::cmp::max_by_key(best, found, |from_archive| {
                (from_archive.replayed, from_archive.warnings.len())
            });
        }
    }
    best.timeline =
        archives.iter().map(|archived| archived.highest_timeline).max().unwrap_or_default();
    let positions = members.iter().filter_map(Answering::with_data).map(|status| status.position);
    let kept = positions.max().max(best.replayed.map(|(end, _)| end));
    let gap = archives.iter().find_map(|archived| archived.gap_after(kept?));
    best.warnings.extend(gap.map(|name| {
        format!("the archive lacks the segment {name}, so the commits in its later segments cannot be replayed")
    }));
    best.warnings.extend(warnings);
    best
}

/// The archives that can be read, and a warning for each of the others.
async fn read(
    node: &NodeHandle,
    (state, lowest): (&ClusterState, Option<Position>),
    stores: Vec<&BackupConfig>,
) -> (Vec<Archived>, Vec<String>) {
    let mut pending = Vec::new();
    let mut archives = Vec::new();
    let mut warnings = Vec::new();
    for config in &stores {
        pending.push(Archived::read(node, config, (state, lowest)));
    }
    for (answer, config) in futures::future::join_all(pending).await.into_iter().zip(stores) {
        match answer {
            Ok(archived) => archives.push(archived),
            Err(why) => warnings.push(unreadable(&format!("{}: {why}", config.destination))),
        }
    }
    (archives, warnings)
}

fn unreadable(why: &str) -> String {
    format!(
        "cannot read the archive ({why}), which may have later commits than the survivors, and the timeline of an \
         earlier recovery"
    )
}

async fn compare(node: &NodeHandle, members: &[Answering], archived: &Archived) -> FromArchive {
    let statuses = || members.iter().filter_map(Answering::with_data);
    let replayable = |status: &MemberStatus| {
        let end = archived.continues(status.position)?;
        (end.lsn.bytes_since(status.position.lsn) < status.backups.as_ref()?.free_bytes)
            .then_some(end)
    };
    let best = statuses().map(|status| status.position).max();
    let replayed = statuses().filter_map(replayable).max().filter(|end| Some(*end) > best);
    let last_commit = async |end| archived.last_commit(node, end).await.ok()?;
    let mut found = FromArchive::default();
    if let Some(end) = replayed {
        found.last_commit = last_commit(end).await;
        found.replayed = Some((end, found.last_commit));
    }
    if let Some(end) = archived.end().filter(|end| Some(*end) > best.max(replayed)) {
        found.last_commit = last_commit(end).await;
        let until = found.last_commit.map_or(end.to_string(), clock::rfc3339);
        found.warnings.push(format!(
            "the archive has commits up to {until} that no survivor can replay; to keep them, create a cluster with \
             `howdah init --from-backup` instead"
        ));
    }
    found
}
