//! Proposes many renewals of a lease, and checks that the store does not grow without limit. There is no lease, so the
//! renewals are rejected when they are applied, but the log contains them.
//!
//! `cargo run --example soak -p howdah-consensus -- 1000000 [CONCURRENT]` prints the rate and the size of the
//! directory. The exit code is 1 if the directory has reached 64 MiB, or if acknowledged entries are missing after a
//! restart.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use howdah_consensus::{Node, Options, Timings};
use howdah_core::cluster::command::{Renew, UpsertMember};
use howdah_core::{
    Command, Epoch, FEATURE_LEVEL, Incarnation, Lsn, MemberName, MemberRecord, Nonce, Settings,
    WallTime,
};

const LIMIT_BYTES: u64 = 64 * 1024 * 1024;
const RENEWALS: u64 = 100_000;
/// Number of concurrent proposals. The store flushes them together, so a slow disk matters less.
const CONCURRENT: u64 = 32;
const TIMEOUT: Duration = Duration::from_secs(30);

type Failure = Box<dyn std::error::Error>;

fn options(dir: &Path) -> Options {
    Options {
        dir: dir.to_owned(),
        scope: "soak".to_owned(),
        member: MemberName::from("n1"),
        self_addr: "127.0.0.1:24699".to_owned(),
        partner_addrs: Vec::new(),
        access: howdah_rpc::access::Access::Insecure,
        timings: Timings {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(300),
            election_max: Duration::from_millis(600),
            rpc_timeout: Duration::from_millis(250),
            slowest_answer: Duration::from_secs(4),
            connect_timeout: Duration::from_millis(150),
        },
        settings: Settings::default(),
        founding_refusal: None,
        memory: None,
        is_witness: false,
    }
}

fn renewal(number: u64) -> Command {
    Command::from(Renew {
        epoch: Epoch(1),
        incarnation: Incarnation(0x1234_5678_9ABC_DEF0),
        nonce: Nonce(number),
        ttl_ms: 5000,
        wal_lsn: Lsn(number * 8192),
        paused: false,
        seen: 0,
        acknowledged: None,
        support: None,
        grace: None,
        at: None,
    })
}

async fn start(dir: &Path) -> Result<Node, Failure> {
    let node = Node::open(options(dir)).await?;
    node.start();
    let mut status = node.status_changes();
    tokio::time::timeout(TIMEOUT, status.wait_for(|status| status.is_leader)).await??;
    let mut applied = node.applied();
    tokio::time::timeout(TIMEOUT, applied.wait_for(|applied| applied.state.cluster_id.0 != 0))
        .await??;
    Ok(node)
}

async fn soak(dir: &Path, renewals: u64, concurrent: u64) -> Result<u64, Failure> {
    let node = start(dir).await?;
    // A renewal is proposed only when a member has reported its feature level.
    let member = MemberRecord { feature_level: FEATURE_LEVEL, ..MemberRecord::default() };
    node.propose(UpsertMember { name: "n1".into(), member, at: WallTime(0) }.into(), TIMEOUT)
        .await?;
    let (began, mut largest, mut done, mut last) = (Instant::now(), 0, 0, 0);
    while done < renewals {
        let many = concurrent.min(renewals - done);
        let proposals = (done..done + many).map(|number| node.propose(renewal(number), TIMEOUT));
        for proposed in futures::future::join_all(proposals).await {
            last = last.max(proposed?.index);
        }
        done += many;
        if done % (concurrent * 50) == 0 || done == renewals {
            largest = largest.max(howdah_os::files::bytes_below(dir));
        }
        if done % (concurrent * 1000) == 0 || done == renewals {
            let rate = done as f64 / began.elapsed().as_secs_f64();
            let size = howdah_os::files::bytes_below(dir);
            println!("{done} renewals, {rate:.0}/s, {size} bytes, maximum {largest}");
        }
    }
    node.shutdown().await?;
    drop(node);
    let restarted = start(dir).await?;
    let index = restarted.applied().borrow().index;
    restarted.shutdown().await?;
    if index < last {
        return Err(format!(
            "{last} entries were acknowledged, but only {index} remain after the restart"
        )
        .into());
    }
    Ok(largest)
}

#[tokio::main]
async fn main() -> ExitCode {
    let number = |at| std::env::args().nth(at).and_then(|text| text.parse::<u64>().ok());
    let (renewals, concurrent) =
        (number(1).unwrap_or(RENEWALS), number(2).unwrap_or(CONCURRENT).max(1));
    let root = std::env::var("HOWDAH_TEST_ROOT").unwrap_or_else(|_| "/var/tmp/howdah-test".into());
    let dir = Path::new(&root).join(format!("soak-{}", std::process::id()));
    let result = soak(&dir, renewals, concurrent).await;
    let removed = std::fs::remove_dir_all(&dir);
    match (result, removed) {
        (Ok(largest), _) if largest >= LIMIT_BYTES => {
            eprintln!("the store grew to {largest} bytes; the limit is {LIMIT_BYTES}");
            ExitCode::FAILURE
        }
        (Ok(_), Ok(())) => ExitCode::SUCCESS,
        (Ok(_), Err(error)) => {
            eprintln!("{}: {error}", dir.display());
            ExitCode::FAILURE
        }
        (Err(error), _) => {
            eprintln!("soak failed: {error}");
            ExitCode::FAILURE
        }
    }
}
