//! The last Job of the chart of version 0.3.0, whose members do not apply their file themselves.

use howdah_apply_file::kubernetes;
use howdah_core::report::ClusterReport;
use tokio::time::sleep;

use super::{Applying, ChartArgs, Job, PAUSE, report, values_in};
use crate::client;
use crate::failure::Failure;

/// A Job continues when Helm stops waiting for it, and must not apply its values after the next upgrade.
pub(super) async fn until_superseded(args: &ChartArgs) {
    // The kubelet can still show the previous values at first.
    let known = [values_in(&args.dir), values_in(&args.installed)];
    while known.contains(&values_in(&args.installed)) {
        sleep(PAUSE).await;
    }
}

impl Job {
    pub(super) async fn finish(&self) -> Result<(), Failure> {
        let release = &self.release;
        // `prepare` has done this, unless the cluster was down.
        let no_leader =
            |report: &ClusterReport| report.leader.is_none().then(|| report.reason.to_string());
        self.resize(&self.wait(no_leader).await?).await?;
        self.wait(|status| release.awaited(status, &release.servers, !release.supervised)).await?;
        if let Some(witness) = &release.witness {
            let is_new = !release.supervised && self.update_witness(witness).await?;
            self.wait(|status| release.awaited(status, std::slice::from_ref(witness), is_new))
                .await?;
        }
        let how = if release.supervised { Applying::WithoutRestart } else { Applying::Completely };
        self.apply(self.desired.clone(), how).await
    }

    /// Kubernetes would replace the witness together with a server, which would cost the majority. Returns whether its
    /// pod gets the new values.
    async fn update_witness(&self, name: &str) -> Result<bool, Failure> {
        if !self.config.labels_pods {
            return Ok(false);
        }
        let path = format!("pods/{name}");
        let is_old = |pod: &serde_json::Value| {
            pod["metadata"]["annotations"]["howdah/revision"] != *self.release.revision
        };
        if let Some(pod) = kubernetes::get(&path).await?.filter(is_old) {
            report(&format!("replacing the pod {name}"))?;
            let any_version = serde_json::json!({ "metadata": { "uid": pod["metadata"]["uid"] } });
            kubernetes::delete(&path, &any_version, false).await?;
        }
        Ok(true)
    }

    /// A copy or a restore can take hours, so only the deadline of the Job limits the wait.
    async fn wait(
        &self,
        obstacle: impl Fn(&ClusterReport) -> Option<String>,
    ) -> Result<ClusterReport, Failure> {
        let mut last = String::new();
        loop {
            let why = match client::reach(&self.endpoints).await.map(|reached| reached.status) {
                Ok(status) if !status.voters.has_quorum => "there is no majority".to_owned(),
                Ok(status) => match obstacle(&status) {
                    Some(why) => why,
                    None => return Ok(status),
                },
                Err(_) => "no member answers; see `kubectl get pods`".to_owned(),
            };
            if why != last {
                report(&format!("waiting: {why}"))?;
                last = why;
            }
            sleep(PAUSE).await;
        }
    }
}
