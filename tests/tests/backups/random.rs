//! What the random tests of the third promise share.

use anyhow::{Context, Result};
use futures::{StreamExt as _, TryStreamExt as _};
use howdah_tests::Options;
use howdah_tests::seeded_rng::number;

use super::options;

/// The options of the members, which may lack a safety rule.
pub(super) fn options_for(members: u16) -> Options {
    let rule = std::env::var("RULE_OFF").map(|rule| ("HOWDAH_TEST_RULE_OFF".to_owned(), rule));
    let extra = options(members).extra;
    Options {
        members,
        witness: members > 1,
        extra,
        env: rule.into_iter().collect(),
        ..Options::asynchronous()
    }
}

/// Runs `HISTORIES` histories, or else `count`, with the seeds from `SEED` on. `PARALLEL` of them run at a time.
pub(super) async fn histories<T: Send + 'static, F: Future<Output = Result<T>>>(
    count: u64,
    history: impl Fn(u64) -> F + Copy + Send + 'static,
) -> Result<Vec<T>> {
    let run = |seed| {
        // The harness blocks while it runs a command.
        let handle = tokio::runtime::Handle::current();
        let run = move || handle.block_on(history(seed)).with_context(|| format!("SEED={seed}"));
        async move { tokio::task::spawn_blocking(run).await? }
    };
    let first = number("SEED").unwrap_or(1);
    let seeds = futures::stream::iter(first..first + number("HISTORIES").unwrap_or(count));
    let parallel = usize::try_from(number("PARALLEL").unwrap_or(1))?;
    seeds.map(run).buffer_unordered(parallel).try_collect().await
}
