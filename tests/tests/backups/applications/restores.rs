//! Restores a random moment in a random way, and compares the result.

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, backups};

use super::history::{History, Moment};
use super::state::Server;
use crate::backups::random::options_for;

#[derive(Clone, Copy, Debug)]
enum Way {
    ToDir,
    InPlace,
    NewCluster,
    /// A standby gets its data from the newest backup.
    Reinit,
}

pub(super) async fn check_one(history: &mut History) -> Result<()> {
    let ways = [
        Way::ToDir,
        Way::InPlace,
        Way::ToDir,
        Way::InPlace,
        Way::ToDir,
        Way::NewCluster,
        Way::Reinit,
    ];
    // A second server on this machine would use the same tablespace.
    let way =
        ways[history.rng.below(if history.cluster.members.len() == 1 { 5 } else { ways.len() })];
    let (index, target) = draw_target(history, way);
    let moment = history.moments[index].clone();
    history.say(&format!("{way:?} of {} with {target:?}", moment.name));
    let target: Vec<&str> = target.iter().map(String::as_str).collect();
    let found = match way {
        Way::ToDir => to_dir(&history.cluster, &target)?,
        Way::InPlace => in_place(history, &target, index).await?,
        Way::NewCluster => new_cluster(&history.cluster, &moment).await?,
        Way::Reinit => reinit(&history.cluster).await?,
    };
    ensure!(
        found == moment.state,
        "{way:?} with {target:?} gives\n{found}\ninstead of\n{}",
        moment.state
    );
    Ok(())
}

/// A moment, and the options that name it.
fn draw_target(history: &mut History, way: Way) -> (usize, Vec<String>) {
    let index = match history.delicate.len() {
        left @ 1.. if !matches!(way, Way::Reinit) => {
            history.delicate.swap_remove(history.rng.below(left))
        }
        _ => history.rng.below(history.moments.len()),
    };
    let moment = &history.moments[index];
    let lsn = moment.lsn.to_string();
    let (index, options) = match (way, history.rng.below(10), history.before_restore) {
        (Way::NewCluster, ..) => (index, vec!["--at", &moment.time]),
        (Way::Reinit, ..) | (_, 0, _) => (history.present, vec!["--latest"]),
        (_, 1, Some(before)) => (before, vec!["--undo"]),
        (_, 2, _) if moment.is_present => (index, vec!["--to-lsn", &lsn]),
        (_, 3, _) if moment.is_present => {
            (index, vec!["--to-name", &moment.name, "--from", &moment.backup])
        }
        _ => (index, vec!["--at", &moment.time]),
    };
    (index, options.into_iter().map(str::to_owned).collect())
}

fn to_dir(cluster: &Cluster, target: &[&str]) -> Result<String> {
    let (env, dir) = (&cluster.test_env, cluster.test_env.dir.join("private"));
    let mut command = cluster.howdah_command(&[&["restore"], target].concat());
    printed(
        command.arg("--to-dir").arg(&dir).arg("-c").arg(cluster.members[0].dir.join("howdah.yml")),
    )?;
    let state = Server { env, sockets: dir.clone(), port: 5432 }.checked_state();
    printed(
        env.postgres_command("pg_ctl")
            .args(["stop", "-m", "immediate", "-D"])
            .arg(dir.join("data")),
    )?;
    std::fs::remove_dir_all(dir)?;
    state
}

async fn in_place(history: &mut History, target: &[&str], index: usize) -> Result<String> {
    history.cluster.howdah(&[&["restore", "--yes"], target].concat())?;
    history.cluster.settle().await?;
    backups::backed_up(&history.cluster).await?;
    history.before_restore = Some(std::mem::replace(&mut history.present, index));
    // A restore to a time ends with the last commit, which can precede the restore point. Moments without a commit between them have one state.
    let first = history
        .moments
        .iter()
        .position(|moment| moment.state == history.moments[index].state)
        .unwrap_or(index);
    history.moments.iter_mut().skip(first).for_each(|moment| moment.is_present = false);
    history.leader().await?.checked_state()
}

async fn new_cluster(old: &Cluster, moment: &Moment) -> Result<String> {
    // This archives the last commits.
    old.howdah(&["restore", "--latest", "--dry-run"])?;
    let name = old.test_env.dir.file_name().unwrap_or_default().to_string_lossy();
    let mut new =
        Cluster::new(&format!("copy-{}", name.replace("applications", "")), options_for(1))?;
    let list = backups::list(old)?;
    let destination = format!("destination_path: {}", backups::directory(old).display());
    let bootstrap =
        format!("bootstrap: {{ time: '{}', archive: {} }}", moment.time, list["archive"]);
    backups::configure(&mut new, &[&destination, &bootstrap])?;
    new.start(0)?;
    new.settle().await?;
    let state = Server::of(&new.test_env, &new.members[0]).checked_state()?;
    new.check_logs()?;
    Ok(state)
}

async fn reinit(cluster: &Cluster) -> Result<String> {
    let standby = &cluster.members[1 - cluster.settle().await?];
    cluster.reinit(&standby.name).await?;
    let leader = &cluster.members[cluster.settle().await?];
    super::interrupted::until_replayed(leader, standby).await?;
    Server::of(&cluster.test_env, standby).checked_state()
}
