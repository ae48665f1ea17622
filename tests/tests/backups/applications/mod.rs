//! The third promise of docs/safety.md for what applications do. A seed draws statements, backups that are interrupted, and jumps of the
//! clock. Each restore must then give each table of each database as it was at the target, with intact indexes.

mod history;
mod interrupted;
mod restores;
mod state;

use anyhow::Result;
use history::History;
use howdah_tests::seeded_rng::number;

use super::random;

async fn run_history(seed: u64, count: u64) -> Result<()> {
    let mut history = History::start(seed).await?;
    history.draw_changes().await?;
    for _ in 0..count {
        restores::check_one(&mut history).await?;
    }
    history.cluster.check_logs()
}

/// `make long RUN=applications` runs it with more histories. With `RULE_OFF`, the members lack that safety rule, and it must fail.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_returns_each_table_as_it_was_at_the_target() -> Result<()> {
    let count = number("RESTORES").unwrap_or(4);
    let histories = random::histories(1, move |seed| run_history(seed, count)).await?.len();
    eprintln!("{histories} histories: each of their {count} restores was correct");
    Ok(())
}
