//! Chooses the timeline and the backup for a restore from one store, and finds out what the result will lack (rule R1).

mod backup;
mod end;
mod reader;
mod sample;

use std::ops::Range;

pub use end::End;
use howdah_core::cluster::backup::catalog::{Backup, Catalog, Reach, Segments};
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{RestorePlan, Target};
use howdah_core::safety_rules::safety_rules;
use howdah_core::{Lsn, Position, Timeline, WallTime};
pub use reader::Reader;
pub(crate) use sample::Sample;

use crate::branches::{Branch, Left};
use crate::contents::Logged;
use crate::recovery::Route;
use crate::{BackupError, Contents, Engine, Result, file_name, timestamp};

#[derive(Clone, Debug)]
pub struct Request {
    pub target: Target,
    /// Restores the branch that the last restore has replaced.
    pub undo: bool,
    /// The label of the backup; by default, the newest suitable one.
    pub from: Option<String>,
    /// The restore may end before a gap, or lack commits that another store has.
    pub accept_gap: bool,
    /// No data is replaced, so a backup with damaged pages is better than none.
    pub replaces_nothing: bool,
    /// A new cluster cannot set `from`, so `accept_gap` also accepts a backup that may lack pages.
    pub can_name_backup: bool,
    /// No WAL is read only to estimate space and time, or to name the last commit before a position.
    pub skips_samples: bool,
}

impl Request {
    pub fn new(target: Target) -> Self {
        Self {
            target,
            undo: false,
            from: None,
            accept_gap: false,
            replaces_nothing: false,
            can_name_backup: true,
            skips_samples: false,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Plan {
    /// `Target::Latest` also for a time after the last commit of a branch that the cluster has left.
    pub target: Target,
    pub path: WalPath,
    pub backup: Backup,
    pub reach: Reach,
    pub end: End,
    /// The first damaged segment after the backup.
    damaged: Option<Lsn>,
    /// A backup before the target that begins after a gap. It was passed over because of its flaw.
    beyond_gap: Option<Backup>,
    /// If another store has one of these segments, and this store does not, the restore lacks commits before its target.
    pub open_ends: Vec<Range<Position>>,
}

/// Plans a restore from one store.
pub struct Planning<'a, E> {
    pub reader: &'a Reader<'a, E>,
    pub contents: &'a Contents,
    pub request: &'a Request,
    /// How the user sets `Request::accept_gap`.
    pub accept_gap: &'a str,
}

fn start_of(timeline: Timeline) -> Position {
    Position { timeline, lsn: Lsn(0) }
}

impl<E: Engine> Planning<'_, E> {
    pub async fn plan(&self) -> Result<Plan> {
        let engine = self.reader.site.engine;
        let contents = self.contents;
        let newest = Branch::newest(engine, contents).await?;
        self.compare_history(&newest.path)?;
        match self.request.target {
            _ if self.request.undo => self.undo(&newest).await,
            Target::Time(micros) => self.at_time(newest, micros).await,
            Target::Latest => self.latest(&newest).await,
            Target::Lsn(_) | Target::Name(_) => self.at_place(&newest).await,
        }
    }

    /// Fails unless the user has accepted the loss. `what` says what is missing.
    fn refuse_loss(&self, what: &str) -> Result<()> {
        if self.request.accept_gap {
            return Ok(());
        }
        Err(BackupError(format!("{what}; {} restores what the store has", self.accept_gap)))
    }

    fn refuse_gap(&self, plan: &Plan) -> Result<()> {
        let Some(gap) = plan.reach.gap.filter(|_| !self.request.accept_gap) else { return Ok(()) };
        let name = file_name(gap, plan.path.segment_size);
        let what = match plan.damaged == Some(gap.lsn) {
            true => format!(
                "the segment {name} in the archive is damaged, so later commits cannot be restored"
            ),
            false => self.lacks(&format!("the segment {name}")),
        };
        Err(BackupError(format!(
            "{what}; {}{} restores the earlier ones",
            self.past_gap(plan),
            self.accept_gap
        )))
    }

    /// The beginning of a hint, if a backup with a flaw needs none of the missing WAL.
    fn past_gap(&self, plan: &Plan) -> String {
        match &plan.beyond_gap {
            Some(Backup { label, flaw: Some(flaw), .. }) if self.request.can_name_backup => {
                format!(
                    "`--from {label}` begins after the gap, but that backup {flaw}; otherwise, "
                )
            }
            _ => String::new(),
        }
    }

    fn lacks(&self, file: &str) -> String {
        let remedy = match self.contents.log {
            Some(_) => " until the leader has sent it again (see `howdah doctor`)",
            None => "",
        };
        format!("the archive lacks {file}, so later commits cannot be restored{remedy}")
    }

    fn compare_history(&self, stored: &WalPath) -> Result<()> {
        let log = self.contents.log_to_compare();
        if let Some(timeline) = log.and_then(|log| log.first_difference(stored)) {
            return self.refuse_loss(&format!(
                "timeline {timeline} in the store is not that of this cluster (see `howdah doctor`)"
            ));
        }
        // For a time, the commits in the WAL show whether the target is reached.
        if matches!(self.request.target, Target::Time(_)) {
            return Ok(());
        }
        let segments = &self.contents.catalog.segments;
        let unknown = segments.first_missing_in(&Segments::default(), &self.later_timelines());
        let unknown =
            unknown.filter(|_| self.contents.log.is_none()).map(|segment| segment.timeline);
        match self.contents.lost_history().or(unknown) {
            Some(timeline) => {
                self.refuse_loss(&self.lacks(&format!("the history file of timeline {timeline}")))
            }
            None => Ok(()),
        }
    }

    /// The segments of the timelines that the cluster may have begun after the newest one in this store.
    fn later_timelines(&self) -> Range<Position> {
        let last = self.contents.log.as_ref().map_or(u32::MAX, |log| log.newest().0 + 1);
        let first = self.contents.newest_timeline().0.saturating_add(1);
        start_of(Timeline(first))..start_of(Timeline(last))
    }

    /// `from` is the label of the backup, unless the best one is to be used.
    async fn on(&self, branch: &Branch, from: Option<&str>) -> Result<Plan> {
        let catalog = branch.catalog(self.contents);
        let path = branch.path.clone();
        let backup = backup::choose((&catalog, &path), self.request, from)?.clone();
        self.refuse_if_pages_may_lack(&backup)?;
        let target = &self.request.target;
        let reach = catalog.reach(&path, backup.start);
        let size = path.segment_size;
        let first = backup.start.0 / size;
        let numbers = first..=(reach.end.0 / size).saturating_sub(1).max(first);
        let end = match target {
            Target::Lsn(lsn) if self.request.skips_samples => End::at(lsn.0 / size, &numbers),
            _ => end::find(self.reader, (&path, target), numbers, backup.ended_at).await?,
        };
        let damaged = first_damaged(&catalog, &path, &backup);
        let is_beyond_gap = |other: &&Backup| other.precedes(target) && other.start >= reach.end;
        let beyond_gap = catalog.usable(&path).find(is_beyond_gap).cloned();
        Ok(Plan {
            target: target.clone(),
            path,
            backup,
            reach,
            end,
            beyond_gap,
            damaged,
            open_ends: Vec::new(),
        })
    }

    async fn latest(&self, newest: &Branch) -> Result<Plan> {
        let mut plan = self.on(newest, self.request.from.as_deref()).await?;
        self.refuse_gap(&plan)?;
        let Some(log) = self.contents.log_to_compare() else {
            plan.open_ends = vec![plan.first_missing()..self.later_timelines().end];
            return Ok(plan);
        };
        if log.has_left(plan.position_at(plan.reach.end)) {
            self.refuse_loss(&format!(
                "the cluster has continued on timeline {}, which the store has not received",
                log.newest()
            ))?;
        } else if plan.reach.end < log.archived {
            self.refuse_loss(&format!(
                "the WAL in this store ends at {}, but a store has received it up to {}",
                plan.reach.end, log.archived
            ))?;
        }
        if !log.contains(plan.position_at(plan.reach.end)) {
            plan.open_ends = vec![plan.first_missing()..self.later_timelines().end];
        }
        Ok(plan)
    }

    async fn undo(&self, newest: &Branch) -> Result<Plan> {
        let present = self.contents.log_to_compare().map(Logged::newest);
        if let Some(timeline) = present.filter(|timeline| *timeline > newest.path.timeline) {
            self.refuse_loss(&format!(
                "the store has not received timeline {timeline}, so it may not know the last restore"
            ))?;
        }
        let never = || BackupError("the cluster was never restored".to_owned());
        let restored = newest.restored.ok_or_else(never)?;
        let branch = newest.replaced(self.reader.site.engine, self.contents, restored).await?;
        let mut plan = self.on(&branch, self.request.from.as_deref()).await?;
        self.refuse_gap(&plan)?;
        // A store that is behind can have missed a later restore.
        plan.open_ends =
            Vec::from_iter(Some(self.later_timelines()).filter(|later| !later.is_empty()));
        plan.open_ends.extend(branch.left.and_then(|left| plan.rest_of_branch(left)));
        Ok(plan)
    }

    /// A position or a restore point of the present history.
    async fn at_place(&self, newest: &Branch) -> Result<Plan> {
        let mut plan = self.on(newest, self.request.from.as_deref()).await?;
        if plan.end.falls_short {
            return Err(self.beyond_the_end(&plan));
        }
        let lsn = if let Target::Lsn(lsn) = plan.target { Some(lsn) } else { plan.end.stop };
        let end = plan.position_at(lsn.unwrap_or_default());
        let log = self.contents.log_to_compare();
        if let Some(log) = log.filter(|log| log.has_left(end)) {
            self.refuse_loss(&format!(
                "the cluster has continued on timeline {} before this target, which the store has not received",
                log.newest()
            ))?;
        }
        if !log.is_some_and(|log| log.contains(end)) {
            plan.open_ends = vec![self.later_timelines()];
        }
        Ok(plan)
    }

    /// Another branch can have been current only if a timeline begins between the last commit before the time and the first
    /// one after it.
    async fn at_time(&self, mut branch: Branch, micros: u64) -> Result<Plan> {
        let engine = self.reader.site.engine;
        let contents = self.contents;
        'branches: loop {
            branch = branch.at(engine, contents, WallTime(micros / 1000)).await?;
            // The backup that the user has named may belong only to the branch that is found.
            let mut plan = self.on(&branch, None).await?;
            let after = plan.end.last_commit.map_or(plan.backup.start, |(_, lsn)| lsn);
            let around = after..=plan.end.stop.unwrap_or(Lsn(u64::MAX));
            let forks = branch.forks().filter(|(fork, _)| around.contains(&fork.end));
            for (fork, child) in forks.collect::<Vec<_>>() {
                let is_stored = contents.catalog.segments.contains(plan.path.segment(fork.end));
                let promoted = match is_stored {
                    true => self.reader.promoted_at(&plan.path, fork).await?,
                    false => None,
                };
                if branch.is_restored_at(fork, child) || promoted.is_some_and(|at| at <= micros) {
                    break;
                }
                if let Some(earlier) =
                    branch.before_failover(engine, contents, (fork, child)).await?
                {
                    let left = promoted.map(|_| Left { successor: child, archived: None });
                    branch = Branch { left, ..earlier };
                    continue 'branches;
                }
                let shared =
                    Position { timeline: fork.timeline, lsn: plan.path.segment_start(fork.end) };
                plan.open_ends.push(shared..start_of(child));
            }
            if let Some(from) =
                self.request.from.as_deref().filter(|from| *from != plan.backup.label)
            {
                plan = Plan { open_ends: plan.open_ends, ..self.on(&branch, Some(from)).await? };
            }
            return self.unless_short(plan, branch.left);
        }
    }

    /// The last data of a branch that was left remained current until the next timeline began.
    fn unless_short(&self, mut plan: Plan, left: Option<Left>) -> Result<Plan> {
        if !plan.end.falls_short {
            return Ok(plan);
        }
        if left.is_none() && (plan.reach.gap.is_none() || !self.request.accept_gap) {
            return Err(self.beyond_the_end(&plan));
        }
        self.refuse_gap(&plan)?;
        plan.target = Target::Latest;
        plan.open_ends.extend(left.and_then(|left| plan.rest_of_branch(left)));
        Ok(plan)
    }

    fn beyond_the_end(&self, plan: &Plan) -> BackupError {
        if let Some(timeline) = self.contents.lost_history() {
            return BackupError(self.lacks(&format!("the history file of timeline {timeline}")));
        }
        if let Target::Name(_) = plan.target {
            let limit = if plan.reach.gap.is_some() { " and before a gap" } else { "" };
            return BackupError(format!(
                "the archive has no restore point with this name after the backup {}{limit}; check the name, or \
                 choose an earlier backup with --from",
                plan.backup.label
            ));
        }
        let (end, options) = match plan.reach.gap {
            Some(_) => ("has a gap", format!("the latest one with {}", self.accept_gap)),
            None => ("ends", "the latest one".to_owned()),
        };
        let last =
            plan.end.last_commit.map(|(at, _)| format!(", after a commit at {}", timestamp(at)));
        BackupError(format!(
            "the archive {end} before this target{}; {}choose an earlier target, or {options}",
            last.unwrap_or_default(),
            self.past_gap(plan)
        ))
    }
}

/// The first segment after this backup that a verification has found damaged.
pub(crate) fn first_damaged(catalog: &Catalog, path: &WalPath, backup: &Backup) -> Option<Lsn> {
    let own = catalog.damaged.iter().filter(|segment| path.segment(segment.lsn) == **segment);
    own.map(|segment| segment.lsn).find(|lsn| *lsn >= path.segment_start(backup.start))
}

impl Plan {
    fn first_missing(&self) -> Position {
        self.path.segment(self.reach.end)
    }

    /// The position at which the WAL before `lsn` ends.
    fn position_at(&self, lsn: Lsn) -> Position {
        let ended = self.path.ancestors.iter().find(|fork| lsn <= fork.end);
        Position { timeline: ended.map_or(self.path.timeline, |fork| fork.timeline), lsn }
    }

    /// The segments that the branch may have had in addition, unless its end is known.
    fn rest_of_branch(&self, left: Left) -> Option<Range<Position>> {
        left.archived.is_none().then(|| self.first_missing()..start_of(left.successor))
    }

    pub fn route(&self) -> Route<'_> {
        let Self { backup, path, damaged, .. } = self;
        Route { backup, path, archived_until: self.reach.end, damaged: *damaged }
    }

    pub fn for_log(&self) -> RestorePlan {
        // The data is consistent only after the record that ends the backup.
        let end_of_backup = Lsn(self.backup.stop.lsn.0.saturating_sub(1));
        let must_reach = match self.target {
            Target::Time(_) if !safety_rules().restore_ends_at_plan => Lsn(0),
            Target::Time(_) => self.end.last_timed.unwrap_or_default().max(end_of_backup),
            Target::Lsn(lsn) => lsn,
            Target::Name(_) => self.end.stop.unwrap_or_default(),
            Target::Latest => Lsn(self.reach.end.0.saturating_sub(self.path.segment_size)),
        };
        RestorePlan {
            target: self.target.clone(),
            backup: self.backup.label.clone(),
            timeline: self.path.timeline,
            needs_all_wal: false,
            keeps_closed: false,
            must_reach,
        }
    }
}
