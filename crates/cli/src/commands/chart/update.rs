//! The Job that accompanies an update with `primaryUpdateStrategy: standbysFirst`. It uses only the API of Kubernetes.

use std::path::Path;
use std::time::Duration;

use howdah_apply_file::kubernetes::ApiError;
use howdah_apply_file::kubernetes::release::Release;
use howdah_apply_file::kubernetes::replacement::{
    self, Health, Next, RECOVERY_TIME, StatefulSets, Templates,
};
use tokio::time::{Instant, sleep};

use super::{in_pod, report};
use crate::failure::Failure;

const INTERVAL: Duration = Duration::from_secs(2);

/// Returns when all pods have the present template, and are ready. Tools can wait for this.
pub(super) async fn run(dir: &Path, mounted: &Release) -> Result<(), Failure> {
    let (mut last, mut served_at) = (String::new(), Instant::now());
    loop {
        let (_, release) = in_pod::installed(dir, mounted).await?;
        // A tool that keeps old objects leaves this Job running beside that of the next values.
        if !release.standbys_first || release.hibernates {
            return report("the release has been changed since");
        }
        let text = match step(&release, &mut served_at).await {
            Ok(None) => return report("All pods are up to date."),
            Ok(Some(text)) => text,
            Err(why) => format!("waiting: {why}"),
        };
        if text != last {
            report(&text)?;
            last = text;
        }
        sleep(INTERVAL).await;
    }
}

/// Returns what is happening, or `None` at the end.
async fn step(release: &Release, served_at: &mut Instant) -> Result<Option<String>, ApiError> {
    let sets = StatefulSets::read(release).await?;
    if sets.templates(release) == Templates::Changing {
        return Ok(Some("waiting for the StatefulSet".to_owned()));
    }
    let pods = sets.pods(release).await?;
    let is_server = |name: &String| release.servers.contains(name);
    let serves = pods.iter().any(|pod| pod.health == Health::Ready && is_server(&pod.name));
    if serves {
        *served_at = Instant::now();
    }
    let name = match replacement::next(&pods) {
        Next::Done => return Ok(None),
        Next::Await(name) => return Ok(Some(format!("waiting until {name} is ready"))),
        Next::Replace(name) => name,
    };
    let stands_in = match serves {
        true => !replacement::is_up_to_members(&pods),
        false => served_at.elapsed() > RECOVERY_TIME,
    };
    match pods.iter().find(|pod| pod.name == name) {
        Some(pod) if stands_in || pod.health == Health::Stopped => {
            pod.delete().await?;
            Ok(Some(format!("replacing the pod {name}")))
        }
        _ => Ok(Some(format!(
            "waiting until the leader replaces {name}; `howdah doctor` says what it waits for"
        ))),
    }
}
