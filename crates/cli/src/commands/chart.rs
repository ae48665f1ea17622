//! `howdah chart`: what the Jobs and the pods of the Helm chart do around a change of the release.
//!
//! A Job's directory has the new values as `howdah.yml`, as `cluster.yml` for `howdah apply`, and as `release.json`.

mod access;
mod in_pod;
mod update;

use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_apply_file::kubernetes::release::{self, Release};
use howdah_apply_file::kubernetes::secrets::{self, SecretError};
use howdah_apply_file::kubernetes::{ApiError, replacement, volumes};
use howdah_apply_file::{CHART_FILE, Source};
use howdah_config::Config;
use howdah_config::desired::Desired;
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberReport;
use howdah_pki::{CertificateRequest, Identity, Paths, Role, ca, derived};
use tokio::time::sleep;

use super::act::say;
use super::apply::{self, ApplyArgs};
use super::{member, switchover};
use crate::args::{Format, Global};
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure};

const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct ChartArgs {
    /// What to do; the chart itself uses further steps
    step: Step,
    #[arg(default_value = "/etc/howdah", hide = true)]
    dir: PathBuf,
    /// The directory with the installed values; it is empty before the first installation
    #[arg(default_value = "/etc/howdah", hide = true)]
    installed: PathBuf,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Step {
    /// Create the missing Secrets
    #[value(hide = true)]
    Secrets,
    /// Refuse what cannot work, and remove the members whose pods will be deleted
    #[value(hide = true)]
    Prepare,
    /// Wait for the new pods, and replace those that no member can
    #[value(hide = true)]
    Update,
    /// Keep a pod running while the cluster needs its member
    #[value(hide = true)]
    Leave,
    /// Wait until the cluster is as the values describe it
    Wait,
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
    let read =
        |dir: &Path| Release::read(dir).map_err(Failure::io(dir.join(release::FILE).display()));
    let release = read(&args.dir)?.ok_or_else(|| error("release.json is missing"))?;
    match args.step {
        Step::Secrets => {
            let done = secrets::ensure(&release).await.map_err(|why| match why {
                SecretError::Api(why) => error(why),
                refusal => Failure::Refused(refusal.to_string()),
            });
            done?.iter().try_for_each(|line| report(line))?;
        }
        // Without hooks, as with `kubectl apply`, it is too late for a refusal. The leader reports what it cannot apply.
        Step::Prepare if values_in(&args.dir) == values_in(&args.installed) => {
            report("these values are installed already")?;
        }
        Step::Prepare => {
            let job = Job::new(global, &args.dir, release).await?;
            let installed = read(&args.installed)?;
            Box::pin(job.prepare(&args.installed, installed)).await?;
            let done = volumes::discard_smaller_templates(&job.release).await?;
            done.iter().try_for_each(|line| report(line))?;
        }
        Step::Update => update::run(&args.dir, &release).await?,
        Step::Leave => in_pod::leave(global, &args.dir, &release).await?,
        Step::Wait => in_pod::wait(global, &args.dir, &release).await?,
    }
    Ok(DONE)
}

fn values_in(dir: &Path) -> [Option<Vec<u8>>; 2] {
    [release::FILE, CHART_FILE].map(|name| std::fs::read(dir.join(name)).ok())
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
    async fn new(global: &Global, dir: &Path, release: Release) -> Result<Self, Failure> {
        let loaded = Config::load(&dir.join("howdah.yml"));
        let (config, mut findings) = loaded.map_err(|why| Failure::Usage(why.to_string()))?;
        findings.extend(config.check_parameters(&config.bootstrap.settings));
        let mistakes =
            findings.iter().filter(|finding| finding.fails_check).map(ToString::to_string);
        let mistakes: Vec<_> =
            mistakes.chain(config.weak_password().map(|problem| problem.to_string())).collect();
        if !mistakes.is_empty() {
            return Err(Failure::Usage(mistakes.join("\n")));
        }
        let keys = admin_keys(&config)?;
        let global = Global {
            endpoint: Some(config.control_addresses().join(",")),
            keys: Some(keys.path().to_owned()),
            ..global.clone()
        };
        let source = Source::read(&dir.join(CHART_FILE), None).await;
        let desired = source.and_then(|source| source.desired()).map_err(Failure::Usage)?;
        // `resize` adds and removes the members.
        let desired = Desired { members: None, ..desired };
        let endpoints = client::endpoints(&global)?;
        Ok(Self { release, config, desired, global, endpoints, _keys: keys })
    }

    fn check_access(&self, installed: Option<access::Installed>) -> Result<(), Failure> {
        let source = access::own_address();
        let refusals = access::refusals(&self.release, &self.config, installed.as_ref(), source);
        if refusals.is_empty() {
            return Ok(());
        }
        Err(Failure::Refused(format!("nothing was changed: {}", refusals.join("\n"))))
    }

    /// A cluster that is down must accept new values, which may be its repair.
    async fn prepare(&self, dir: &Path, installed: Option<Release>) -> Result<(), Failure> {
        let Some(installed) = installed else { return self.check_access(None) };
        let reached = client::reach(&self.endpoints).await.ok();
        let status =
            reached.map(|reached| reached.status).filter(|report| report.voters.has_quorum);
        let level = status.as_ref().map(|status| status.feature_level);
        let before = access::Installed::read(dir, &installed, level);
        self.check_access(Some(before.map_err(Failure::io(dir.display()))?))?;
        // The pods are replaced one by one, and a new one would leave its PostgreSQL stopped.
        if status.as_ref().is_some_and(client::is_too_old) {
            let text = "nothing was changed: the members are older than 0.6.0; upgrade to that version of the chart and \
                        the image first, or set hibernate=true for this upgrade, and remove it in the next";
            return if self.release.hibernates {
                Ok(())
            } else {
                Err(Failure::Refused(text.to_owned()))
            };
        }
        let majors: Vec<u32> = ["PG_MAJOR", "PG_OLD"]
            .into_iter()
            .filter_map(|name| std::env::var(name).ok()?.parse().ok())
            .collect();
        let checked = self.release.check(&installed, status.as_ref(), &majors);
        let refused = |why| Failure::Refused(format!("nothing was changed: {why}"));
        checked.map_err(refused)?;
        let Some(status) = status else {
            // The cluster may also be running behind a service mesh or a network policy that keeps this Job out.
            if self.config.labels_pods {
                let pods = replacement::present(&installed).await?;
                self.release.check_pods(&pods).map_err(refused)?;
            }
            return report(
                "no majority of the members answers, so the leader checks the settings later",
            );
        };
        let mut desired = self.desired.clone();
        if status.not_writable.is_some() {
            desired.objects = Default::default();
        }
        // The present pods would judge without the libraries and the files of the new ones.
        if installed.revision != self.release.revision {
            desired = Desired::default();
        }
        self.apply(desired, Applying::DryRun).await?;
        self.resize(&status).await
    }

    async fn apply(&self, desired: Desired, how: Applying) -> Result<(), Failure> {
        let args = ApplyArgs {
            file: None,
            export: false,
            dry_run: how == Applying::DryRun,
            no_restart: how == Applying::WithoutRestart,
            wait: Duration::ZERO,
            yes: true,
        };
        succeeded(apply::to(desired, &self.global, &args).await?)
    }

    /// Admits the new members, whose pods may not exist yet, and removes the others.
    async fn resize(&self, status: &ClusterReport) -> Result<(), Failure> {
        let stays = |name: &&String| {
            status.any_member(name).is_some_and(|member| !member.has_tag("leaving"))
        };
        for name in self.release.members().filter(|name| !stays(name)) {
            member::admit(&mut client::reach(&self.endpoints).await?, name).await?;
        }
        let site = status.site_of(&self.config.tags.all);
        let is_here = |member: &&MemberReport| status.site_of(&member.tags) == site;
        let surplus =
            self.release.surplus(status.all_members().filter(is_here).map(|member| &member.name.0));
        if surplus.is_empty() {
            return Ok(());
        }
        // Fewer members can need fewer synchronous standbys.
        if !status.members.iter().any(|member| member.leads() && !is_here(&member)) {
            let settings =
                Desired { settings: self.desired.settings.clone(), ..Desired::default() };
            self.apply(settings, Applying::WithoutRestart).await?;
        }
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
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Applying {
    DryRun,
    WithoutRestart,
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
