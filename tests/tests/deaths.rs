//! `make deaths`: during a change of leader, an agent is killed between a decision and its effect, or between the
//! effect and its report; this is repeated for each of `POINTS`. After each change, the cluster must recover, no
//! acknowledged write may be lost, and every server must be on a timeline that the replicated log has recorded.
//!
//! The program under test must have the feature `fault-injection`; the Make target builds it. The exit code is 1 if a
//! point was not reached. `POINT` selects one point.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::checks::{lost, start_writer, wait_for_ack_after};
use howdah_tests::{Cluster, Options, Writer, wait_for};

const SETTLE: Duration = Duration::from_secs(90);
/// Time limit for reaching a point.
const REACHED: Duration = Duration::from_secs(30);

/// The change of leader during which the members reach a point.
#[derive(Clone, Copy, Debug)]
enum Change {
    Switchover,
    /// All processes of the leader are killed.
    Failover,
}

/// Points of `howdah_postgres::failpoint`, each with a change of leader that reaches it. A point consists of a name and a
/// stage. The name is that of a `Request` or, if the request proposes a `Command`, that of the command.
const POINTS: [(&str, Change); 31] = [
    ("HandOver begun", Change::Switchover),
    ("HandOver stopped", Change::Switchover),
    ("TransferLease begun", Change::Switchover),
    ("TransferLease done", Change::Switchover),
    ("OpenElection begun", Change::Failover),
    ("OpenElection done", Change::Failover),
    ("FindEnd begun", Change::Failover),
    ("CastBallot begun", Change::Failover),
    ("CastBallot done", Change::Failover),
    ("CloseElection begun", Change::Failover),
    ("CloseElection done", Change::Failover),
    ("EndWalReceiver begun", Change::Switchover),
    ("EndWalReceiver begun", Change::Failover),
    ("EndWalReceiver done", Change::Switchover),
    ("BlockClients begun", Change::Failover),
    ("BlockClients done", Change::Switchover),
    ("Promote reserved", Change::Failover),
    ("Promote reserved", Change::Switchover),
    ("Promote requested", Change::Failover),
    ("Promote promoted", Change::Switchover),
    ("Promote promoted", Change::Failover),
    ("Promote done", Change::Failover),
    ("RecordTimeline begun", Change::Switchover),
    ("RecordTimeline done", Change::Failover),
    ("SetCommitQuorum begun", Change::Failover),
    ("SetCommitQuorum done", Change::Switchover),
    ("Barrier begun", Change::Failover),
    ("Barrier done", Change::Switchover),
    ("AdmitClients begun", Change::Failover),
    ("AdmitClients done", Change::Switchover),
    ("PreparePrimary begun", Change::Failover),
];

/// The file that names the point. The agent that reaches the point removes the file and is killed.
struct Failpoint(PathBuf);

impl Failpoint {
    fn new(cluster: &mut Cluster) -> Result<Self> {
        let dir = cluster.test_env.dir.join("failpoint");
        fs::create_dir_all(&dir)?;
        // Members run as another user.
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o777))?;
        let file = dir.join("point");
        for member in &mut cluster.members {
            member.env.insert("HOWDAH_TEST_DIE_AT".to_owned(), file.display().to_string());
        }
        Ok(Self(file))
    }

    fn set(&self, point: &str) -> Result<()> {
        let fresh = self.0.with_extension("fresh");
        fs::write(&fresh, point)?;
        Ok(fs::rename(&fresh, &self.0)?)
    }

    async fn wait_until_reached(&self) -> Result<()> {
        wait_for("an agent reaches the point", REACHED, || async {
            ensure!(!self.0.exists(), "no agent has reached it");
            Ok(())
        })
        .await
    }

    fn path(&self) -> &Path {
        &self.0
    }
}

/// Changes the leader, while an agent is killed at the given point, and checks the result. Returns how many seconds
/// passed until the cluster had recovered.
async fn change_leader(
    cluster: &mut Cluster,
    failpoint: &Failpoint,
    writer: &Writer,
    at: (&str, Change),
) -> Result<f64> {
    let (point, change) = at;
    let leader = cluster.settle(SETTLE).await?;
    let standbys: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    cluster.wait_for_sync_standbys(&standbys, SETTLE).await?;
    failpoint.set(point)?;
    let began = Instant::now();
    match change {
        Change::Switchover => {
            // The switchover may be rejected or fail because an agent is killed.
            let to = cluster.members[standbys[0]].name.clone();
            let _ = cluster.switchover(&to).await;
        }
        Change::Failover => cluster.members[leader].kill_processes(),
    }
    failpoint.wait_until_reached().await?;
    if let Change::Failover = change {
        cluster.other_leader(leader, SETTLE).await?;
        cluster.start(leader)?;
    }
    cluster.settle(SETTLE).await?;
    wait_for_ack_after(writer, Instant::now()).await?;
    let seconds = began.elapsed().as_secs_f64();
    let acks = writer.acks();
    let lost = lost(cluster, &acks).await?;
    ensure!(lost.is_empty(), "{} of {} acknowledged writes lost", lost.len(), acks.len());
    check_timelines(cluster).await?;
    Ok(seconds)
}

/// Checks that the replicated log has recorded the timeline of each server.
async fn check_timelines(cluster: &Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let log = cluster.client(leader)?.log(howdah_rpc::control::LogRequest {}).await?.into_inner();
    let recorded: Vec<u32> = log.timelines.iter().map(|one| one.timeline).collect();
    for member in &cluster.members {
        let timeline = member.psql("SELECT timeline_id FROM pg_control_checkpoint()")?;
        let timeline: u32 =
            timeline.parse().with_context(|| format!("{}: {timeline}", member.name))?;
        ensure!(
            recorded.contains(&timeline),
            "{} is on timeline {timeline}; the log has recorded {recorded:?}",
            member.name
        );
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let selected = std::env::var("POINT").ok();
    let mut cluster = Cluster::new("deaths", Options::synchronous("quorum", true))?;
    let failpoint = Failpoint::new(&mut cluster)?;
    cluster.start_all().await?;
    let writer = start_writer(&cluster, 50).await?;
    let mut missed = 0;
    let points =
        POINTS.iter().filter(|(point, _)| selected.as_ref().is_none_or(|one| one == point));
    for (point, change) in points {
        let done = change_leader(&mut cluster, &failpoint, &writer, (point, *change)).await;
        match done {
            Ok(seconds) => println!("{point:20} {change:?}: recovered after {seconds:.1} s"),
            Err(why) if failpoint.path().exists() => {
                println!("{point:20} {change:?}: not reached: {why:#}");
                fs::remove_file(failpoint.path())?;
                missed += 1;
            }
            Err(why) => return Err(why.context(format!("{point}, {change:?}"))),
        }
    }
    println!("{} writes acknowledged, none lost; {missed} points not reached", writer.acks().len());
    cluster.check_logs()?;
    Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
