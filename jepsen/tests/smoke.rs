//! A short run of the chaos test, for `make test-deploy`. If an anomaly is found, the directory of the run is
//! kept.
//!
//! Without `SEED`, the faults are always the same, so that a failure is caused by a change of the
//! code. `make jepsen` uses random faults.

// tier: deploy

use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_jepsen::report;
use howdah_jepsen::run::{Plan, run};
use howdah_tests::seeded_rng::number;
use howdah_tests::skip;

const DEFAULT_SEED: u64 = 4;
const FAULTS: usize = 8;

#[tokio::test]
async fn eight_faults_cause_no_anomaly() -> Result<()> {
    let seed = number("SEED").unwrap_or(DEFAULT_SEED);
    let plan = Plan {
        seed,
        length: Duration::from_secs(120),
        count: Some(FAULTS),
        mode: "quorum".into(),
        members: 3,
        witness: false,
        second_site: false,
        heavy: false,
        gray: false,
        against: "howdah".into(),
        through: "direct".into(),
        without: Vec::new(),
        schedule: None,
    };
    let dir = std::env::temp_dir().join(format!("howdah-jepsen-smoke-{}", std::process::id()));
    println!("SEED={seed}");
    let outcome = run(plan, &dir).await?;
    report::write(&outcome, &dir)?;
    println!("{}", report::summary(&outcome));
    let no_anomaly = outcome.verdicts.iter().all(|(_, verdict)| verdict.is_good());
    ensure!(no_anomaly, "a check failed; see {}", dir.display());
    ensure!(outcome.faults.len() == FAULTS, "only {} faults were injected", outcome.faults.len());
    outcome.skipped.iter().try_for_each(skip)?;
    Ok(std::fs::remove_dir_all(&dir)?)
}
