//! Keeps the cluster as the file in `apply_file` describes it.
//!
//! Unlike `howdah apply`, this task waits for no member, because the file may be its repair. It stores no position either:
//! each round compares the cluster with the file, so a new leader simply continues.

pub mod kubernetes;
mod plan;
mod pods;
mod source;
mod steps;

use std::path::PathBuf;
use std::time::Duration;

use howdah_config::desired::Desired;
use howdah_core::cluster::activity::applying::Stage;
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::status::{ClusterView, Detector, FileFacts};
use howdah_core::text::{Diagnostic, clip};
use howdah_core::{Problem, WallTime};
use howdah_node::{NodeHandle, clock};
use tokio::time::Instant;

use crate::kubernetes::release::{Release, WantedVersion};
use plan::Obstacle;
pub use source::{CHART_FILE, Source};
use steps::Steps;

/// How often the file is read.
const INTERVAL: Duration = Duration::from_secs(2);
/// How often the settings, the roles and the passwords are compared with a file that has not changed.
const FULL_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a failure grows up to this time, because each attempt can leave an entry in the audit log.
const LONGEST_PAUSE: Duration = Duration::from_secs(120);
/// Kubernetes forgets an event after an hour.
const EVENT_INTERVAL: Duration = Duration::from_secs(1800);

type Outcome = Result<(), Obstacle>;

/// What a member remembers while it is in charge of one version of the file.
#[derive(Default)]
struct Memory {
    source: Option<Source>,
    /// For each stage: when it is due again, and its last result.
    results: [Option<(Instant, Outcome)>; Stage::ORDER.len()],
    /// The same for the sizes of the volumes.
    volumes: Option<(Instant, Outcome)>,
    /// The same for a major upgrade that was refused.
    refused_upgrade: Option<(Instant, Obstacle)>,
    /// When this version has replaced the previous one; zero if the member has seen no other one.
    changed_at: WallTime,
    obstructed_since: Option<Instant>,
    /// The last event about an obstacle.
    announced: Option<(String, Instant)>,
}

/// Runs until the agent ends.
pub async fn run((local, path): (howdah_operations::local::Local, PathBuf)) {
    let node = local.node.clone();
    let mounted = path.parent().and_then(|dir| Release::read(dir).ok()?);
    let name = mounted.as_ref().map_or(&node.config.scope, |release| &release.scope);
    let config_map = node.config.labels_pods.then_some(name.as_str());
    let has_duty = |view: &ClusterView<'_>| {
        plan::is_in_charge(view) || mounted.is_some() && kubernetes::stands_in_for_leader(view)
    };
    let mut memory = Memory::default();
    loop {
        let is_in_charge = node.with_view(has_duty);
        let source = Source::read(&path, config_map.filter(|_| is_in_charge)).await;
        let secret = serde_json::to_vec(&node.state().secrets).unwrap_or_default();
        let checksum = source.as_ref().ok().map(|source| source.checksum(&secret));
        let publish = |is_applied| {
            *node.observations.file.lock() =
                checksum.map(|checksum| FileFacts { checksum, is_applied });
        };
        let is_new = source.as_ref().is_ok_and(|source| memory.source.as_ref() != Some(source));
        if is_new || !is_in_charge {
            let changed_at = if memory.source.is_some() { clock::wall() } else { WallTime(0) };
            let source = source.as_ref().ok().filter(|_| is_in_charge).cloned();
            memory = Memory { source, changed_at, ..Memory::default() };
            node.problems.set(Detector::ApplyFile, None);
            publish(false);
        }
        if is_in_charge {
            let result = match &source {
                Ok(source) => memory.round(&local, source, source.checksum(&secret)).await,
                Err(why) if config_map.is_some() => Err(Obstacle::Waiting(why.clone())),
                Err(why) => Err(Obstacle::Failed(why.clone())),
            };
            publish(result.is_ok());
            memory.report(&node, result.err()).await;
        }
        node.wait_until(INTERVAL, |view| (has_duty(view) != is_in_charge).then_some(())).await;
    }
}

/// The obstacle that an operator should hear of first.
fn worst(results: Vec<Outcome>) -> Outcome {
    let obstacles = results.into_iter().filter_map(Result::err);
    let patience = |obstacle: &Obstacle| obstacle.problem().map_or(Duration::MAX, |(_, time)| time);
    obstacles.min_by_key(patience).map_or(Ok(()), Err)
}

/// Whether restarts and upgrades are up to the operator.
fn is_left_to_operator(release: &Release) -> bool {
    release.supervised || release.hibernates
}

impl Memory {
    async fn round(
        &mut self,
        local: &howdah_operations::local::Local,
        source: &Source,
        checksum: u16,
    ) -> Outcome {
        let node = &local.node;
        if !node.with_view(plan::accepts_changes) {
            self.results = Default::default();
            return Err(Obstacle::Passing);
        }
        let mut release = source.release().map_err(Obstacle::Failed)?;
        if source.object.is_none() {
            node.with_view(|view| plan::check_agreement(view, checksum, release.is_some()))?;
        }
        let mut desired = match (source.desired(), &release) {
            // The file can have a key that only the version in the new pods knows.
            (Err(why), Some(release))
                if release.standbys_first && node.state().permits(ActivityRequest::Unattended) =>
            {
                let steps = Steps { node, postgres: None, source, release: Some(release) };
                return Box::pin(steps.pods(release)).await.and(Err(Obstacle::Failed(why)));
            }
            (desired, _) => desired.map_err(Obstacle::Failed)?,
        };
        // What concerns the whole cluster is up to the release that has the leader.
        if let Some(release) = release.as_mut().filter(|_| !node.with_view(plan::is_in_charge)) {
            desired = Desired { members: desired.members, ..Desired::default() };
            release.postgres.major = None;
        }
        let steps =
            Steps { node, postgres: local.postgres.as_ref(), source, release: release.as_ref() };
        if node.with_view(|view| plan::may_differ(view, self.changed_at, clock::wall())) {
            self.results = Default::default();
            // Kubernetes deletes surplus pods nevertheless, and they may be the majority.
            if release.is_some() {
                let _ = steps.carry_out(&Stage::Removal, &desired).await;
            }
            return Err(Obstacle::Passing);
        }
        let volumes = self.enlarge_if_due(&steps).await;
        worst(vec![Box::pin(self.run_stages(&steps, &desired)).await, volumes])?;
        match release.as_ref().filter(|release| !is_left_to_operator(release)) {
            Some(release) => Box::pin(self.upgrade(&steps, &release.postgres)).await,
            None => Ok(()),
        }
    }

    /// A stage that fails delays no other one, except that the restarts wait for the members and their pods.
    async fn run_stages(&mut self, steps: &Steps<'_>, desired: &Desired) -> Outcome {
        let mut results: Vec<Outcome> = Vec::new();
        for (nth, stage) in Stage::ORDER.iter().enumerate() {
            let previous = results.last().cloned().unwrap_or(Ok(()));
            let result = match (stage, steps.release) {
                (Stage::Removal, _) => steps.carry_out(stage, desired).await,
                (Stage::Restart, Some(release)) if is_left_to_operator(release) => Ok(()),
                (Stage::Restart, release) => {
                    let pods = if let Some(release) = release {
                        steps.pods(release).await
                    } else {
                        Ok(())
                    };
                    if pods.is_ok() && previous.is_ok() {
                        steps.carry_out(stage, desired).await
                    } else {
                        pods.and(previous)
                    }
                }
                (Stage::Extensions, _) if steps.node.state().running_sequence().is_some() => {
                    self.results[nth] = None;
                    Err(Obstacle::Passing)
                }
                _ => self.carry_out_if_due(nth, steps, desired).await,
            };
            results.push(match result {
                // The extension may need the restart that has not begun yet.
                Err(Obstacle::Failed(why))
                    if *stage == Stage::Extensions
                        && results.last().is_some_and(Result::is_err) =>
                {
                    Err(Obstacle::Waiting(why))
                }
                result => result,
            });
        }
        worst(results)
    }

    async fn carry_out_if_due(
        &mut self,
        nth: usize,
        steps: &Steps<'_>,
        desired: &Desired,
    ) -> Outcome {
        if let Some((_, result)) =
            self.results[nth].clone().filter(|(due, _)| Instant::now() < *due)
        {
            return result;
        }
        let result = steps.carry_out(&Stage::ORDER[nth], desired).await;
        let pause = match &result {
            Ok(()) => FULL_INTERVAL,
            Err(Obstacle::Passing) => Duration::ZERO,
            Err(_) => self
                .obstructed_since
                .map_or(INTERVAL, |since| since.elapsed() / 2)
                .min(LONGEST_PAUSE),
        };
        self.results[nth] = Some((Instant::now() + pause, result.clone()));
        result
    }

    async fn enlarge_if_due(&mut self, steps: &Steps<'_>) -> Outcome {
        if let Some((_, result)) = self.volumes.clone().filter(|(due, _)| Instant::now() < *due) {
            return result;
        }
        let result = steps.volumes().await;
        // A new member gets a volume of the initial size, which its copy of the data may not fit.
        let is_settled = steps.node.report().all_members().all(|member| member.is_ready);
        let pause = if result.is_ok() && is_settled { FULL_INTERVAL } else { INTERVAL * 2 };
        self.volumes = Some((Instant::now() + pause, result.clone()));
        result
    }

    async fn upgrade(&mut self, steps: &Steps<'_>, wanted: &WantedVersion) -> Outcome {
        let due = steps.node.with_view(|view| plan::upgrade(view, wanted.major, self.changed_at));
        let Some(to) = due? else { return Ok(()) };
        if let Some((_, why)) =
            self.refused_upgrade.clone().filter(|(due, _)| Instant::now() < *due)
        {
            return Err(why);
        }
        let result = steps.upgrade(wanted, to).await;
        self.refused_upgrade =
            result.clone().err().map(|why| (Instant::now() + plan::RESTART_PAUSE, why));
        result
    }

    async fn report(&mut self, node: &NodeHandle, obstacle: Option<Obstacle>) {
        let problem = obstacle.as_ref().and_then(Obstacle::problem);
        self.obstructed_since = problem.map(|_| self.obstructed_since.unwrap_or_else(Instant::now));
        let has_lasted =
            |patience| self.obstructed_since.is_some_and(|time| time.elapsed() >= patience);
        let mut text =
            problem.filter(|(_, patience)| has_lasted(*patience)).map(|(text, _)| text.to_owned());
        text.iter_mut().for_each(clip);
        node.problems
            .set(Detector::ApplyFile, text.clone().map(Diagnostic).map(Problem::FileNotApplied));
        let object = self.source.as_ref().and_then(|source| source.object.as_ref());
        let is_known = |text: &String| {
            self.announced
                .as_ref()
                .is_some_and(|(known, at)| known == text && at.elapsed() < EVENT_INTERVAL)
        };
        if let Some((text, object)) = text.filter(|text| !is_known(text)).zip(object) {
            kubernetes::record_event(object, true, "NotApplied", &text).await;
            self.announced = Some((text, Instant::now()));
        }
    }
}
