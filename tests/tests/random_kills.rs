//! Kills random processes with SIGKILL, one after the other. The cluster must recover after each.
//!
//! `COUNT` is the number of processes (15 by default; `make long` uses 200), and `SEED` selects them.

// tier: deploy

use std::time::Duration;

use anyhow::{Context, Result};
use howdah_tests::seeded_rng::{SeededRng, number, seed};
use howdah_tests::{Cluster, Fault, Options};

const KINDS: [Fault; 4] = [Fault::Agent, Fault::Guard, Fault::Postmaster, Fault::Backend];

#[tokio::test]
async fn kills() -> Result<()> {
    let count = number("COUNT").unwrap_or(15);
    let seed = seed();
    println!("SEED={seed} COUNT={count}");
    let mut rng = SeededRng(seed);
    let mut cluster = Cluster::healthy("kills", Options::default()).await?;
    for round in 1..=count {
        let index = rng.below(3);
        let kind = KINDS[rng.below(KINDS.len())];
        println!("{round}: {kind:?} of {}", cluster.members[index].name);
        let recovered = async {
            kind.inject(&mut cluster, None, index, Duration::ZERO, &mut rng).await?;
            cluster.settle().await
        };
        recovered.await.with_context(|| format!("SEED={seed}, round {round}"))?;
    }
    cluster.check_logs()
}
