//! Checks that all members have the same replicated state, and that it contains the same timelines
//! as PostgreSQL.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_rpc::control::{LogRequest, LogResponse, Timeline};
use howdah_tests::{Cluster, wait_up_to};

use crate::check::{Anomaly, Verdict};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Compares the states that members have after the same log entry. Members that lag or do not
/// respond get up to `limit`.
///
/// # Errors
/// If a member does not respond in time.
pub async fn check(cluster: &Cluster, limit: Duration) -> Result<Verdict> {
    let mut observed = ObservedStates::default();
    let (mut logs, mut error) = (Vec::new(), None);
    let end = Instant::now() + limit;
    while !observed.is_conclusive(&logs) {
        ensure!(
            Instant::now() < end,
            "members did not apply the same entry: {logs:?}; last error: {error:?}"
        );
        match tokio::time::timeout(RESPONSE_TIMEOUT, read_logs(cluster))
            .await
            .map_err(Into::into)
            .flatten()
        {
            Ok(responses) => {
                logs = responses;
                observed.add(&logs);
            }
            Err(why) => error = Some(why),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let leader = cluster.leader().await?;
    let history = history_file(cluster, leader, limit, &logs[leader].timelines).await?;
    let mut found = observed.differing;
    found.extend(compare_timelines(&logs[leader].timelines, &history));
    let summary = format!(
        "{} members have the same state after entry {}; its {} timelines match PostgreSQL's",
        logs.len(),
        logs[leader].applied_index,
        logs[leader].timelines.len()
    );
    Ok(Verdict::of(found, summary))
}

async fn read_logs(cluster: &Cluster) -> Result<Vec<LogResponse>> {
    let mut logs = Vec::new();
    for index in 0..cluster.members.len() {
        logs.push(cluster.client(index)?.log(LogRequest {}).await?.into_inner());
    }
    Ok(logs)
}

/// The checksum of the state after each entry, with the first member that reported it.
#[derive(Default)]
struct ObservedStates {
    by_index: BTreeMap<u64, (u32, String)>,
    differing: Vec<Anomaly>,
}

impl ObservedStates {
    fn add(&mut self, logs: &[LogResponse]) {
        for log in logs {
            let first = (log.state_checksum, log.member.clone());
            let (checksum, member) = self.by_index.entry(log.applied_index).or_insert(first);
            if *checksum != log.state_checksum {
                let text =
                    format!("{member} and {} differ after entry {}", log.member, log.applied_index);
                self.differing.push(Anomaly { kind: "state", text, events: Vec::new() });
            }
        }
    }

    /// Whether all members were seen after the same entry, or a difference was found.
    fn is_conclusive(&self, logs: &[LogResponse]) -> bool {
        let same = logs.windows(2).all(|two| two[0].applied_index == two[1].applied_index);
        !self.differing.is_empty() || (!logs.is_empty() && same)
    }
}

/// PostgreSQL's history file of the newest timeline, which lists its ancestors; empty for the first
/// timeline.
async fn history_file(
    cluster: &Cluster,
    leader: usize,
    limit: Duration,
    timelines: &[Timeline],
) -> Result<String> {
    let newest = timelines.iter().max_by_key(|one| one.epoch).context("no timeline is recorded")?;
    if newest.parent == 0 {
        return Ok(String::new());
    }
    let sql = format!("SELECT pg_read_file('pg_wal/{:08X}.history')", newest.timeline);
    wait_up_to("the leader's history file", limit, || async { cluster.members[leader].psql(&sql) })
        .await
}

/// Compares the ancestors of the newest timeline in the replicated state with those in a history
/// file.
fn compare_timelines(timelines: &[Timeline], history: &str) -> Option<Anomaly> {
    let by_number: BTreeMap<u32, &Timeline> =
        timelines.iter().map(|one| (one.timeline, one)).collect();
    let mut recorded = Vec::new();
    let mut at = timelines.iter().max_by_key(|one| one.epoch);
    // The limit on the length ends the loop if a timeline is its own ancestor.
    while let Some(one) = at.filter(|one| one.parent != 0 && recorded.len() < timelines.len()) {
        recorded.push((one.parent, one.fork_lsn));
        at = by_number.get(&one.parent).copied();
    }
    let expected: Vec<(u32, u64)> = history.lines().filter_map(entry).collect();
    let same = recorded.iter().eq(expected.iter().rev().take(recorded.len()));
    let text = format!(
        "replicated state: {recorded:X?}, newest first; PostgreSQL: {expected:X?}, oldest first"
    );
    (!same).then(|| Anomaly { kind: "timelines", text, events: Vec::new() })
}

/// Parent and fork point in a line of a history file.
fn entry(line: &str) -> Option<(u32, u64)> {
    let mut words = line.split_whitespace();
    let parent = words.next()?.parse().ok()?;
    let (high, low) = words.next()?.split_once('/')?;
    let half = |text: &str| u64::from_str_radix(text, 16).ok();
    Some((parent, (half(high)? << 32) + half(low)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(timeline: u32, parent: u32, fork_lsn: u64) -> Timeline {
        Timeline { timeline, epoch: u64::from(timeline), parent, fork_lsn }
    }

    #[test]
    fn timelines_must_match_postgresqls_history_file() {
        let log = [timeline(1, 0, 0), timeline(2, 1, 0x100_0000_0010), timeline(5, 2, 0x20)];
        let file = "1\t100/10\tno recovery target specified\n\n2\t0/20\tbecause\n";
        assert_eq!(compare_timelines(&log, file), None);
        assert!(
            compare_timelines(&log, "1\t100/10\tx\n2\t0/21\tx\n").is_some(),
            "other fork point"
        );
        assert!(compare_timelines(&log, "2\t0/20\tx\n").is_some(), "missing ancestor");
        assert!(compare_timelines(&log, "").is_some(), "empty file");
        assert_eq!(compare_timelines(&log[..1], ""), None);
        // An adopted server may have older timelines, which the replicated state does not contain.
        let adopted = [timeline(2, 0, 0), timeline(3, 2, 0x20)];
        assert_eq!(compare_timelines(&adopted, "1\t100/10\tx\n2\t0/20\tx\n"), None);
    }

    #[test]
    fn states_are_compared_after_the_same_entry() {
        let log = |member: &str, applied_index, state_checksum| LogResponse {
            member: member.into(),
            applied_index,
            state_checksum,
            timelines: Vec::new(),
        };
        let mut observed = ObservedStates::default();
        observed.add(&[log("n1", 7, 1), log("n2", 6, 5)]);
        assert!(!observed.is_conclusive(&[log("n1", 7, 1), log("n2", 6, 5)]));
        let later = [log("n1", 8, 2), log("n2", 7, 9)];
        observed.add(&later);
        assert!(observed.is_conclusive(&later));
        assert_eq!(observed.differing.len(), 1);
    }
}
