//! Injects faults into one cluster, and measures what its clients notice.

use std::collections::BTreeSet;
use std::sync::RwLock;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::clients::pools::{Application, Pool};
use howdah_tests::net::Net;
use howdah_tests::{Member, wait_up_to};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::client::{Answer, Client, Work};
use crate::load;
use crate::steps::{self, Steps};
use crate::system::{Fault, LIMIT, Router, System};

/// An outage is over when writes have continued for this time.
const STEADY: Duration = Duration::from_millis(1500);
/// The busy variant looks for a second outage during this time.
const AFTER_OUTAGE: Duration = Duration::from_secs(10);
/// The pause of each worker of the application between two writes.
const APPLICATION_PAUSE: Duration = Duration::from_millis(30);

#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    pub fault: Fault,
    /// The longest time without an acknowledged write.
    pub outage: Duration,
    /// The next longest one after the fault.
    pub second_outage: Duration,
    /// The longest time that a write of the application with a pool has taken.
    pub of_application: Option<Duration>,
    pub lost_writes: usize,
    /// For how long the old primary answered reads or local commits after the new one's first commit.
    pub two_primaries: Duration,
    pub steps: Steps,
}

/// What runs beside the clients that measure the outage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Load {
    Idle,
    /// An application with a pool, if the system has a router for it.
    Application,
    /// pgbench and a report.
    Busy,
}

#[derive(Clone, Copy)]
pub struct Run<'a> {
    pub name: &'static str,
    /// From 0 to 1: when the faults occur within the system's period.
    pub phase: f64,
    pub load: Load,
    /// Short outages are measured while no other run does anything.
    pub machine: &'a RwLock<()>,
}

impl Run<'_> {
    /// Adds an outcome for each fault, until the cluster does not recover from one.
    #[allow(clippy::await_holding_lock, reason = "each run has its own thread")]
    #[tokio::main(flavor = "current_thread")]
    pub async fn inject<S: System>(
        self,
        faults: &[Fault],
        outcomes: &mut Vec<Outcome>,
    ) -> Result<()> {
        let starting = self.machine.read();
        let net = Net::new(3)?;
        let mut system = Box::pin(S::start(&net)).await?;
        if self.load == Load::Busy {
            load::prepare(&system).await?;
        }
        drop(starting);
        for fault in faults.iter().copied() {
            let recovering = self.machine.read();
            let primary = system.wait_until_healthy().await?;
            drop(recovering);
            tokio::time::sleep(S::PERIOD.mul_f64(self.phase)).await;
            let is_short = matches!(fault, Fault::Switchover | Fault::Crash);
            let lock =
                (is_short.then(|| self.machine.write()), (!is_short).then(|| self.machine.read()));
            let outcome = trial(&system, &net, primary, fault, self).await.context(fault.name())?;
            drop(lock);
            eprintln!("{}: {outcome:.3?}", self.name);
            outcomes.push(outcome);
            if matches!(fault, Fault::Isolation | Fault::Silence) {
                net.heal(node(primary)?)?;
            }
            if matches!(fault, Fault::Killed | Fault::Silence) && Some(&fault) != faults.last() {
                system.restart(primary)?;
            }
        }
        system.cluster().passed();
        Ok(())
    }
}

fn node(server: usize) -> Result<u16> {
    Ok(u16::try_from(server + 1)?)
}

fn answers_of(clients: &[Client]) -> Vec<Answer> {
    let mut answers: Vec<Answer> = clients.iter().flat_map(Client::answers).collect();
    answers.sort_by_key(|answer| answer.received);
    answers
}

async fn trial<S: System>(
    system: &S,
    net: &Net,
    primary: usize,
    fault: Fault,
    Run { name, load, .. }: Run<'_>,
) -> Result<Outcome> {
    let is_busy = load == Load::Busy;
    let old = &system.cluster().members[primary];
    let start = |address| Client::start(net.name(Net::CLIENTS), address, Work::Write);
    let writers: Vec<Client> = system.addresses(primary).into_iter().map(start).collect();
    // These run on the primary's machine, so that they still reach it when it is cut off.
    let (machine, address) = (net.name(node(primary)?), (old.host.clone(), old.pg_port));
    let local = [Work::Read, Work::WriteLocally]
        .map(|work| Client::start(machine.clone(), address.clone(), work));
    wait_up_to("the clients work", LIMIT, || async {
        ensure!(
            answers_of(&writers).len() >= 50 && local.iter().all(|it| !it.answers().is_empty())
        );
        Ok(())
    })
    .await?;
    let application =
        if load == Load::Application { start_application(system).await? } else { None };
    let _load = if is_busy { Some(load::start(system, primary).await?) } else { None };
    // The time at which to look in the logs.
    eprintln!("{name}: {} at {:?}", fault.name(), std::time::UNIX_EPOCH.elapsed()?);
    let began = inject(system, net, primary, fault).await?;
    let continued_for = |time: Duration| {
        let answers = answers_of(&writers);
        let (_, end) = gaps(&answers, began).pop().context("no write since the fault")?;
        let last = answers.last().context("no write")?;
        // After a crash, the same server may continue. Its old sessions can still get answers for a moment.
        let has_restarted = fault == Fault::Crash && end > began + Duration::from_millis(100);
        ensure!(last.received >= end + time && (last.port != old.pg_port || has_restarted));
        Ok(answers)
    };
    let answers = if is_busy {
        let first =
            wait_up_to("a write", LIMIT, || async { continued_for(Duration::ZERO) }).await?;
        let _pgbench = load::start_pgbench(last_primary(system, &first)?)?;
        wait_up_to("writes continue", LIMIT, || async { continued_for(AFTER_OUTAGE) }).await?
    } else {
        wait_up_to("writes continue", LIMIT, || async { continued_for(STEADY) }).await?
    };
    let of_application = match &application {
        Some((application, _)) => {
            wait_for_writes(application).await?;
            Some(application.longest_pause(began))
        }
        None => None,
    };
    let mut acknowledged: Vec<i64> = answers.iter().map(|answer| answer.id).collect();
    acknowledged.extend(application.iter().flat_map(|(application, _)| application.acknowledged()));
    let mut outages = gaps(&answers, began).into_iter().rev().map(|(length, _)| length);
    let first_of_new = answers.iter().find(|it| it.port != old.pg_port);
    let overlap = first_of_new.zip(answers_of(&local).pop());
    Ok(Outcome {
        fault,
        outage: outages.next().unwrap_or_default(),
        second_outage: outages.next().unwrap_or_default(),
        of_application,
        lost_writes: lost_writes(last_primary(system, &answers)?, &acknowledged)?,
        two_primaries: overlap.map(|(new, old)| old.received - new.received).unwrap_or_default(),
        steps: gaps(&answers, began)
            .pop()
            .map(|outage| steps::of_outage(system.cluster(), outage))
            .unwrap_or_default(),
    })
}

async fn start_application<S: System>(system: &S) -> Result<Option<(Application, Router)>> {
    let Some(router) = system.start_router()? else { return Ok(None) };
    let application =
        Application::start(system.cluster(), Pool::Psycopg, &router.dsn, APPLICATION_PAUSE)?;
    wait_for_writes(&application).await?;
    Ok(Some((application, router)))
}

async fn wait_for_writes(application: &Application) -> Result<()> {
    let since = Instant::now();
    wait_up_to("the application writes", LIMIT, || async { application.has_written_since(since) })
        .await
}

/// Returns when the fault began.
async fn inject<S: System>(system: &S, net: &Net, primary: usize, fault: Fault) -> Result<Instant> {
    let victims = match fault {
        Fault::Crash => vec![system.postmaster(primary)?],
        Fault::Killed | Fault::Silence => system.pids(primary),
        Fault::Switchover | Fault::Isolation => Vec::new(),
    };
    let began = Instant::now();
    match fault {
        Fault::Switchover => system.switch_over(primary, (primary + 1) % 3).await?,
        Fault::Isolation | Fault::Silence => net.isolate(node(primary)?)?,
        Fault::Crash | Fault::Killed => {}
    }
    for pid in victims {
        // A process can end together with its parent.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
    if fault != Fault::Switchover {
        system.fail_over(primary, (primary + 1) % 3)?;
    }
    Ok(began)
}

/// The times between two answers that end after `began`, with their ends. The longest one is the last.
fn gaps(answers: &[Answer], began: Instant) -> Vec<(Duration, Instant)> {
    let all =
        answers.windows(2).map(|pair| (pair[1].received - pair[0].received, pair[1].received));
    let mut gaps: Vec<_> = all.filter(|(_, end)| *end > began).collect();
    gaps.sort_unstable();
    gaps
}

fn last_primary<'a, S: System>(system: &'a S, answers: &[Answer]) -> Result<&'a Member> {
    let port = answers.last().map(|answer| answer.port);
    let primary = system.cluster().members.iter().find(|it| Some(it.pg_port) == port);
    primary.context("no server has this port")
}

fn lost_writes(primary: &Member, acknowledged: &[i64]) -> Result<usize> {
    let rows = primary.psql_as_client("postgres", "SELECT id FROM t")?;
    let present = rows.lines().map(str::parse).collect::<Result<BTreeSet<i64>, _>>()?;
    Ok(acknowledged.iter().filter(|id| !present.contains(id)).count())
}
