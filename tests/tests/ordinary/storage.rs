//! Data on volumes of its own, and behind symbolic links.

use std::os::unix::fs::{lchown, symlink};
use std::path::Path;

use anyhow::{Result, ensure};
use howdah_tests::{Cluster, Options, Volume, wait_for};

use super::refusal;

fn make_dir(path: &Path, user: Option<(u32, u32)>) -> Result<()> {
    std::fs::create_dir(path)?;
    Ok(lchown(path, user.map(|(uid, _)| uid), user.map(|(_, gid)| gid))?)
}

#[tokio::test]
async fn mount_points_and_links_survive_copies_and_a_frozen_volume_causes_a_failover() -> Result<()>
{
    let mut cluster = Cluster::new("storage", Options::default())?;
    let user = cluster.test_env.user;
    let Some(volume) = Volume::new(&cluster.members[0].data, 400, user)? else {
        cluster.passed();
        return Ok(());
    };
    let (linked, with_wal) = (cluster.members[1].data.clone(), cluster.members[2].data.clone());
    let (real, wal) = (linked.with_file_name("real"), with_wal.with_file_name("wal"));
    [&real, &wal, &with_wal].into_iter().try_for_each(|dir| make_dir(dir, user))?;
    symlink(&real, &linked)?;
    symlink(&wal, with_wal.join("pg_wal"))?;
    cluster.start_all().await?;
    for index in [0, 1, 2] {
        // Each member is also the source of a copy.
        cluster.make_leader((index + 1) % 3).await?;
        cluster.settle().await?;
        cluster.reinit(&cluster.members[index].name).await?;
    }
    ensure!(
        linked.read_link()? == real && with_wal.join("pg_wal").read_link()? == wal,
        "a link was replaced"
    );
    wait_for("the old data is removed", || async {
        let old = [
            volume.mount_point.join("pgsql_tmp.howdah"),
            real.with_extension("replaced"),
            wal.with_extension("replaced"),
        ];
        ensure!(!old.iter().any(|dir| dir.exists()), "one of {old:?} exists");
        Ok(())
    })
    .await?;

    // If a requested copy cannot succeed, the standby continues with its data.
    let unreadable = volume.mount_point.join("unreadable");
    std::fs::write(&unreadable, "")?;
    std::fs::set_permissions(&unreadable, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    let text = refusal(&cluster, &["reinit", "n2", "--yes"])?;
    ensure!(text.contains("unreadable"), "{text}");
    ensure!(cluster.settle().await? == 0, "the leader has changed");

    let frozen = volume.freeze()?;
    wait_for("another member leads", || async {
        let status = cluster.status().await?;
        ensure!(status.not_writable_because.is_empty() && status.leader != "n1", "{status:?}");
        Ok(())
    })
    .await?;
    drop(frozen);
    cluster.settle().await?;
    let frozen = volume.freeze()?;
    cluster.wait_for_problem(0, "does not complete writes").await?;
    ensure!(cluster.status().await?.members[0].state == "stalled", "the state is not `stalled`");
    drop(frozen);
    cluster.settle().await?;
    cluster.check_logs()
}
