//! The steps that run in the pod of a member.

use std::path::Path;
use std::time::Duration;

use howdah_apply_file::kubernetes::ApiError;
use howdah_apply_file::kubernetes::release::Release;
use howdah_apply_file::kubernetes::replacement::{Health, StatefulSets, Templates};
use howdah_apply_file::{CHART_FILE, Source};
use howdah_core::message::ProblemCode;
use howdah_core::status::MemberReport;
use tokio::time::{sleep, timeout};

use super::{PAUSE, error, report};
use crate::args::Global;
use crate::client;
use crate::failure::Failure;

/// The rest of the grace period remains for an orderly stop.
const LEAVE_LIMIT: Duration = Duration::from_secs(90);
/// A pod whose API server does not answer is stopped after this time.
const API_LIMIT: Duration = Duration::from_secs(30);
const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// The installed values. `mounted` can be a minute old.
pub(super) async fn installed(dir: &Path, mounted: &Release) -> Result<(Source, Release), Failure> {
    let config_map = Path::new(TOKEN).exists().then_some(mounted.scope.as_str());
    let source = Source::read(&dir.join(CHART_FILE), config_map).await.map_err(error)?;
    let release = source.release().map_err(error)?.unwrap_or_else(|| mounted.clone());
    Ok((source, release))
}

/// Runs before a pod is stopped.
pub(super) async fn leave(global: &Global, dir: &Path, mounted: &Release) -> Result<(), Failure> {
    let wait = async {
        // After `helm uninstall`, there is nothing to wait for.
        let Ok(Ok((_, release))) = timeout(API_LIMIT, installed(dir, mounted)).await else {
            return Ok(());
        };
        let me = std::env::var("HOWDAH_NAME").map_err(error)?;
        if release.members().any(|name| *name == me) {
            while is_needed(&release, &me).await.unwrap_or(false) {
                sleep(PAUSE * 2).await;
            }
            return Ok(());
        }
        await_removal(global, &me).await
    };
    timeout(LEAVE_LIMIT, wait).await.unwrap_or(Ok(()))
}

/// Whether Kubernetes stops this member for an update while another one is down, as it does in a rollback. The leader replaces
/// the pod of the other one meanwhile.
async fn is_needed(release: &Release, me: &str) -> Result<bool, ApiError> {
    if !release.may_replace_pods
        || release.supervised
        || release.standbys_first
        || release.hibernates
    {
        return Ok(false);
    }
    let sets = StatefulSets::read(release).await?;
    if sets.templates(release) != Templates::Awaited {
        return Ok(false);
    }
    let (own, others): (Vec<_>, Vec<_>) =
        sets.pods(release).await?.into_iter().partition(|pod| pod.name == me);
    Ok(own.iter().any(|pod| pod.is_outdated)
        && others.iter().any(|pod| pod.health == Health::Ready)
        && others.iter().any(|pod| pod.health != Health::Ready))
}

/// Without a hook, Kubernetes deletes the surplus pods at once, although they may be the majority. The leader removes their
/// members in the meantime.
async fn await_removal(global: &Global, me: &str) -> Result<(), Failure> {
    let endpoints = client::endpoints(global)?;
    while client::reach(&endpoints)
        .await
        .is_ok_and(|reached| reached.status.any_member(me).is_some())
    {
        sleep(PAUSE).await;
    }
    Ok(())
}

/// Fails if the leader reports that it cannot apply the values.
pub(super) async fn wait(global: &Global, dir: &Path, mounted: &Release) -> Result<(), Failure> {
    let endpoints = client::endpoints(global)?;
    let mut last = String::new();
    loop {
        let (source, release) = installed(dir, mounted).await?;
        let checksum = source.checksum(&[]);
        let status = client::reach(&endpoints).await?.status;
        // Only the member in charge of this release reports either result.
        let file_of =
            |member: &MemberReport| member.facts.file.filter(|file| file.checksum == checksum);
        let is_applied = status.members.iter().filter_map(file_of).any(|file| file.is_applied);
        let problem = status.problems.iter().find(|problem| {
            let member = problem.member.as_ref().and_then(|name| status.any_member(name.as_str()));
            problem.code == ProblemCode::FileNotApplied && member.and_then(file_of).is_some()
        });
        let members: Vec<String> = release.members().cloned().collect();
        let why = match (problem, release.awaited(&status, &members, false)) {
            (Some(problem), _) => return Err(Failure::Refused(problem.what.clone())),
            (_, Some(why)) => why,
            _ if is_applied => {
                return report("The cluster is as its values describe it.");
            }
            _ if status.pause_wanted => "maintenance mode is on; run `howdah resume`".to_owned(),
            _ => status
                .steps_in_progress
                .first()
                .cloned()
                .unwrap_or_else(|| "the leader applies the values".to_owned()),
        };
        if why != last {
            report(&format!("waiting: {why}"))?;
            last = why;
        }
        sleep(PAUSE).await;
    }
}
