//! At one step of a switchover to the second site, the link breaks, or a machine fails.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{check_nothing_lost, start_writer, turns, wait_for_ack_after};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::cluster::printed;
use howdah_tests::faults::failpoint::Failpoint;
use howdah_tests::net::Net;
use howdah_tests::{Ack, Cluster, wait_for};

use super::{DR, MAIN, is_long_run, link, move_to, prepare, wait_for_voters};

const TARGET: usize = DR.start;
/// Until the barrier is in the log, the first site can take the lease back.
const REVERSIBLE: [&str; 10] = [
    "HandOver begun",
    "HandOver stopped",
    "TransferLease begun",
    "TransferLease done",
    "EndWalReceiver begun",
    "Promote reserved",
    "Promote promoted",
    "RecordTimeline begun",
    "RecordTimeline done",
    "Barrier begun",
];
const FINAL: [&str; 2] = ["Barrier done", "AdmitClients done"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Link,
    Source,
    Target,
}

#[tokio::test]
async fn a_fault_during_a_switchover_leaves_one_writable_site() -> Result<()> {
    let Some((mut cluster, net, _)) = prepare("site-steps", false)? else { return Ok(()) };
    let failpoint = Failpoint::new(&mut cluster)?;
    cluster.start_all().await?;
    let each_fault = |point| [Fault::Link, Fault::Source, Fault::Target].map(|it| (point, it));
    let cases = match is_long_run() {
        true => REVERSIBLE.into_iter().chain(FINAL).flat_map(each_fault).collect(),
        false => vec![
            ("Barrier begun", Fault::Link),
            ("TransferLease done", Fault::Source),
            ("Promote promoted", Fault::Target),
        ],
    };
    for (point, fault) in cases {
        let outcome = disturb(&mut cluster, &net, &failpoint, (point, fault)).await;
        let outcome = outcome.with_context(|| format!("{point}, {fault:?}"))?;
        println!("{point:20} {fault:?}: {outcome}");
    }
    cluster.check_logs()
}

/// Afterwards, the first site leads again. Returns what has happened.
async fn disturb(
    cluster: &mut Cluster,
    net: &Net,
    failpoint: &Failpoint,
    (point, fault): (&str, Fault),
) -> Result<String> {
    let source = move_to(cluster, "main").await?;
    wait_for_voters(cluster, 3, 0).await?;
    let (writer, copies) = (start_writer(cluster, 5).await?, cluster.copies());
    failpoint.hold_at(point)?;
    let name = &cluster.members[TARGET].name;
    let mut command =
        cluster.howdah_command(&["switchover", "--yes", "--site", "dr", "--candidate", name]);
    let attempt = tokio::task::spawn_blocking(move || printed(&mut command));
    failpoint.wait_until_reached().await?;
    let machine = if fault == Fault::Source { source } else { TARGET };
    match fault {
        Fault::Link => link(net).iter().try_for_each(|packets| net.cut(packets))?,
        Fault::Source | Fault::Target => cluster.members[machine].kill_processes(),
    }
    failpoint.release()?;

    // After the barrier, the second site needs the first one's votes. Once they have moved, it needs its only voter.
    let (began, must_continue) =
        (Instant::now(), fault == Fault::Source || !FINAL.contains(&point));
    if must_continue {
        wait_for("the end of the switchover", || async {
            ensure!(cluster.status().await?.switchover.is_none(), "it is pending");
            Ok(())
        })
        .await?;
        wait_for_ack_after(&writer, Instant::now()).await?;
    } else {
        cluster.wait_until_unreachable(TARGET, source).await?;
    }
    let took = longest_gap(&writer.acks(), began, Instant::now());
    match fault {
        Fault::Link => link(net).iter().try_for_each(|packets| net.restore(packets))?,
        Fault::Source | Fault::Target => cluster.start(machine)?,
    }
    // The fault can end the switchover at either site.
    _ = attempt.await?;
    let leader = cluster.settle().await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    let acks = writer.finish().await;
    check_nothing_lost(cluster, &acks).await?;
    check_turns(&acks, leader)?;
    ensure!(cluster.copies() == copies, "a member was copied");
    let pause = if must_continue { format!("a pause of {took:.1?}, ") } else { String::new() };
    Ok(format!("{pause}{} leads", cluster.members[leader].name))
}

/// The first site has accepted no write since the second one has accepted its first.
fn check_turns(acks: &[Ack], leader: usize) -> Result<()> {
    let turns = turns(acks);
    let mut later = turns.iter().chain([&leader]).skip_while(|member| MAIN.contains(member));
    ensure!(later.all(|member| DR.contains(member)), "these members have written: {turns:?}");
    Ok(())
}
