//! One run of the chaos test: starts a cluster and its clients, injects one fault after the other,
//! and checks the result.
//!
//! If a run is killed, its directory contains the schedule and the histories up to that moment.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::gray::Volumes;
use howdah_tests::net::Net;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::test_env::PATIENCE;
use howdah_tests::{Cluster, Disks, Haproxy, Machine, Options, heavy, wait_up_to};
use serde::{Deserialize, Serialize};

use crate::check::outages::{FaultPeriod, longest_outage};
use crate::check::{Anomaly, Verdict, lost};
use crate::clients::{Clients, Endpoint, Endpoints, Histories, tables};
use crate::nemesis::{Environment, GrayCheck, Nemesis, RECOVERY_LIMIT, Target, sites};
use crate::progress::Progress;
use crate::schedule::{Schedule, ScheduledFault};
use crate::verdicts::of_histories;
use crate::{backups, consistency, consumer, diagnostics, shrink};

/// How many bytes of acknowledged WAL may be lost with asynchronous replication:
/// `maximum_lag_on_failover`, and what the clients write between the last renewal and the end of
/// the lease, including a switch to another segment.
const LOSS_LIMIT: u64 = (1 << 20) + (24 << 20);
/// Size of the volume for a member's data, in megabytes: enough for the WAL of a run.
const VOLUME_MB: u64 = 3072;
/// Without faults, the clients must achieve at least this rate together.
const MIN_ACKS_PER_SECOND: f64 = 20.0;

/// The parameters of a run; `plan.json` in its directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The faults, their targets and their lengths are derived from the seed.
    pub seed: u64,
    /// How long faults are injected.
    pub length: Duration,
    /// If set, this many faults are injected, however long they take.
    #[serde(default)]
    pub count: Option<usize>,
    /// `synchronous_mode`: off, on or quorum. Unless it is off, `synchronous_mode_strict` is on.
    pub mode: String,
    pub members: u16,
    /// The cluster also has a witness.
    #[serde(default)]
    pub witness: bool,
    /// The cluster has two further members at another site.
    #[serde(default)]
    pub second_site: bool,
    /// See [`heavy`].
    #[serde(default)]
    pub heavy: bool,
    /// The only kind of fault is [`Nemesis::Gray`].
    #[serde(default)]
    pub gray: bool,
    /// The system under test: howdah or postgres.
    #[serde(default = "howdah")]
    pub against: String,
    /// Negative control: the protections that are switched off, see [`WITHOUT`].
    #[serde(default)]
    pub without: Vec<String>,
    /// How clients connect: direct or proxy.
    #[serde(default = "direct")]
    pub through: String,
    /// The faults to inject; `length` is then only displayed. `None`: random ones, derived from the
    /// seed.
    #[serde(default, rename = "cycles")]
    pub schedule: Option<Vec<ScheduledFault>>,
}

impl Plan {
    /// The command that executes this run in a separate process. It does not contain the schedule.
    ///
    /// # Errors
    /// If the path of this program cannot be determined.
    pub fn command(&self, dir: &Path) -> Result<Command> {
        let program = std::env::current_exe().context("cannot determine the path of this program");
        let minutes = self.length.as_secs_f64() / 60.0;
        let mut command = Command::new(program?);
        command.arg("run").arg("--dir").arg(dir).env_remove("ROUNDS");
        command.args(["--seed", &self.seed.to_string(), "--mode", &self.mode]);
        match self.second_site {
            true => command.arg("--second-site"),
            false => command.args(["--members", &self.members.to_string()]),
        };
        command.args(["--against", &self.against]);
        command.args(["--through", &self.through, "--minutes", &minutes.to_string()]);
        command.args(self.without.iter().flat_map(|what| ["--without", what]));
        command.args(self.witness.then_some("--witness"));
        command.args(self.heavy.then_some("--heavy"));
        command.args(self.gray.then_some("--gray"));
        Ok(command)
    }
}

/// The protections that can be switched off. Each has an environment variable and its value, with
/// which a member runs without the protection. All except `guard` need a program that is built with
/// the feature `fault-injection`.
pub const WITHOUT: [(&str, &str, &str); 5] = [
    ("library", "HOWDAH_TEST_WITHOUT_LIBRARY", "1"),
    ("guard", "HOWDAH_TEST_GUARD_DISABLED", "1"),
    ("store-sync", "HOWDAH_TEST_STORE_UNSYNCED", "1"),
    ("promise", "HOWDAH_TEST_RULE_OFF", "promise"),
    ("barrier", "HOWDAH_TEST_RULE_OFF", "barrier"),
];

fn direct() -> String {
    "direct".to_owned()
}

fn howdah() -> String {
    "howdah".to_owned()
}

/// A fault that was injected, and its effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InjectedFault {
    pub fault: String,
    /// A network fault that was injected at the same time, with its target.
    #[serde(rename = "beside")]
    pub second_fault: Option<String>,
    /// The member that the fault was injected into.
    pub member: String,
    /// Whether this member was the leader.
    pub led: bool,
    /// Beginning of the fault, in nanoseconds since the beginning of the run.
    pub from: u64,
    /// When the cluster had recovered.
    pub to: u64,
    /// The longest time without an acknowledged operation.
    pub outage: Duration,
}

impl InjectedFault {
    fn leaves_server_uncontrolled(&self) -> bool {
        Nemesis::try_from(self.fault.clone()).is_ok_and(Nemesis::leaves_server_uncontrolled)
    }
}

/// Everything that the report of a run contains.
pub struct Outcome {
    pub plan: Plan,
    pub faults: Vec<InjectedFault>,
    /// The result of each check, by its name.
    pub verdicts: Vec<(String, Verdict)>,
    pub histories: Histories,
    /// Faults and checks that were skipped, with the reason.
    pub skipped: Vec<String>,
    pub versions: String,
}

/// A system under test.
pub trait System {
    /// The names of its members.
    fn names(&self) -> Vec<String>;

    /// The system must recover from a fault within this time.
    fn recovery_limit(&self) -> Duration;

    /// Waits until all members are healthy, and returns the index of the leader.
    fn wait_until_healthy(&self) -> impl Future<Output = Result<usize>>;

    /// A standby that a switchover can promote: `wanted` if possible, otherwise another one.
    fn candidate(&self, wanted: usize) -> impl Future<Output = Result<usize>>;

    /// Injects a fault into a member and removes it again. Sometimes a second fault is injected at
    /// the same time; then its name is returned.
    fn inject(
        &mut self,
        fault: Nemesis,
        index: usize,
        length: Duration,
        rng: &mut SeededRng,
    ) -> impl Future<Output = Result<Option<String>>>;
}

/// Tests a Howdah cluster, and writes the histories to `dir`; unless all checks are good, also the
/// members' logs.
///
/// # Errors
/// If the cluster did not start, or did not respond at the end.
pub async fn run(plan: Plan, dir: &Path) -> Result<Outcome> {
    prepare(&plan, dir)?;
    let options = options(&plan);
    let net =
        Net::possible().then(|| Net::new(options.members + u16::from(plan.witness))).transpose()?;
    let mut cluster = match &net {
        Some(net) => Cluster::in_network("jepsen", options, net)?,
        None => Cluster::new("jepsen", options)?,
    };
    if plan.second_site {
        sites::prepare(&mut cluster, net.as_ref())?;
    }
    let (machines, volumes) = prepare_volumes(&plan, &mut cluster)?;
    let mut disks = Disks::prepare(&mut cluster)?;
    let available = [net.is_some(), !machines.is_empty(), disks.is_some()];
    let (kinds, mut skipped) = kinds(available, &plan);
    skipped.iter().for_each(|one| println!("SKIPPED {one}"));
    let has_consumer = consumer::configure(&mut cluster, &plan.mode);
    backups::start(&mut cluster).await?;
    let leader = cluster.leader().await?;
    cluster.members[leader].psql(&tables())?;
    let load =
        if plan.heavy { Some(heavy::make_heavy(&cluster, disks.as_mut()).await?) } else { None };
    let subscriber = if has_consumer { Some(consumer::start(&cluster).await?) } else { None };
    let (clients, _balancer) = start_clients(&plan, &cluster, net.as_ref(), dir, &mut skipped)?;
    let gray = if plan.gray { Some(GrayCheck::start(&cluster, &volumes).await?) } else { None };
    let mut environment = Environment {
        cluster: &mut cluster,
        net: net.as_ref(),
        machines: &machines,
        disks: disks.as_ref(),
        copies: None,
        epoch: None,
        has_consumer,
        gray,
    };
    let results = test_system(&plan, &kinds, &mut environment, clients, dir).await?;
    drop(environment);
    let mut verdicts = results.verdicts;
    let versions = versions(&cluster)?;
    if results.recovered {
        if let Some(load) = load {
            println!("{} rounds of the heavy load", load.wait_for_round().await?);
        }
        if let Some(subscriber) = subscriber {
            verdicts.extend(consumer::check(&cluster, subscriber).await?);
        }
        let findings = consistency::check(&cluster, &results.faults, RECOVERY_LIMIT).await?;
        verdicts.extend(findings.verdicts);
        if plan.mode == "off" {
            let saved_wal = consistency::saved_wal(&cluster).await?;
            let verdict = lost::check(&results.histories.set, &saved_wal, LOSS_LIMIT);
            verdicts.push(("lost writes".to_owned(), verdict));
        }
        skipped.extend(findings.skipped);
        verdicts.push(("restore".to_owned(), backups::check(&cluster).await));
    }
    if verdicts.iter().all(|(_, verdict)| verdict.is_good()) {
        cluster.passed();
    } else {
        diagnostics::save(&cluster, dir)?;
    }
    let (faults, histories) = (results.faults, results.histories);
    Ok(Outcome { plan, faults, verdicts, histories, skipped, versions })
}

/// Gray faults need other volumes than the rest.
fn prepare_volumes(plan: &Plan, cluster: &mut Cluster) -> Result<(Vec<Machine>, Vec<Volumes>)> {
    Ok(match plan.gray {
        true => (Vec::new(), Volumes::prepare(cluster)?),
        false => (Machine::prepare(cluster, VOLUME_MB)?, Vec::new()),
    })
}

fn start_clients(
    plan: &Plan,
    cluster: &Cluster,
    net: Option<&Net>,
    dir: &Path,
    skipped: &mut Vec<String>,
) -> Result<(Clients, Option<Haproxy>)> {
    let clients_netns = net.map(|net| net.name(Net::CLIENTS));
    let through_proxy = plan.through == "proxy";
    let balancer = match through_proxy {
        true => None,
        false => Haproxy::start(cluster, clients_netns.as_deref())?,
    };
    if balancer.is_none() && !through_proxy {
        skipped.push("clients of a load balancer: haproxy is not installed".to_owned());
    }
    let balancer_port = balancer.as_ref().map(|balancer| balancer.write);
    let clients = Clients::start(
        &Endpoints { balancer_port, through_proxy, ..endpoints(cluster, clients_netns) },
        dir,
        plan.seed,
    )?;
    Ok((clients, balancer))
}

/// Creates the directory of the run, and saves the plan in it.
///
/// # Errors
/// If a file cannot be written.
pub(crate) fn prepare(plan: &Plan, dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(std::fs::write(dir.join("plan.json"), serde_json::to_string_pretty(plan)?)?)
}

fn endpoints(cluster: &Cluster, clients_netns: Option<String>) -> Endpoints {
    let endpoint = |member: &howdah_tests::Member| Endpoint {
        name: member.name.clone(),
        host: member.host.clone(),
        port: member.pg_port,
        proxy_port: Some(member.write_port),
        netns: member.netns.clone(),
    };
    Endpoints {
        members: cluster.members.iter().map(endpoint).collect(),
        clients_netns,
        ..Endpoints::default()
    }
}

/// The results of the faults, the clients and the checkers.
pub(crate) struct TestResults {
    pub faults: Vec<InjectedFault>,
    pub verdicts: Vec<(String, Verdict)>,
    pub histories: Histories,
    /// Whether the system recovered from the last fault.
    pub recovered: bool,
}

impl TestResults {
    /// The outcome of a run without further checks.
    pub fn outcome(self, plan: Plan, versions: String) -> Outcome {
        let Self { faults, verdicts, histories, .. } = self;
        Outcome { plan, faults, verdicts, histories, skipped: Vec::new(), versions }
    }
}

/// Injects the scheduled faults while the clients work, and checks the histories. If the system
/// does not recover from a fault, the run ends there, and the histories up to that moment are
/// checked.
pub(crate) async fn test_system(
    plan: &Plan,
    kinds: &[Nemesis],
    system: &mut impl System,
    clients: Clients,
    dir: &Path,
) -> Result<TestResults> {
    let mut schedule = match &plan.schedule {
        Some(faults) => Schedule::fixed(faults, kinds).map_err(anyhow::Error::msg)?,
        None => Schedule::random(plan.seed, kinds),
    };
    let rate = rate_without_faults(&clients).await?;
    println!("{rate:.0} acknowledged operations per second without faults");
    let mut injected = Vec::new();
    let file = dir.join(shrink::SCHEDULE);
    let ended = inject_faults(plan, &mut schedule, &file, system, &clients, &mut injected).await;
    let ended = match ended {
        Ok(()) => system.wait_until_healthy().await.map(|_| ()),
        Err(why) => Err(why),
    };
    let began = clients.began;
    let mut histories = clients.finish(ended.is_ok()).await?;
    for fault in injected.iter().filter(|fault| fault.leaves_server_uncontrolled()) {
        histories.ignore_reads(&fault.member, fault.from..=fault.to);
    }
    // Only a quarter of this rate is expected, because the faults interrupt the clients.
    let expected = rate * began.elapsed().as_secs_f64() / 4.0;
    let mut verdicts = of_histories(&histories, expected as usize, &plan.mode);
    let recovered = ended.is_ok();
    verdicts.push(("recovery".to_owned(), recovery_verdict(ended, injected.len())));
    Ok(TestResults { faults: injected, verdicts, histories, recovered })
}

fn recovery_verdict(ended: Result<()>, faults: usize) -> Verdict {
    match ended {
        Ok(()) => Verdict::Good(format!("the system recovered from {faults} faults")),
        Err(why) => {
            let text = format!("{why:#}");
            Verdict::Bad(vec![Anomaly { kind: "not-recovered", text, events: Vec::new() }])
        }
    }
}

/// The versions of Howdah and PostgreSQL, as the programs print them. Does not query the servers,
/// because they can be down after a failed recovery.
fn versions(cluster: &Cluster) -> Result<String> {
    let first = |program: &Path| -> Result<String> {
        let output = Command::new(program).arg("--version").output()?;
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let test_env = &cluster.test_env;
    Ok(format!("{}, {}", first(&test_env.howdah)?, first(&test_env.bin_dir.join("postgres"))?))
}

/// The faults that are possible on this machine and in this mode. The second list contains the
/// faults and the checks that are skipped, with the reason.
fn kinds([net, volumes, disks]: [bool; 3], plan: &Plan) -> (Vec<Nemesis>, Vec<String>) {
    let (mode, mut kinds, mut skipped) = (plan.mode.as_str(), Vec::new(), Vec::new());
    // In strict mode, two servers accept writes only while both run.
    let applies = |one: &Nemesis| match one {
        _ if plan.gray || *one == Nemesis::Gray => plan.gray && *one == Nemesis::Gray,
        Nemesis::WitnessKilled => plan.witness,
        Nemesis::SitesCut | Nemesis::OtherSiteDown | Nemesis::SiteSwitchover => plan.second_site,
        other => {
            plan.members > 2
                || !other.removes_member()
                    && !matches!(other, Nemesis::NewLeaderFails | Nemesis::AdoptedAlone)
        }
    };
    for one in Nemesis::all().into_iter().filter(applies) {
        match one.missing_requirement(net, volumes, disks) {
            None if mode == "off"
                && (matches!(one, Nemesis::Wiped | Nemesis::SnapshotRestored)
                    || one.removes_member()) =>
            {
                let why = "it would delete the list of lost transactions, which the test needs";
                skipped.push(format!("{}: {why}", one.name()));
            }
            None if mode == "off" && one.leaves_server_uncontrolled() => {
                let why = "the lease is not enforced, so writes would be lost";
                skipped.push(format!("{}: {why}", one.name()));
            }
            None => kinds.push(one),
            Some(missing) => skipped.push(format!("{}: no {missing}", one.name())),
        }
    }
    if mode == "off" {
        let why = "a failover may lose acknowledged writes with asynchronous replication";
        skipped.push(format!("append, register, bank, counter: {why}"));
    }
    (kinds, skipped)
}

fn options(plan: &Plan) -> Options {
    let mut options = match plan.mode.as_str() {
        "off" => Options::asynchronous(),
        mode => Options::synchronous(mode, true),
    };
    (options.members, options.witness) =
        (plan.members + 2 * u16::from(plan.second_site), plan.witness);
    for (what, variable, value) in WITHOUT {
        if plan.without.iter().any(|one| one == what) {
            options.env.insert(variable.to_owned(), value.to_owned());
        }
    }
    options
}

/// Acknowledged operations per second before the first fault.
async fn rate_without_faults(clients: &Clients) -> Result<f64> {
    const MEASURED: Duration = Duration::from_secs(5);
    wait_up_to("acknowledged operations", PATIENCE, || async {
        ensure!(clients.acks() > 100, "only {} so far", clients.acks());
        Ok(())
    })
    .await?;
    let (before, began) = (clients.acks(), Instant::now());
    tokio::time::sleep(MEASURED).await;
    let rate = (clients.acks() - before) as f64 / began.elapsed().as_secs_f64();
    ensure!(
        rate >= MIN_ACKS_PER_SECOND,
        "only {rate:.0} acknowledged operations per second without faults"
    );
    Ok(rate)
}

async fn inject_faults(
    plan: &Plan,
    schedule: &mut Schedule,
    file: &Path,
    system: &mut impl System,
    clients: &Clients,
    injected: &mut Vec<InjectedFault>,
) -> Result<()> {
    let (end, progress) = (Instant::now() + plan.length, Progress::new(plan.length));
    let (endless, mut begun) = (!schedule.is_finite(), Vec::new());
    while plan.count.map_or(!endless || Instant::now() < end, |count| injected.len() < count) {
        let Some(fault) = schedule.next() else { break };
        begun.push(fault.clone());
        // Saved before the fault is injected, so that the schedule of an aborted run contains the
        // fault that may have caused the abort.
        std::fs::write(file, serde_json::to_string_pretty(&begun)?)?;
        let nth = injected.len() + 1;
        let counted = || format!("fault {nth}, {} acknowledged operations", clients.acks());
        let result = progress.during(inject_fault(system, clients, &fault), counted).await;
        let result = result
            .with_context(|| format!("fault {nth}: {}; seed {}", fault.fault.name(), plan.seed))?;
        println!("{}", describe(&result, clients.began.elapsed()));
        injected.push(result);
    }
    Ok(())
}

/// One line about a fault from which the system has recovered.
fn describe(one: &InjectedFault, at: Duration) -> String {
    let second =
        one.second_fault.as_ref().map_or_else(String::new, |other| format!(" and {other}"));
    format!(
        "{:4.0} s  {:21} {}{}{second}: {} ms without an acknowledged operation",
        at.as_secs_f64(),
        one.fault,
        one.member,
        if one.led { " (leader)" } else { "" },
        one.outage.as_millis()
    )
}

async fn inject_fault(
    system: &mut impl System,
    clients: &Clients,
    scheduled: &ScheduledFault,
) -> Result<InjectedFault> {
    let (fault, mut rng) = (scheduled.fault, SeededRng(scheduled.seed));
    let (names, leader) = (system.names(), system.wait_until_healthy().await?);
    let other = (leader + 1 + rng.below(names.len().max(2) - 1)) % names.len();
    let index = match fault.target() {
        Target::Candidate => system.candidate(other).await?,
        Target::Standby => other,
        Target::Leader => leader,
        Target::AnyMember if rng.below(2) == 0 => other,
        Target::AnyMember => leader,
    };
    let now = || u64::try_from(clients.began.elapsed().as_nanos()).unwrap_or(u64::MAX);
    let from = now();
    let second_fault = system.inject(fault, index, scheduled.length(), &mut rng).await?;
    system.wait_until_healthy().await?;
    let healthy = now();
    wait_up_to("an acknowledged operation", system.recovery_limit(), || async {
        let acked = clients.acked_since(healthy).last().is_some_and(|last| *last > healthy);
        ensure!(acked, "none since the system is healthy again");
        Ok(())
    })
    .await?;
    let period = FaultPeriod { fault: fault.name(), from, to: now() };
    Ok(InjectedFault {
        member: names[index].clone(),
        led: index == leader,
        second_fault,
        outage: longest_outage(&clients.acked_since(from), &period),
        fault: period.fault,
        from,
        to: period.to,
    })
}

/// The directory of a run without `--dir`.
pub fn default_dir(seed: u64) -> PathBuf {
    PathBuf::from("/var/tmp").join(format!("howdah-jepsen-{seed}"))
}
