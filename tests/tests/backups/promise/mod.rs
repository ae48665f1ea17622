//! The third promise of docs/safety.md. A seed draws a history of a cluster and its stores, and then restores. Each restore must
//! return the rows of its target as far as a store has them, or be refused before it changes anything.

// tier: gate deploy

mod probes;
mod stores;
mod world;

use anyhow::Result;
use howdah_tests::seeded_rng::number;
use probes::Tally;
use world::World;

use super::random;

/// The changes before the first restore. One more can come before each further one.
const FIRST_CHANGES: usize = 5;

async fn run_history(seed: u64, restores: u64) -> Result<Tally> {
    let (mut world, mut tally) = (World::start(seed).await?, Tally::default());
    for _ in 0..FIRST_CHANGES {
        world.change().await?;
    }
    for _ in 0..restores {
        world.disturb_store().await?;
        probes::restore(&mut world, &mut tally).await?;
    }
    world.end()?;
    Ok(tally)
}

/// `make long RUN=promise` runs it with more histories. With `RULE_OFF`, the members lack that safety rule, and it must fail.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_returns_what_the_stores_have_or_is_refused() -> Result<()> {
    let restores = number("RESTORES").unwrap_or(3);
    let tallies = random::histories(1, move |seed| run_history(seed, restores)).await?;
    let sum = |count: fn(&Tally) -> u32| tallies.iter().map(count).sum::<u32>();
    let (restored, refused) = (sum(|tally| tally.restored), sum(|tally| tally.refused));
    eprintln!(
        "{} histories: {restored} restores were correct, and {refused} were refused",
        tallies.len()
    );
    anyhow::ensure!(restored > 0, "all restores were refused");
    Ok(())
}
