//! Compares the acknowledgements of the writers with the data, and waits for acknowledgements.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_rpc::control::ClusterStatus;

use crate::clients::writer::{Ack, LIST, Writer, longest_gap};
use crate::cluster::Cluster;
use crate::process::KillOnDrop;
use crate::test_env::{check_speed, wait_for};

/// The acknowledged ids that the leader does not have.
pub async fn lost(cluster: &Cluster, acks: &[Ack]) -> Result<BTreeSet<i64>> {
    let leader = cluster.leader().await?;
    let text = cluster.members[leader].psql("SELECT id FROM t")?;
    let found: BTreeSet<i64> = text.lines().filter_map(|line| line.parse().ok()).collect();
    Ok(acks.iter().map(|ack| ack.id).filter(|id| !found.contains(id)).collect())
}

/// Finds errors in the lists on the leader: an acknowledged append is missing, an append occurs twice, or two
/// appends are in the wrong order, although the second was sent only after the first had been acknowledged.
pub async fn list_errors(cluster: &Cluster, acks: &[Ack]) -> Result<Vec<String>> {
    let leader = cluster.leader().await?;
    let text = cluster.members[leader].psql("SELECT array_to_string(v, ' ') FROM lists")?;
    let mut positions: BTreeMap<i64, usize> = BTreeMap::new();
    let mut errors = Vec::new();
    for list in text.lines() {
        for (nth, id) in list.split(' ').filter_map(|id| id.parse().ok()).enumerate() {
            if positions.insert(id, nth).is_some() {
                errors.push(format!("{id} was appended twice"));
            }
        }
    }
    let mut lists: BTreeMap<i64, Vec<&Ack>> = BTreeMap::new();
    for ack in acks {
        lists.entry(ack.id / LIST).or_default().push(ack);
        if !positions.contains_key(&ack.id) {
            errors.push(format!("{} is missing", ack.id));
        }
    }
    for acks in lists.values() {
        for (one, other) in acks.iter().flat_map(|one| acks.iter().map(move |other| (one, other))) {
            let places = positions.get(&one.id).zip(positions.get(&other.id));
            if one.acked < other.sent && places.is_some_and(|(one, other)| one > other) {
                errors.push(format!(
                    "{} is before {}, which was acknowledged earlier",
                    other.id, one.id
                ));
            }
        }
    }
    Ok(errors)
}

/// Starts clients that write, and waits until `count` writes are acknowledged.
pub async fn start_writer(cluster: &Cluster, count: usize) -> Result<Writer> {
    let writer = Writer::start(cluster);
    wait_for_acks(&writer, count).await?;
    Ok(writer)
}

pub async fn wait_for_acks(writer: &Writer, count: usize) -> Result<()> {
    wait_for("acknowledged writes", || async {
        let acks = writer.acks().len();
        ensure!(acks >= count, "only {acks} of {count} writes are acknowledged");
        Ok(())
    })
    .await
}

/// Waits until any member has acknowledged a write that was sent after `since`.
pub async fn wait_for_ack_after(writer: &Writer, since: Instant) -> Result<()> {
    wait_for("a new acknowledged write", || async {
        let found = writer.acks().iter().rev().take(200).any(|ack| ack.sent > since);
        ensure!(found, "no new write is acknowledged");
        Ok(())
    })
    .await
}

pub async fn wait_for_acks_by(writer: &Writer, member: usize, count: usize) -> Result<()> {
    wait_for("writes acknowledged by one member", || async {
        let acks = writer.acks().iter().filter(|ack| ack.member == member).count();
        ensure!(acks >= count, "member {} has acknowledged {acks} of {count}", member + 1);
        Ok(())
    })
    .await
}

/// Checks that the members have accepted writes one after another. The check is valid only for runs in which no member
/// leads twice.
///
/// A write took effect at some moment between `sent` and `acked`, because a client can be delayed for any time. The
/// check therefore fails only if no choice of these moments puts all writes of one member before those of another.
pub fn check_single_writer(acks: &[Ack]) -> Result<()> {
    let members: BTreeSet<usize> = acks.iter().map(|ack| ack.member).collect();
    let of = |member| acks.iter().filter(move |ack| ack.member == member);
    let has_written_after =
        |one, other| of(other).map(|ack| ack.acked).min() < of(one).map(|ack| ack.sent).max();
    for &one in &members {
        for &other in members.range(one + 1..) {
            ensure!(
                !(has_written_after(one, other) && has_written_after(other, one)),
                "members {} and {} have each accepted a write after one of the other",
                one + 1,
                other + 1
            );
        }
    }
    Ok(())
}

/// The members that have certainly taken turns: each was sent a write after the previous one had acknowledged one.
pub fn turns(acks: &[Ack]) -> Vec<usize> {
    let mut sorted = acks.to_vec();
    sorted.sort_by_key(|ack| ack.acked);
    sorted.dedup_by(|ack, turn| ack.member == turn.member || ack.sent <= turn.acked);
    sorted.iter().map(|ack| ack.member).collect()
}

/// Checks that the leader has all acknowledged writes.
pub async fn check_nothing_lost(cluster: &Cluster, acks: &[Ack]) -> Result<()> {
    let lost = lost(cluster, acks).await?;
    ensure!(
        lost.is_empty(),
        "{} of {} acknowledged writes are missing: {lost:?}",
        lost.len(),
        acks.len()
    );
    Ok(())
}

/// Lets the commits of the writers wait for no standby, or undoes this. Such commits succeed on a primary that was
/// replaced, so that only the lease and the guard prevent a second writer.
pub async fn commit_locally(cluster: &Cluster, is_on: bool) -> Result<()> {
    let change = if is_on { "SET synchronous_commit = local" } else { "RESET synchronous_commit" };
    cluster.members[cluster.leader().await?].psql(&format!("ALTER ROLE tester {change}")).map(drop)
}

/// The leader, its epoch and the process ids of all agents. Operations that must not interrupt the cluster
/// leave them unchanged.
pub struct LeadershipSnapshot {
    leader: String,
    epoch: u64,
    agents: Vec<i32>,
}

impl LeadershipSnapshot {
    pub async fn take(cluster: &Cluster) -> Result<Self> {
        let status = cluster.status().await?;
        Ok(Self { leader: status.leader, epoch: status.epoch, agents: agents(cluster)? })
    }

    /// `now` is the status that a member reports.
    pub fn check_unchanged(&self, cluster: &Cluster, now: &ClusterStatus) -> Result<()> {
        ensure!(
            (&self.leader, self.epoch) == (&now.leader, now.epoch),
            "the leader or its epoch changed"
        );
        ensure!(self.agents == agents(cluster)?, "an agent was restarted");
        Ok(())
    }
}

fn agents(cluster: &Cluster) -> Result<Vec<i32>> {
    cluster.members.iter().map(crate::Member::agent).collect()
}

/// Checks that writes continue, and that none has failed: one session has had all of them. `longest_pause` is a limit
/// for [`check_speed`].
pub async fn check_uninterrupted_writes(writer: &Writer, longest_pause: Duration) -> Result<()> {
    wait_for_ack_after(writer, Instant::now()).await?;
    let acks = writer.acks();
    let sessions: BTreeSet<_> = acks.iter().map(|ack| (ack.member, ack.session)).collect();
    ensure!(sessions.len() == 1, "the writes needed several members or sessions: {sessions:?}");
    let first = acks.first().context("no write was acknowledged")?.acked;
    check_speed(
        "the longest pause between writes",
        longest_gap(&acks, first, Instant::now()),
        longest_pause,
    )
}

/// Waits until the leader has supporters and does not lead the Raft group, and returns it.
pub async fn supported_leader(cluster: &Cluster) -> Result<usize> {
    wait_for("the leader has supporters", || async {
        let status = cluster.status().await?;
        let seconds = takeover_seconds(&status)?;
        ensure!(seconds < cluster.options.ttl as f64, "a takeover needs {seconds} s");
        ensure!(status.raft_leader != status.leader, "{} leads the Raft group", status.leader);
        cluster.index(&status.leader)
    })
    .await
}

/// Waits until a failover would wait for the lease. A change of `failover_after` takes effect with a renewal.
pub async fn wait_until_unsupported(cluster: &Cluster) -> Result<()> {
    wait_for("the leader has no supporters", || async {
        let seconds = takeover_seconds(&cluster.status().await?)?;
        ensure!(seconds >= cluster.options.ttl as f64, "a takeover needs {seconds} s");
        Ok(())
    })
    .await?;
    // The summary follows the setting at once. The next renewal may have been proposed before that.
    let client = cluster.client(cluster.leader().await?)?;
    let renewals = || async {
        let routes = client.clone().routes(howdah_rpc::control::RoutesRequest::default()).await?;
        anyhow::Ok(routes.into_inner().renewals)
    };
    let before = renewals().await?;
    wait_for("two renewals", || async {
        ensure!(renewals().await? >= before + 2, "they are not applied yet");
        Ok(())
    })
    .await
}

/// The time that `howdah list` promises.
fn takeover_seconds(status: &ClusterStatus) -> Result<f64> {
    let outlook = status.summary.as_ref().map_or("", |it| &it.outlook);
    let time = outlook.split_once("within about ").and_then(|(_, rest)| rest.split(' ').next());
    time.and_then(|it| it.parse().ok()).with_context(|| outlook.to_owned())
}

/// Opens `count` sessions of a client on a member. Those beyond `max_connections` fail.
pub fn open_sessions(cluster: &Cluster, index: usize, count: usize) -> Result<Vec<KillOnDrop>> {
    let member = &cluster.members[index];
    let dsn = format!("host={} port={} user=tester dbname=postgres", member.host, member.pg_port);
    let open = |_| {
        let mut psql = Command::new(cluster.test_env.bin_dir.join("psql"));
        psql.args(["-X", "-q", "-d", &dsn, "-c", "SELECT pg_sleep(3600)"]);
        psql.env("PGPASSWORD", crate::cluster::PASSWORD);
        psql.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        psql.spawn().map(KillOnDrop).context("psql")
    };
    (0..count).map(open).collect()
}
