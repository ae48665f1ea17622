//! Checks of the servers themselves, after they have recovered from the last fault.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_rpc::control::LostRequest;
use howdah_tests::{Cluster, wait_up_to};

use crate::check::lost::SavedWal;
use crate::check::{Anomaly, Verdict};
use crate::nemesis::Nemesis;
use crate::replicated_state;
use crate::run::InjectedFault;

/// An error that may occur in a member's log.
struct ExpectedError {
    /// A part of the line.
    text: &'static str,
    /// The faults that can cause it; if there are none, it is always expected.
    after: &'static [Nemesis],
}

/// If the Raft store cannot be written, several layers report the error, and the member ends.
const STORE_FAULTS: &[Nemesis] = &[Nemesis::FsyncFails, Nemesis::WritesTorn, Nemesis::LogFull];

const DISK_ERRORS: &[Nemesis] = &[Nemesis::FsyncFails, Nemesis::WritesTorn];

const OUTDATED_LOG: &[Nemesis] = &[Nemesis::LogOlder, Nemesis::SnapshotRestored];

const REMOVALS: &[Nemesis] = &[Nemesis::Removed, Nemesis::RemovalInterrupted];

const EXPECTED_ERRORS: [ExpectedError; 13] = [
    // The leader did not renew its lease in time, for example because it was cut off.
    ExpectedError { text: "the lease has expired: the guard killed PostgreSQL", after: &[] },
    // openraft reports these errors when it is stopped, for example because the guard was killed.
    ExpectedError { text: "failed to send RaftMsg to RaftCore", after: &[] },
    ExpectedError { text: "failed to receive from RaftCore: None", after: &[] },
    ExpectedError { text: "failed to send HeartbeatProgress", after: &[] },
    ExpectedError { text: "missing_response_error: error: raft stopped", after: &[] },
    ExpectedError { text: "with_raft_state: to-Raft tx send error", after: &[] },
    ExpectedError { text: "Input/output error", after: DISK_ERRORS },
    ExpectedError { text: "No space left on device", after: &[Nemesis::LogFull] },
    ExpectedError { text: "failed to receive from RaftCore", after: STORE_FAULTS },
    // A reload by SIGHUP has no client to answer, so the log names what PostgreSQL refuses.
    ExpectedError {
        text: "cannot reload the configuration: PostgreSQL refuses",
        after: &[Nemesis::LinesRefused],
    },
    // A member that lacks entries which it had acknowledged is removed from the group.
    ExpectedError { text: "a node lacks entries that it had acknowledged", after: OUTDATED_LOG },
    ExpectedError { text: "reports that this node was removed from cluster", after: REMOVALS },
    ExpectedError { text: "this side stops", after: &[Nemesis::StrayRecovered] },
];

/// A checksum of all rows.
pub(crate) const DIGEST: &str = "SELECT md5(string_agg(t::text, ',' ORDER BY t::text)) FROM (\
    SELECT 's' || element AS t FROM jepsen_set UNION ALL \
    SELECT 'b' || account || '=' || balance FROM jepsen_bank UNION ALL \
    SELECT 'c' || session || '=' || n FROM jepsen_counter UNION ALL \
    SELECT 'r' || register || '=' || v FROM jepsen_register UNION ALL \
    SELECT 'l' || list || '=' || v FROM jepsen_list0 UNION ALL \
    SELECT 'l' || list || '=' || v FROM jepsen_list1 UNION ALL \
    SELECT 'l' || list || '=' || v FROM jepsen_list2) rows";

/// The results of the checks.
pub struct Findings {
    /// The result of each check, by its name.
    pub verdicts: Vec<(String, Verdict)>,
    /// Checks that were not possible, with the reason.
    pub skipped: Vec<String>,
}

/// Runs all checks. Each, except that of the logs, waits up to `limit` for members that are still
/// catching up.
///
/// # Errors
/// If a server does not respond.
pub async fn check(
    cluster: &Cluster,
    faults: &[InjectedFault],
    limit: Duration,
) -> Result<Findings> {
    let mut verdicts = vec![
        ("identical rows".to_owned(), compare_data(cluster, limit).await?),
        ("replicated state".to_owned(), replicated_state::check(cluster, limit).await?),
        ("errors in the logs".to_owned(), check_logs(cluster, faults)),
    ];
    let mut skipped = Vec::new();
    match check_structure(cluster, limit).await? {
        Ok(verdict) => verdicts.push(("tables and indexes".to_owned(), verdict)),
        Err(why) => skipped.push(format!("tables and indexes: {why}")),
    }
    Ok(Findings { verdicts, skipped })
}

fn anomaly(kind: &'static str, text: String) -> Anomaly {
    Anomaly { kind, text, events: Vec::new() }
}

/// All members must have the same rows when they have replayed the leader's WAL.
async fn compare_data(cluster: &Cluster, limit: Duration) -> Result<Verdict> {
    let digests = || -> Result<Vec<String>> {
        cluster.members.iter().map(|member| member.psql(DIGEST)).collect()
    };
    let same = wait_up_to("the same rows on all members", limit, || async {
        let digests = digests()?;
        ensure!(digests.iter().all(|digest| *digest == digests[0]), "{digests:?}");
        Ok(())
    });
    Ok(match same.await {
        Ok(()) => Verdict::Good(format!("{} members have the same rows", cluster.members.len())),
        Err(why) => Verdict::Bad(vec![anomaly("different-data", format!("{why:#}"))]),
    })
}

/// Checks the tables in the schema `public` and all B-tree indexes of each member with `amcheck`.
/// The inner error is the reason why that is not possible.
async fn check_structure(cluster: &Cluster, limit: Duration) -> Result<Result<Verdict, String>> {
    const TABLES: &str = "SELECT c.relname || ': ' || v.msg FROM pg_class c, \
        LATERAL public.verify_heapam(c.oid) v WHERE c.relkind = 'r' AND c.relnamespace = 'public'::regnamespace";
    const INDEXES: &str = "SELECT count(public.bt_index_check(c.oid, true)) FROM pg_class c \
        JOIN pg_am a ON a.oid = c.relam WHERE a.amname = 'btree' AND c.relkind = 'i' AND c.relpersistence = 'p'";
    let leader = cluster.leader().await?;
    if let Err(why) = cluster.members[leader].psql("CREATE EXTENSION amcheck SCHEMA public") {
        return Ok(Err(why.to_string()));
    }
    let mut found = Vec::new();
    let mut indexes = 0;
    for member in &cluster.members {
        wait_up_to("the extension amcheck", limit, || async {
            let sql = "SELECT count(*) FROM pg_extension WHERE extname = 'amcheck'";
            ensure!(member.psql(sql)? == "1", "not yet on {}", member.name);
            Ok(())
        })
        .await?;
        let damage = member.psql(TABLES)?;
        found
            .extend(damage.lines().map(|line| anomaly("heap", format!("{}: {line}", member.name))));
        match member.psql(INDEXES) {
            Ok(count) => indexes += count.parse::<usize>()?,
            Err(why) => found.push(anomaly("index", why.to_string())),
        }
    }
    let members = cluster.members.len();
    Ok(Ok(Verdict::of(found, format!("{indexes} indexes on {members} members match their tables"))))
}

/// The diverged WAL that members saved before they rejoined the cluster.
///
/// # Errors
/// If a member does not respond.
pub async fn saved_wal(cluster: &Cluster) -> Result<Vec<SavedWal>> {
    let mut saved_wal = Vec::new();
    for (index, member) in cluster.members.iter().enumerate() {
        let rescues = cluster.client(index)?.lost(LostRequest {}).await?.into_inner().rescues;
        saved_wal.extend(rescues.into_iter().map(|rescue| {
            let committed = rescue.transactions.iter().filter(|one| one.kind.starts_with("COMMIT"));
            let committed: BTreeSet<u32> = committed.map(|one| one.xid).collect();
            SavedWal {
                member: member.name.clone(),
                bytes: rescue.end_lsn.saturating_sub(rescue.fork_lsn),
                complete: rescue.commits == committed.len() as u64,
                committed,
            }
        }));
    }
    Ok(saved_wal)
}

/// The logs must contain no panic and no unexpected error.
fn check_logs(cluster: &Cluster, faults: &[InjectedFault]) -> Verdict {
    let had = |fault: Nemesis| faults.iter().any(|one| one.fault == fault.name());
    let expected = EXPECTED_ERRORS
        .iter()
        .filter(|one| one.after.is_empty() || one.after.iter().copied().any(had));
    let expected: Vec<&str> = expected.map(|one| one.text).collect();
    let (mut found, mut lines) = (Vec::new(), 0);
    for member in &cluster.members {
        for line in member.log().lines() {
            lines += 1;
            let panicked = line.contains("panicked at");
            let is_expected = expected.iter().any(|text| line.contains(text));
            if panicked || (line.contains(" ERROR ") && !is_expected) {
                found.push(anomaly("log", format!("{}: {line}", member.name)));
            }
        }
    }
    Verdict::of(found, format!("no panic and no unexpected error in {lines} lines"))
}
