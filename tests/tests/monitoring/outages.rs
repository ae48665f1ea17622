//! The recorded outages are those that a client measures.

// tier: deploy

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{wait_for_ack_after, wait_for_acks};
use howdah_tests::clients::rest::metric;
use howdah_tests::clients::writer::{Writer, longest_gap};
use howdah_tests::net::Net;
use howdah_tests::test_env::{judges_speed, wait_for};
use howdah_tests::{Cluster, Options};
use nix::sys::signal::Signal;

use super::{get, json};

#[derive(Clone, Copy, Debug)]
enum Cause {
    Crash,
    Machine,
    Isolation,
    SynchronousStandby,
    Switchover,
}

/// The range in which a member's record of an outage must be, if a client has measured this many seconds. On a busy
/// machine, both can notice its beginning and its end late, but the outage itself is longer, too.
fn plausible(measured_s: f64) -> Range<f64> {
    match judges_speed() {
        true => (measured_s / 2.0).max(measured_s - 0.5)..measured_s + 0.5,
        false => measured_s / 3.0..measured_s * 1.5 + 1.0,
    }
}

/// Returns when writes are possible again, and all members are back.
async fn cause(cluster: &mut Cluster, net: &Net, writer: &Writer, what: Cause) -> Result<()> {
    let victim = match what {
        Cause::SynchronousStandby => {
            *cluster.sync_standbys().await?.first().context("no synchronous standby")?
        }
        _ => cluster.leader().await?,
    };
    let (node, loses_power) =
        (u16::try_from(victim + 1)?, matches!(what, Cause::Machine | Cause::SynchronousStandby));
    match what {
        Cause::Crash => cluster.members[victim]
            .signal(cluster.members[victim].postmaster()?, Signal::SIGKILL)?,
        Cause::Switchover => drop(cluster.howdah(&["switchover", "--yes"])?),
        _ => net.isolate(node)?,
    }
    if loses_power {
        cluster.members[victim].kill_processes();
    }
    // Sessions can outlive their postmaster for a moment.
    wait_for_ack_after(writer, Instant::now() + Duration::from_millis(500)).await?;
    if matches!(what, Cause::SynchronousStandby) {
        wait_for("the absence is recorded", || async {
            let events = cluster.howdah(&["events"])?;
            ensure!(events.contains("became unreachable"), "{events}");
            Ok(())
        })
        .await?;
    }
    if !matches!(what, Cause::Crash | Cause::Switchover) {
        net.heal(node)?;
    }
    if loses_power {
        cluster.start(victim)?;
    }
    cluster.settle_quietly().await.map(drop)
}

/// The longest outage after the first `known` ones, in seconds, and its cause.
fn recorded(cluster: &Cluster, known: usize) -> Result<(usize, Option<(f64, String)>)> {
    let history = json(cluster, &["history", "-e"])?;
    let mut outages: Vec<_> = history
        .as_array()
        .into_iter()
        .flatten()
        .map(|it| &it["outage"])
        .filter(|it| it.is_object())
        .collect();
    outages.sort_by_key(|it| it["began"].to_string());
    let longest = outages.iter().skip(known).max_by_key(|it| it["duration_ms"].as_u64());
    Ok((
        outages.len(),
        longest
            .and_then(|it| Some((it["duration_ms"].as_f64()? / 1000.0, it["cause"].to_string()))),
    ))
}

async fn compare(
    cluster: &mut Cluster,
    net: &Net,
    what: Cause,
    expected_cause: &str,
) -> Result<()> {
    let writer = Writer::rapid(cluster);
    wait_for_acks(&writer, 200).await?;
    let (began, known) = (Instant::now(), recorded(cluster, 0)?.0);
    let mut sums = Vec::new();
    for member in &cluster.members {
        sums.push((member.agent()?, metric(member, "howdah_outage_seconds_sum").await?));
    }
    cause(cluster, net, &writer, what).await?;
    let ended = Instant::now();
    let measured = longest_gap(&writer.finish().await, began, ended).as_secs_f64();
    let cluster = &*cluster;
    let find = || async { recorded(cluster, known)?.1.context("no new outage") };
    let (seconds, why) = wait_for("the outage in the history", find).await?;
    println!("{what:?}: the client has measured {measured:.2} s, and Howdah {seconds:.2} s: {why}");
    ensure!(plausible(measured).contains(&seconds) && why.contains(expected_cause), "{what:?}");
    let shown = format!(
        "{} outage",
        howdah_core::message::precise_duration((seconds * 1000.0).round() as u64)
    );
    for (member, (agent, before)) in cluster.members.iter().zip(sums) {
        let agrees = || async {
            let before = if member.agent()? == agent { before } else { 0.0 };
            let counted = metric(member, "howdah_outage_seconds_sum").await? - before;
            ensure!(
                counted >= seconds - 0.01 && counted < plausible(measured).end,
                "it has counted {counted} s"
            );
            let request = howdah_tests::net::command(member.netns.as_deref(), "curl")
                .args([
                    "-sS",
                    "--noproxy",
                    "*",
                    &format!("http://127.0.0.1:{}/ui/", member.rest_port),
                ])
                .output()?;
            ensure!(
                String::from_utf8_lossy(&request.stdout).contains(&shown),
                "its page lacks `{shown}`"
            );
            Ok(())
        };
        wait_for(&format!("the outage on {}", member.name), agrees).await?;
    }
    Ok(())
}

#[tokio::test]
async fn history_metrics_and_page_show_what_a_client_has_measured() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let mut cluster = Cluster::in_network("outages", Options::synchronous("on", false), &net)?;
    for member in &cluster.members {
        // The page needs no credentials on the member's own machine.
        let file = member.dir.join("howdah.yml");
        let own = format!("listen: '{}:{}'", member.host, member.rest_port);
        std::fs::write(
            &file,
            std::fs::read_to_string(&file)?
                .replace(&own, &format!("listen: '0.0.0.0:{}'", member.rest_port)),
        )?;
    }
    cluster.start_all().await?;
    let history = cluster.howdah(&["history"])?;
    ensure!(!history.contains("were stopped"), "the first start was an outage: {history}");
    let refusal = get(&cluster.members[0], "/ui/").await.err().context("the page is public")?;
    ensure!(refusal.to_string().contains("howdah ui"), "{refusal}");
    for (what, expected_cause) in [
        (Cause::Switchover, "handed over"),
        (Cause::Machine, "stopped responding"),
        (Cause::Isolation, "stopped responding"),
        (Cause::SynchronousStandby, "commits waited for"),
        (Cause::Crash, "PostgreSQL"),
    ] {
        let has_standby = || async { cluster.sync_standbys().await?.pop().context("none") };
        wait_for("a synchronous standby", has_standby).await?;
        compare(&mut cluster, &net, what, expected_cause).await?;
    }
    cluster.howdah(&["edit-config", "-s", "synchronous_mode=off", "--yes"])?;
    let leader = cluster.wait_for_sync_standbys(&[]).await?;
    compare(&mut cluster, &net, Cause::Crash, "ended unexpectedly").await?;
    ensure!(cluster.leader().await? == leader, "the crash was not repaired in place");
    let events = cluster.howdah(&["events"])?;
    for event in ["is reachable again", "killed its PostgreSQL"] {
        ensure!(events.contains(event), "{event}: {events}");
    }
    println!("{}", cluster.howdah(&["history", "-e"])?);
    cluster.check_logs()
}
