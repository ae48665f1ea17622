//! Keeps the cluster as the file in `apply_file` describes it.
//!
//! Unlike `howdah apply`, this task waits for no member, because the file may be its repair. It stores no position either:
//! each round compares the cluster with the file, so a new leader simply continues.

mod plan;
mod source;
mod steps;

use std::path::PathBuf;

use std::time::Duration;

use howdah_config::desired::Desired;
use howdah_core::status::{ClusterView, Detector, FileFacts};
use howdah_core::text::{Diagnostic, clip};
use howdah_core::{MemberName, Problem, WallTime};
use howdah_node::{NodeHandle, clock};
use plan::Obstacle;
pub use source::{CHART_FILE, Source};
use steps::Steps;
use tokio::time::Instant;

use crate::kubernetes::{self, release::Release};

/// How often the file is read.
const INTERVAL: Duration = Duration::from_secs(2);
/// How often the settings, the roles and the passwords are compared with a file that has not changed.
const FULL_INTERVAL: Duration = Duration::from_secs(30);
/// The pause after a failure grows up to this time, because each attempt can leave an entry in the audit log.
const LONGEST_PAUSE: Duration = Duration::from_secs(120);
/// Kubernetes forgets an event after an hour.
const EVENT_INTERVAL: Duration = Duration::from_secs(1800);

/// What a member remembers while it is in charge of one version of the file.
#[derive(Default)]
struct Memory {
    source: Option<Source>,
    /// When the next full comparison is due, and the result of the last one.
    contents: Option<(Instant, Result<(), Obstacle>)>,
    /// When this version has replaced the previous one; zero if the member has seen no other one.
    changed_at: WallTime,
    obstructed_since: Option<Instant>,
    /// The last event about an obstacle.
    announced: Option<(String, Instant)>,
}

/// Runs until the agent ends.
pub(crate) async fn run((local, path): (crate::Local, PathBuf)) {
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
fn worst<const N: usize>(results: [Result<(), Obstacle>; N]) -> Result<(), Obstacle> {
    let obstacles = results.into_iter().filter_map(Result::err);
    let patience = |obstacle: &Obstacle| obstacle.problem().map_or(Duration::MAX, |(_, time)| time);
    obstacles.min_by_key(patience).map_or(Ok(()), Err)
}

impl Memory {
    async fn round(
        &mut self,
        local: &crate::Local,
        source: &Source,
        checksum: u16,
    ) -> Result<(), Obstacle> {
        let node = &local.node;
        if !node.with_view(plan::accepts_changes) {
            self.contents = None;
            return Err(Obstacle::Passing);
        }
        let mut release = source.release().map_err(Obstacle::Failed)?;
        if source.object.is_none() {
            node.with_view(|view| plan::check_agreement(view, checksum, release.is_some()))?;
        }
        let mut desired = source.desired().map_err(Obstacle::Failed)?;
        // What concerns the whole cluster is up to the release that has the leader.
        if let Some(release) = release.as_mut().filter(|_| !node.with_view(plan::is_in_charge)) {
            desired = Desired { members: desired.members, ..Desired::default() };
            release.postgres.major = None;
        }
        let steps =
            Steps { node, postgres: local.postgres.as_ref(), source, release: release.as_ref() };
        if node.with_view(|view| plan::may_differ(view, self.changed_at, clock::wall())) {
            self.contents = None;
            // Kubernetes deletes surplus pods nevertheless, and they may be the majority.
            let _ = steps.members(desired.members.as_ref().filter(|_| release.is_some())).await;
            return Err(Obstacle::Passing);
        }
        let contents = self.compare_contents(&steps, &desired).await;
        let members = steps.members(desired.members.as_ref()).await;
        let pods = match &release {
            Some(release) if release.supervised || release.hibernates => {
                return worst([contents, members]);
            }
            Some(release) => steps.pods(release).await,
            None => Ok(()),
        };
        let may_restart = desired.settings.is_some() && members.is_ok() && pods.is_ok();
        let result = worst([
            contents,
            members,
            pods,
            if may_restart { steps.restart().await } else { Ok(()) },
        ]);
        match release.as_ref().filter(|_| result.is_ok()) {
            Some(release) => Box::pin(steps.upgrade(&release.postgres, self.changed_at)).await,
            None => result,
        }
    }

    /// The settings, the roles and databases, and the admission of members. A failure of one does not delay the others.
    async fn compare_contents(
        &mut self,
        steps: &Steps<'_>,
        desired: &Desired,
    ) -> Result<(), Obstacle> {
        if let Some((_, result)) = self.contents.as_ref().filter(|(due, _)| Instant::now() < *due) {
            return result.clone();
        }
        let admission =
            steps.admit(desired.members.iter().flatten().cloned().map(MemberName)).await;
        let settings = match desired.settings.clone() {
            Some(document) => steps.settings(document).await,
            None => Ok(()),
        };
        let result = worst([settings, steps.objects(desired.objects.clone()).await, admission]);
        let pause = match &result {
            Ok(()) => FULL_INTERVAL,
            Err(Obstacle::Passing) => Duration::ZERO,
            Err(_) => self
                .obstructed_since
                .map_or(INTERVAL, |since| since.elapsed() / 2)
                .min(LONGEST_PAUSE),
        };
        self.contents = Some((Instant::now() + pause, result.clone()));
        result
    }

    async fn report(&mut self, node: &NodeHandle, obstacle: Option<Obstacle>) {
        let problem = obstacle.as_ref().and_then(Obstacle::problem);
        self.obstructed_since = problem.map(|_| self.obstructed_since.unwrap_or_else(Instant::now));
        let has_lasted =
            |patience| self.obstructed_since.is_some_and(|it| it.elapsed() >= patience);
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
