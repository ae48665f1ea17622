//! Random faults, one after the other, with synchronous replication. A checker reads all writes: no
//! acknowledged write may be missing, appended twice or out of order.
//!
//! Environment variables: `FAULTS` or `MINUTES` limit the run (4 faults by default; `make long` runs for an
//! hour), `SEED` selects the faults, and `MODE` is `quorum` or `on` (always strict). If the tests run as root, the
//! members have network namespaces, so that they can be isolated.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{list_errors, lost, wait_for_ack_after, wait_for_acks};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::net::Net;
use howdah_tests::seeded_rng::{SeededRng, number, seed};
use howdah_tests::{Ack, Cluster, Fault, Options, Writer, wait_for};

/// Minimum and maximum length of a fault: shorter than one lease of 5 s, and longer than three.
const LENGTHS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(16));

struct Limit {
    faults: u64,
    end: Option<Instant>,
}

impl Limit {
    fn from_environment() -> Self {
        let end =
            number("MINUTES").map(|minutes| Instant::now() + Duration::from_secs(minutes * 60));
        let faults = number("FAULTS").unwrap_or(if end.is_some() { u64::MAX } else { 4 });
        Self { faults, end }
    }

    fn is_not_reached(&self, done: u64) -> bool {
        done < self.faults && self.end.is_none_or(|end| Instant::now() < end)
    }
}

struct Writers {
    rows: Writer,
    lists: Writer,
}

impl Writers {
    fn start(cluster: &Cluster) -> Self {
        Self { rows: Writer::rapid(cluster), lists: Writer::appending(cluster) }
    }

    fn acks(&self) -> Vec<Ack> {
        [self.rows.acks(), self.lists.acks()].concat()
    }

    async fn check_data(&self, cluster: &Cluster) -> Result<()> {
        // Read the acknowledgements first: the data need not have later ones.
        let (rows, lists) = (self.rows.acks(), self.lists.acks());
        let lost = lost(cluster, &rows).await?;
        ensure!(lost.is_empty(), "{} acknowledged writes are missing: {lost:?}", lost.len());
        let errors = list_errors(cluster, &lists).await?;
        ensure!(errors.is_empty(), "{} errors in the lists: {errors:?}", errors.len());
        Ok(())
    }
}

/// Injects one fault, half of the time into the leader if the kind of fault permits it. Returns the
/// longest time without an acknowledgement.
async fn one_fault(
    cluster: &mut Cluster,
    net: Option<&Net>,
    writers: &Writers,
    fault: Fault,
    rng: &mut SeededRng,
) -> Result<Duration> {
    let leader = cluster.settle().await?;
    // Only a synchronous standby can take over.
    let standbys = wait_for("a synchronous standby", || async {
        let standbys = cluster.sync_standbys().await?;
        ensure!(!standbys.is_empty(), "no standby is synchronous");
        Ok(standbys)
    })
    .await?;
    let index = match fault {
        Fault::Switchover | Fault::ReceiverStopped => standbys[rng.below(standbys.len())],
        _ if rng.below(2) == 0 => (leader + 1 + rng.below(2)) % 3,
        _ => leader,
    };
    let length = rng.between(LENGTHS.0, LENGTHS.1);
    let (name, seconds) = (cluster.members[index].name.clone(), length.as_secs_f64());
    let role = if index == leader { " (leader)" } else { "" };
    println!("{fault:?} of {name}{role}; duration, if applicable: {seconds:.1} s");
    let began = Instant::now();
    fault.inject(cluster, net, index, length, rng).await?;
    cluster.settle().await?;
    wait_for_ack_after(&writers.rows, Instant::now()).await?;
    wait_for_ack_after(&writers.lists, Instant::now()).await?;
    Ok(longest_gap(&writers.acks(), began, Instant::now()))
}

fn print_gaps(gaps: &mut BTreeMap<Fault, Vec<Duration>>) {
    for (fault, gaps) in gaps {
        gaps.sort();
        let (median, worst) = (gaps[gaps.len() / 2].as_millis(), gaps[gaps.len() - 1].as_millis());
        println!(
            "{fault:?}: {} times; without a write for {median} ms (median), {worst} ms (maximum)",
            gaps.len()
        );
    }
}

#[tokio::test]
async fn random_faults_lose_no_acknowledged_write() -> Result<()> {
    let seed = seed();
    let mode = std::env::var("MODE").unwrap_or_else(|_| "quorum".into());
    println!("SEED={seed} MODE={mode}");
    let (mut rng, limit, options) =
        (SeededRng(seed), Limit::from_environment(), Options::synchronous(&mode, true));
    let net = Net::or_skip()?;
    let mut cluster = match &net {
        Some(net) => Cluster::in_network("durable", options, net)?,
        None => Cluster::new("durable", options)?,
    };
    cluster.start_all().await?;
    let leader = cluster.leader().await?;
    cluster.members[leader].psql(
        "CREATE TABLE lists (k bigint PRIMARY KEY, v bigint[] NOT NULL); GRANT ALL ON lists TO tester",
    )?;
    let writers = Writers::start(&cluster);
    wait_for_acks(&writers.rows, 50).await?;
    wait_for_acks(&writers.lists, 50).await?;
    let mut gaps: BTreeMap<Fault, Vec<Duration>> = BTreeMap::new();
    let kinds: Vec<Fault> =
        Fault::ALL.into_iter().filter(|fault| net.is_some() || *fault != Fault::Cut).collect();
    let mut done = 0;
    while limit.is_not_reached(done) {
        done += 1;
        let fault = kinds[rng.below(kinds.len())];
        let gap = one_fault(&mut cluster, net.as_ref(), &writers, fault, &mut rng)
            .await
            .with_context(|| format!("SEED={seed}, fault {done}: {fault:?}"))?;
        gaps.entry(fault).or_default().push(gap);
        println!(
            "{done}: {} ms without a write; {} writes in total",
            gap.as_millis(),
            writers.acks().len()
        );
        if done % 10 == 0 {
            writers.check_data(&cluster).await.with_context(|| format!("SEED={seed}"))?;
        }
    }
    let acks = writers.acks().len();
    writers.check_data(&cluster).await.with_context(|| format!("SEED={seed}"))?;
    print_gaps(&mut gaps);
    println!("{done} faults of {} kinds, {acks} acknowledged writes, none lost", gaps.len());
    ensure!(acks > 100, "only {acks} writes were acknowledged");
    cluster.check_logs()
}
