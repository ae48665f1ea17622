//! Ordinary administration of PostgreSQL. Clients must get in, and standbys must keep their data.

// tier: deploy

mod access;
mod accounts;
mod apply;
mod failback;
mod fitness;
mod own_certificates;
mod patroni_file;
mod playbook;
mod random_settings;
mod refused;
mod restarts;
mod scripts;
mod settings;
mod slots;
mod slow;
mod standbys;
mod storage;
mod takeover;
mod unnoticed;

use anyhow::{Result, ensure};
use howdah_tests::{Cluster, Member, wait_for};

/// Waits until a client gets this result.
async fn client_gets(member: &Member, database: &str, sql: &str, expected: &str) -> Result<()> {
    wait_for(&format!("{}: {sql}", member.name), || async {
        let result = member.psql_as_client(database, sql)?;
        ensure!(result == expected, "the result is {result}");
        Ok(())
    })
    .await
}

/// Waits until the superuser gets this result.
pub(crate) async fn superuser_gets(member: &Member, sql: &str, expected: &str) -> Result<()> {
    wait_for(&format!("{}: {sql}", member.name), || async {
        let result = member.psql(sql)?;
        ensure!(result == expected, "the result is {result}");
        Ok(())
    })
    .await
}

/// Runs `howdah edit-config` with these options, and returns its output.
fn edit_config(cluster: &Cluster, options: &[&str]) -> Result<String> {
    let text = cluster.howdah(&[&["edit-config", "--yes"], options].concat())?;
    ensure!(!text.contains("not in force"), "{text}");
    Ok(text)
}

async fn all_admit_clients(cluster: &Cluster) -> Result<()> {
    for member in &cluster.members {
        client_gets(member, "postgres", "SHOW hot_standby", "on").await?;
    }
    Ok(())
}

/// Waits until `howdah events` shows this text.
pub(crate) async fn event(cluster: &Cluster, text: &str) -> Result<()> {
    wait_for(&format!("the event `{text}`"), || async {
        let events = cluster.howdah(&["events"])?;
        ensure!(events.contains(text), "{events}");
        Ok(())
    })
    .await
}

/// Runs a command that must fail, and returns all that it has printed.
pub(crate) fn refusal(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let output = cluster.howdah_command(args).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(!output.status.success(), "{args:?} succeeded: {text}");
    Ok(text)
}
