//! `howdah chart`: what the Jobs of the Helm chart do before and after Kubernetes changes the pods.
//!
//! The directory has the new values as `howdah.yml`, as `cluster.yml` for `howdah apply`, and as `release.json`. The Jobs
//! use the members' image, which can be of another version than the chart, so the keys of that file must not change.

mod release;
mod secrets;

use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_api::kubernetes::{self, ApiError};
use howdah_config::Config;
use howdah_config::desired::Desired;
use howdah_core::report::ClusterReport;
use howdah_pki::{CertificateRequest, Identity, Paths, Role, ca, derived};
use tokio::time::sleep;

use super::act::say;
use super::apply::{self, ApplyArgs};
use super::{member, switchover};
use crate::args::{Format, Global};
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure};
use release::Release;

const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct ChartArgs {
    step: Step,
    dir: PathBuf,
    /// The directory with the installed values; it is empty before the first installation
    installed: PathBuf,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Step {
    /// Create the missing Secrets
    Secrets,
    /// Refuse what cannot work, and remove the members whose pods will be deleted
    Prepare,
    /// Wait for the new pods, and apply settings, roles and databases
    Finish,
}

impl From<ApiError> for Failure {
    fn from(why: ApiError) -> Self {
        error(why)
    }
}

fn error(why: impl ToString) -> Failure {
    Failure::Error(why.to_string())
}

fn report(text: &str) -> Result<(), Failure> {
    say(Format::Table, text)
}

fn succeeded(code: u8) -> Result<(), Failure> {
    let text = "a step was refused; correct the cause above, and run `helm upgrade` again";
    if code == DONE { Ok(()) } else { Err(Failure::Refused(text.to_owned())) }
}

pub(super) async fn run(global: &Global, args: &ChartArgs) -> Result<u8, Failure> {
    let release = Release::read(&args.dir)?.ok_or_else(|| error("release.json is missing"))?;
    let installed = Release::read(&args.installed)?;
    match args.step {
        Step::Secrets => secrets::ensure(&release).await?,
        Step::Prepare => Job::new(global, &args.dir, release)?.prepare(installed).await?,
        Step::Finish => {
            let job = Job::new(global, &args.dir, release)?;
            tokio::select! {
                result = job.finish() => result?,
                () = until_superseded(args) => report("the release has been changed or uninstalled since")?,
            }
        }
    }
    Ok(DONE)
}

/// A Job continues when Helm stops waiting for it, and must not apply its values after the next upgrade.
async fn until_superseded(args: &ChartArgs) {
    let values =
        |dir: &Path| ["release.json", "cluster.yml"].map(|name| std::fs::read(dir.join(name)).ok());
    // The kubelet can still show the previous values at first.
    let known = [values(&args.dir), values(&args.installed)];
    while known.contains(&values(&args.installed)) {
        sleep(PAUSE).await;
    }
}

struct Job {
    release: Release,
    config: Config,
    desired: Desired,
    global: Global,
    endpoints: Endpoints,
    _keys: tempfile::TempDir,
}

impl Job {
    fn new(global: &Global, dir: &Path, release: Release) -> Result<Self, Failure> {
        let loaded = Config::load(&dir.join("howdah.yml"));
        let (config, mut findings) = loaded.map_err(|why| Failure::Usage(why.to_string()))?;
        findings.extend(config.check_parameters(&config.bootstrap.settings));
        let mistakes = findings.iter().filter(|it| it.fails_check).map(ToString::to_string);
        let mistakes: Vec<_> =
            mistakes.chain(config.weak_password().map(|it| it.to_string())).collect();
        if !mistakes.is_empty() {
            return Err(Failure::Usage(mistakes.join("\n")));
        }
        let keys = admin_keys(&config)?;
        let global = Global {
            endpoint: Some(config.control_addresses().join(",")),
            keys: Some(keys.path().to_owned()),
            ..global.clone()
        };
        let (desired, endpoints) =
            (apply::read(&dir.join("cluster.yml"))?, client::endpoints(&global)?);
        Ok(Self { release, config, desired, global, endpoints, _keys: keys })
    }

    /// A cluster that is down must accept new values, which may be its repair.
    async fn prepare(&self, installed: Option<Release>) -> Result<(), Failure> {
        let Some(installed) = installed else { return Ok(()) };
        let reached = client::reach(&self.endpoints).await.ok();
        let status = reached.map(|it| it.status).filter(|it| it.voters.has_quorum);
        let major = std::env::var("PG_MAJOR").ok().and_then(|text| text.parse().ok());
        let checked = self.release.check(&installed, status.as_ref(), major);
        checked.map_err(|why| Failure::Refused(format!("nothing was changed: {why}")))?;
        let Some(status) = status else { return Ok(()) };
        let mut desired = self.desired.clone();
        if status.not_writable.is_some() {
            desired.objects = Default::default();
        }
        self.apply(desired, Applying::DryRun).await?;
        self.resize(&status).await
    }

    async fn finish(&self) -> Result<(), Failure> {
        let release = &self.release;
        // `prepare` has done this, unless the cluster was down.
        let no_leader = |it: &ClusterReport| it.leader.is_none().then(|| it.reason.to_string());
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

    async fn apply(&self, desired: Desired, how: Applying) -> Result<(), Failure> {
        let args = ApplyArgs {
            file: PathBuf::new(),
            dry_run: how == Applying::DryRun,
            no_restart: how == Applying::WithoutRestart,
            wait: Duration::ZERO,
            yes: true,
        };
        succeeded(apply::to(desired, &self.global, &args).await?)
    }

    /// Admits the new members, whose pods may not exist yet, and removes the others.
    async fn resize(&self, status: &ClusterReport) -> Result<(), Failure> {
        let stays =
            |name: &&String| status.any_member(name).is_some_and(|it| !it.has_tag("leaving"));
        for name in self.release.members().filter(|name| !stays(name)) {
            member::admit(&mut client::reach(&self.endpoints).await?, name).await?;
        }
        let surplus = self.release.surplus(status.all_members().map(|it| &it.name.0));
        if surplus.is_empty() {
            return Ok(());
        }
        // Fewer members can need fewer synchronous standbys.
        let settings = Desired { settings: self.desired.settings.clone(), ..Desired::default() };
        self.apply(settings, Applying::WithoutRestart).await?;
        if surplus.iter().any(|name| status.is_leader(name)) {
            self.move_leader(status).await?;
        }
        succeeded(member::remove_all(&self.global, &self.endpoints, status, &surplus, false).await?)
    }

    /// The proxy of a removed member ends at once, so the Service for writes must have left it by then.
    async fn move_leader(&self, status: &ClusterReport) -> Result<(), Failure> {
        let mut candidates = status.candidates.iter().flatten().map(|name| &name.0);
        if let Some(candidate) = candidates.find(|name| self.release.servers.contains(name)) {
            succeeded(switchover::to(self.global.output, &self.endpoints, "", candidate).await?)?;
            sleep(self.config.proxy.stop_delay).await;
        }
        Ok(())
    }

    /// Kubernetes would replace the witness together with a server, which would cost the majority. Returns whether its
    /// pod gets the new values.
    async fn update_witness(&self, name: &str) -> Result<bool, Failure> {
        if !self.config.labels_pods {
            return Ok(false);
        }
        let path = format!("pods/{name}");
        let is_old = |pod: serde_json::Value| {
            pod["metadata"]["annotations"]["howdah/revision"] != *self.release.revision
        };
        if kubernetes::get(&path).await?.is_some_and(is_old) {
            report(&format!("replacing the pod {name}"))?;
            kubernetes::delete(&path).await?;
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
            let why = match client::reach(&self.endpoints).await.map(|it| it.status) {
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Applying {
    DryRun,
    WithoutRestart,
    Completely,
}

/// A certificate with which the audit log names Helm.
fn admin_keys(config: &Config) -> Result<tempfile::TempDir, Failure> {
    let password = config.raft.password.as_ref();
    let password = password.ok_or_else(|| {
        Failure::Usage("the chart derives its certificates; remove `config.tls`".to_owned())
    })?;
    let dir = tempfile::tempdir().map_err(Failure::io("cannot create a temporary directory"))?;
    let identity = Identity::new(&config.scope, Role::Admin, "helm").map_err(error)?;
    let request = CertificateRequest { identity, hosts: Vec::new(), lifetime: ca::LIFETIME };
    let authority = derived::authority(&config.scope, password.reveal()).map_err(error)?;
    authority.issue_into(&request, &Paths::in_dir(dir.path())).map_err(error)?;
    Ok(dir)
}
