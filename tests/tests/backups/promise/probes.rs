//! Draws a target and a way to restore it, and checks the result.

use anyhow::{Context, Result, bail, ensure};
use howdah_tests::{Cluster, backups, wait_for};
use jiff::Timestamp;

use super::super::random::options_for;
use super::super::{ROWS, query_private_server, sql};
use super::world::{World, section};

#[derive(Default)]
pub(super) struct Tally {
    pub restored: u32,
    pub refused: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    ToDirectory,
    InPlace,
    NewCluster,
}

/// The rows, or the reason for a refusal.
type Outcome = std::result::Result<String, String>;

pub(super) async fn restore(world: &mut World, tally: &mut Tally) -> Result<()> {
    let way =
        [Way::ToDirectory, Way::ToDirectory, Way::InPlace, Way::NewCluster][world.rng.below(4)];
    let (last, earlier) = (world.moments.len() - 1, world.rng.below(world.moments.len()));
    let time = world.moments[earlier].time.clone();
    let (target, mut arguments) = match (world.rng.below(5), world.before_restore) {
        (0, Some(before)) if way != Way::NewCluster => (before, vec!["--undo"]),
        (0..=1, _) => (last, vec!["--latest"]),
        _ => (earlier, vec!["--at", &time]),
    };
    let is_named = way != Way::NewCluster && world.stores.len() == 2 && world.rng.below(5) == 0;
    if is_named {
        arguments.extend(["--store", ["first", "second"][world.rng.below(2)]]);
    }
    // A new cluster cannot make the old one commit after its target.
    let is_promised = !is_named && way != Way::NewCluster && is_called_recoverable(world, target)?;
    let stored = world.last_stored(target)?;
    let outcome = match way {
        Way::ToDirectory => {
            query_private_server(&world.cluster, &arguments, ROWS).map_err(|why| format!("{why:#}"))
        }
        Way::InPlace => in_place(world, &arguments).await?,
        Way::NewCluster => new_cluster(world, arguments.get(1).unwrap_or(&"latest")).await?,
    };
    let summary =
        format!("{way:?} {arguments:?} for `{}`: {outcome:?}", world.moments[target].rows);
    world.say(&summary);
    match outcome {
        Ok(rows) => {
            let is_right = world.moments[stored..=target].iter().any(|moment| moment.rows == rows);
            // The store can have lost the rows before the first one.
            ensure!(
                is_right || rows.is_empty() && stored == 0,
                "a store has `{}`, but {summary}",
                world.moments[stored].rows
            );
            tally.restored += 1;
        }
        Err(_) if is_promised => bail!("the target is called recoverable, but {summary}"),
        Err(_) => tally.refused += 1,
    }
    Ok(())
}

/// Whether all stores work, and `howdah backup list` calls this moment recoverable in each.
fn is_called_recoverable(world: &World, target: usize) -> Result<bool> {
    if world.stores.iter().any(|store| store.fault.is_some()) {
        return Ok(false);
    }
    let (list, time) =
        (backups::list(&world.cluster)?, world.moments[target].time.parse::<Timestamp>()?);
    let covers = |store: &serde_json::Value| {
        let since =
            store["recoverable_since"].as_str().and_then(|since| since.parse::<Timestamp>().ok());
        since.is_some_and(|since| since <= time)
    };
    Ok([&list].into_iter().chain(list.get("second")).all(covers))
}

async fn in_place(world: &mut World, arguments: &[&str]) -> Result<Outcome> {
    const STARTED: &str = "SELECT pg_postmaster_start_time()";
    world.cluster.settle().await?;
    let started = sql(&world.cluster, STARTED).await?;
    if let Err(why) = world.cluster.howdah(&[&["restore", "--yes"], arguments].concat()) {
        ensure!(
            sql(&world.cluster, STARTED).await? == started,
            "a failed restore has stopped the cluster: {why:#}"
        );
        return Ok(Err(format!("{why:#}")));
    }
    world.before_restore = Some(world.moments.len() - 1);
    world.note(Vec::new()).await?;
    Ok(Ok(world.moments[world.moments.len() - 1].rows.clone()))
}

/// Creates a cluster from copies of the stores.
async fn new_cluster(world: &mut World, time: &str) -> Result<Outcome> {
    let mut new = Cluster::new(&format!("promise{}new", world.seed), options_for(1))?;
    let mut copies = Vec::new();
    for store in &mut world.stores {
        copies.push(
            store.copy_to(&new.test_env.dir.join(store.dir.file_name().context("no name")?))?,
        );
    }
    let lines = [section(&copies), vec![format!("bootstrap: {{ time: '{time}' }}")]].concat();
    backups::configure(&mut new, &lines.iter().map(String::as_str).collect::<Vec<_>>())?;
    new.start(0)?;
    let member = &new.members[0];
    let outcome = wait_for("the first data", || async {
        let log = member.log();
        if let Some(refusal) = log
            .lines()
            .find(|line| line.contains("WARN") && line.contains("initializing the cluster failed"))
        {
            return Ok(Err(refusal.to_owned()));
        }
        ensure!(member.psql("SELECT pg_is_in_recovery()")? == "f");
        member.psql(ROWS).map(Ok)
    });
    let outcome = outcome.await?;
    new.members[0].kill_processes();
    copies.iter_mut().try_for_each(|copy| copy.set_fault(None))?;
    new.passed();
    Ok(outcome)
}
