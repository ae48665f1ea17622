//! The steps that run in the pod of a member.

use std::path::Path;
use std::time::Duration;

use howdah_apply_file::kubernetes::release::Release;
use howdah_apply_file::{CHART_FILE, Source};
use howdah_core::message::ProblemCode;
use howdah_core::status::MemberReport;
use tokio::time::{Instant, sleep};

use super::{PAUSE, error, report};
use crate::args::Global;
use crate::client;
use crate::failure::Failure;

/// The rest of the grace period remains for an orderly stop.
const REMOVAL_LIMIT: Duration = Duration::from_secs(90);
const RETRIES: u32 = 4;
const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// The installed values. `mounted` can be a minute old.
async fn installed(dir: &Path, mounted: &Release) -> Result<(Source, Release), Failure> {
    let config_map = Path::new(TOKEN).exists().then_some(mounted.scope.as_str());
    let source = Source::read(&dir.join(CHART_FILE), config_map).await.map_err(error)?;
    let release = source.release().map_err(error)?.unwrap_or_else(|| mounted.clone());
    Ok((source, release))
}

/// Without a hook, Kubernetes deletes the surplus pods at once, although they may be the majority. The leader removes their
/// members in the meantime.
pub(super) async fn leave(global: &Global, dir: &Path, mounted: &Release) -> Result<(), Failure> {
    let mut values = installed(dir, mounted).await;
    for _ in 0..RETRIES {
        if values.is_err() {
            sleep(PAUSE * 2).await;
            values = installed(dir, mounted).await;
        }
    }
    // After `helm uninstall`, there is nothing to wait for.
    let Ok((_, release)) = values else { return Ok(()) };
    let me = std::env::var("HOWDAH_NAME").map_err(error)?;
    if release.members().any(|name| *name == me) {
        return Ok(());
    }
    let began = Instant::now();
    let endpoints = client::endpoints(global)?;
    let is_member = async || {
        client::reach(&endpoints)
            .await
            .is_ok_and(|reached| reached.status.any_member(&me).is_some())
    };
    while began.elapsed() < REMOVAL_LIMIT && is_member().await {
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
