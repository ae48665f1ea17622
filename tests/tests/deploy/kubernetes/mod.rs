//! The Helm chart, on the real Kubernetes of tests/kubernetes/cluster.

// tier: gate deploy

mod backups;
mod failures;
mod gitops;
mod operations;
mod release;
mod sites;
mod templates;
mod updates;
mod variants;

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use nix::sched::{CloneFlags, setns};

use super::Shell;
use release::Release;

pub(super) const TOOLS: &str = "/var/tmp/howdah-kubernetes/conda/bin";
const SHORT: &str = "wrong_values,delete_leader,cut_leader,parameter";
const ALL: &str = "wrong_values,delete_leader,kill_leader,cut_leader,cut_standby,drain,three_drains,lost_node,\
    rolling_update,parameter,passwords,scale,hibernate,supervised,standbys_first,rollback,job_without_contact,slow_api,without_api,\
    witness,no_rights,added_node,larger_volumes,own_certificate,repair,templates_alone,dependency,from_0_5_0,from_0_6_0,\
    major_upgrade,backups,second_site,standby_of";

/// A shell with Helm and kubectl, in which `$CHART` is the chart.
fn shell(test: &str) -> Result<Shell> {
    let mut shell = Shell::new(test)?;
    shell.prelude += &format!(
        r#"export PATH=$PATH:{TOOLS} STATE=$PWD/k KUBECONFIG=$PWD/k/kubeconfig no_proxy='*' NO_PROXY='*'
        export KUBECACHEDIR=$PWD/cache HELM_CACHE_HOME=$PWD/cache CHART=$CHECKOUT/deploy/kubernetes
        cluster() {{ "$CHECKOUT/tests/kubernetes/cluster" "$@"; }}
        "#
    );
    Ok(shell)
}

/// It ends when its standard input is closed, so also if the test is killed.
struct Kubernetes(Child);

impl Kubernetes {
    /// Moves this thread, and what it starts later, into the network of the control plane.
    fn start(shell: &Shell, images: &str) -> Result<Self> {
        let mut command = shell.command(&format!("cluster up {images}"));
        let mut it = Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let line = BufReader::new(it.0.stdout.take().context("no output")?).lines().next();
        setns(File::open(line.context("Kubernetes has not started")??)?, CloneFlags::CLONE_NEWNET)?;
        shell.run(
            "kubectl create namespace db
             kubectl label namespace db pod-security.kubernetes.io/enforce=restricted
             kubectl config set-context --current --namespace db",
        )?;
        Ok(it)
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

/// These scenarios share a release, and leave it with three members on three nodes.
async fn on_release(it: &Release, scenario: &str) -> Result<()> {
    match scenario {
        "wrong_values" => operations::wrong_values(it),
        "delete_leader" => operations::delete_leader(it).await,
        "drain" => operations::drain(it).await,
        "three_drains" => operations::three_drains(it).await,
        "passwords" => gitops::passwords(it).await,
        "rolling_update" => operations::rolling_update(it).await,
        "parameter" => operations::parameter(it).await,
        "scale" => operations::scale(it).await,
        "hibernate" => operations::hibernate(it).await,
        "supervised" => operations::supervised(it).await,
        "standbys_first" => updates::standbys_first(it).await,
        "rollback" => updates::rollback(it).await,
        "job_without_contact" => updates::job_without_contact(it).await,
        "slow_api" => failures::slow_api(it).await,
        "kill_leader" => failures::kill_leader(it).await,
        "cut_leader" => failures::cut_leader(it).await,
        "cut_standby" => failures::cut_standby(it).await,
        "without_api" => failures::without_api(it).await,
        "lost_node" => failures::lost_node(it).await,
        _ => bail!("unknown scenario; these exist: {ALL}"),
    }
}

async fn run(shell: &Shell, scenario: &str, shared: &mut Option<Release>) -> Result<()> {
    let mut alone = || {
        shared.take().map_or(Ok(()), |it| it.uninstall())?;
        // `helm uninstall` keeps these, and a later release with the same name would continue the old cluster.
        shell.run("kubectl delete jobs,secrets,pvc --all --timeout 2m").map(|_| shell)
    };
    match scenario {
        "witness" => variants::witness(alone()?).await,
        "no_rights" => variants::no_rights(alone()?).await,
        "templates_alone" => gitops::templates_alone(alone()?).await,
        "dependency" => gitops::dependency(alone()?),
        "from_0_5_0" => updates::from_older_release(alone()?).await,
        "from_0_6_0" => updates::from_previous_release(alone()?).await,
        "repair" => updates::repair(alone()?).await,
        "added_node" => variants::added_node(alone()?).await,
        "larger_volumes" => gitops::larger_volumes(alone()?).await,
        "own_certificate" => variants::own_certificate(alone()?).await,
        "major_upgrade" => gitops::major_upgrade(alone()?).await,
        "second_site" => sites::second_site(alone()?).await,
        "standby_of" => sites::standby_of(alone()?).await,
        "backups" => backups::backups(alone()?).await,
        _ => match shared {
            Some(release) => on_release(release, scenario).await,
            None => on_release(shared.insert(operations::install(shell).await?), scenario).await,
        },
    }
}

// tier: deploy
// needs: backups kubernetes
// prepares: kubernetes
#[test]
fn scenarios() -> Result<()> {
    let shell = shell("k8s")?;
    let Some(images) = shell.system("kubernetes \"$PROGRAM\"")? else { return shell.passed() };
    let kubernetes = Kubernetes::start(&shell, &images)?;
    let (runtime, mut shared) = (tokio::runtime::Runtime::new()?, None);
    let wanted = std::env::var("SCENARIOS").unwrap_or(SHORT.to_owned());
    let mut failed = Vec::new();
    for scenario in if wanted == "all" { ALL } else { &wanted }.split(',') {
        let began = Instant::now();
        if let Err(why) = runtime.block_on(Box::pin(run(&shell, scenario, &mut shared))) {
            let state = "kubectl get pods -o wide -L howdah/role; kubectl events | tail -n 20";
            println!("{scenario} has failed: {why:#}\n{}", shell.run(state).unwrap_or_default());
            failed.push(scenario);
            shared = None;
            shell.run("helm list -q | xargs -r helm uninstall --wait=legacy; kubectl delete statefulsets,pods,jobs,secrets,pvc --all --timeout 2m")?;
            continue;
        }
        println!("{scenario} has passed in {} s", began.elapsed().as_secs());
    }
    drop(kubernetes);
    ensure!(failed.is_empty(), "these scenarios have failed: {failed:?}");
    shell.passed()
}
