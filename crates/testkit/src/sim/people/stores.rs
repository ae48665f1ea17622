//! Up to two backup stores, which fail, and which an operator adds, removes and exchanges. The leader archives in each one.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{ArchiveProgress, BackupCommand};
use howdah_core::cluster::plans::fetch::Fetch;
use howdah_core::member::host::Answer;
use howdah_core::{BootInstant, Command, Epoch, Lsn, Position, Timeline, WallTime};

use crate::sim::Sim;
use crate::sim::machine::requests::{Result, refused};
use crate::wal::Wal;

const DESTINATIONS: [&str; 3] = ["/a", "/b", "/c"];
/// The simulated clients fill a segment in about a second.
const SEGMENT_BYTES: u64 = 8192;

#[derive(Clone, Debug, Default)]
struct Store {
    segments: BTreeSet<Position>,
    down_until: BootInstant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Stores {
    configured: Vec<&'static str>,
    all: BTreeMap<&'static str, Store>,
    /// The segments that the members have removed from `pg_wal`.
    released: BTreeSet<Position>,
    /// Where the first archive has begun.
    first: Option<Lsn>,
    /// For each timeline, the WAL of the leader that has archived its last segment.
    contents: BTreeMap<Timeline, Wal>,
}

impl Sim {
    #[must_use]
    pub fn with_stores(mut self) -> Self {
        self.stores.configured = DESTINATIONS[..2].to_vec();
        self.stores.all = DESTINATIONS.map(|name| (name, Store::default())).into();
        self
    }

    pub(crate) fn disturb_stores(&mut self) -> Option<()> {
        if self.stores.configured.is_empty() || !self.chance.once_in(60) {
            return None;
        }
        let name = DESTINATIONS[self.chance.index_of(&DESTINATIONS)];
        let (kind, until) = (self.chance.between(0, 3), self.now + self.steps(20, 400));
        let stays = self.stores.configured[0];
        match kind {
            0 => self.stores.configured.reverse(),
            // A cluster that replaces all its stores at once begins a new archive, and gives up the WAL before it.
            1 if self.state.backups.archive_in(Some(stays)).is_some() => {
                self.stores.configured =
                    if name == stays { vec![stays] } else { vec![stays, name] };
            }
            _ => self.stores.all.get_mut(name)?.down_until = until,
        }
        Some(())
    }

    pub(crate) fn run_archivers(&mut self) -> Option<()> {
        let record = self.state.followable().filter(|_| !self.stores.configured.is_empty())?;
        let (epoch, leader) = (record.epoch, &self.machines[&record.holder]);
        leader
            .server
            .as_ref()
            .filter(|server| server.primary_epoch == Some(epoch) && server.admits_clients())?;
        let end = leader.disk.wal.end.lsn;
        if !leader.connected(self.now) || !self.has_majority() {
            return None;
        }
        let path = WalPath::current(&self.state.timelines, SEGMENT_BYTES)?;
        for name in self.stores.configured.clone() {
            if self.chance.once_in(4)
                && let Some(command) = self.next_for_store(name, (epoch, end), &path)
            {
                self.commit(Command::Backup(command));
                self.check_stores(&path);
            }
        }
        Some(())
    }

    /// A candidate gets the consecutive segments after its own WAL from the stores that work.
    pub(crate) fn fetch_archived_wal(&mut self, fetch: &Fetch) -> Result {
        let (stores, now) = (&self.stores, self.now);
        let path = WalPath::current(&self.state.timelines, SEGMENT_BYTES);
        let path = path.ok_or_else(|| refused("the cluster has no timeline"))?;
        let working = || {
            stores.configured.iter().map(|name| &stores.all[name]).filter(|it| it.down_until <= now)
        };
        let is_stored =
            |segment: &Position| working().any(|store| store.segments.contains(segment));
        let Some(last) = path.segments_from(fetch.from.lsn).take_while(is_stored).last() else {
            let is_certain = working().count() == stores.configured.len();
            return if is_certain {
                Ok(Answer::Fetched(fetch.from))
            } else {
                Err(refused("a store is down"))
            };
        };
        let end = Position { lsn: path.after(last).lsn, ..last };
        let mut wal = stores.contents[&last.timeline].clone();
        wal.rewind(end);
        if let Some(machine) = self.machines.get_mut(&fetch.candidate) {
            machine.disk.fetched = Some(wal);
        }
        self.note_situation(&fetch.candidate, "it fetches archived WAL");
        Ok(Answer::Fetched(end))
    }

    fn next_for_store(
        &mut self,
        name: &'static str,
        (epoch, end): (Epoch, Lsn),
        path: &WalPath,
    ) -> Option<BackupCommand> {
        let (state, at, stores) = (self.state.clone(), WallTime(0), &self.stores);
        let other = stores.configured.iter().copied().find(|other| *other != name);
        let is_up = |name: &str| stores.all[name].down_until <= self.now;
        let Some(archive) = state.backups.archive_in(Some(name)) else {
            let (destination, from, beside) =
                (name.to_owned(), path.segment(end), other.map(str::to_owned));
            return is_up(name).then_some(BackupCommand::Open {
                epoch,
                destination,
                segment_size: SEGMENT_BYTES,
                from,
                beside,
                at,
            });
        };
        if let Some(removed) =
            state.backups.archives().find(|it| other.is_none() && it.destination != name)
        {
            return Some(BackupCommand::Close { epoch, destination: removed.destination.clone() });
        }
        let (seen, mut next, mut how) =
            (archive.next, state.archived_in(archive), ArchiveProgress::ByLeader);
        if next == seen {
            next = Some(path.after(seen)).filter(|next| next.lsn <= end && is_up(name))?;
            let is_in_other = other
                .is_some_and(|other| is_up(other) && stores.all[other].segments.contains(&seen));
            if is_in_other || !stores.released.contains(&seen) {
                self.stores.all.get_mut(name)?.segments.insert(seen);
                let wal = self.machines[&state.held()?.holder].disk.wal.clone();
                self.stores.contents.insert(seen.timeline, wal);
            } else {
                // A new leader can lack more WAL than the standbys, so only the log can limit the gap.
                let oldest =
                    path.segments_from(seen.lsn).find(|it| !stores.released.contains(it))?;
                (next, how) = (
                    if state.is_store_behind(name) { path.segment(end) } else { oldest },
                    ArchiveProgress::Skipped,
                );
                self.note_situation(&name.into(), "the store gets a gap");
            }
        }
        Some(BackupCommand::Archived { epoch, seen, next, how, store: Some(name.to_owned()), at })
    }

    fn check_stores(&mut self, path: &WalPath) -> Option<()> {
        let (state, stores) = (self.state.clone(), &mut self.stores);
        let next = state.backups.foremost()?.next;
        let first = *stores.first.get_or_insert(next.lsn);
        let released = path
            .segments_from(first)
            .take_while(|it| it.timeline <= next.timeline && it.lsn < next.lsn);
        let is_stored =
            |segment: &Position| stores.all.values().any(|store| store.segments.contains(segment));
        let lost = released
            .filter(|segment| stores.released.insert(*segment))
            .find(|segment| !is_stored(segment));
        // `restore --latest` needs the operator's consent unless it reaches this position.
        let required = state.archived_anywhere()?;
        let is_unknown = state
            .backups
            .archives()
            .any(|archive| self.stores.all[&*archive.destination].segments.contains(&required))
            && !self.stores.released.contains(&required);
        if let Some(segment) = lost {
            self.fail(format!("the segment {segment} is released, but no store has it"));
        } else if is_unknown {
            self.fail(format!(
                "a restore could omit the archived segment {required} without consent"
            ));
        }
        Some(())
    }
}
