//! The load of the busy variant: pgbench on the primary, and a report that holds back one standby.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Result;
use howdah_tests::Member;
use howdah_tests::clients::queries::{PREPARE, start_report};
use howdah_tests::cluster::printed;
use howdah_tests::process::KillOnDrop;

use crate::system::System;

/// pgbench creates 15 MB for each unit.
const SCALE: &str = "21";
/// The report holds back the WAL of this time.
const BEFORE_FAULT: Duration = Duration::from_secs(5);

/// Creates the tables, writes them to the disk, and allows reports of any length.
pub async fn prepare<S: System>(system: &S) -> Result<()> {
    let (primary, members) = (system.wait_until_healthy().await?, &system.cluster().members);
    system.administer(primary, &format!("{PREPARE}; GRANT ALL ON SCHEMA public TO tester"))?;
    printed(members[primary].pgbench_command().args(["-i", "-I", "dtGvp", "-s", SCALE]))?;
    // The three copies are still in the page cache. A flush during a trial would delay all commits on the shared disk.
    printed(&mut Command::new("sync"))?;
    for server in 0..members.len() {
        system.administer(server, "ALTER SYSTEM SET max_standby_streaming_delay = '15min'")?;
        system.administer(server, "SELECT pg_reload_conf()")?;
    }
    Ok(())
}

/// Runs pgbench with enough clients for all cores, until the result is dropped or the server ends.
pub fn start_pgbench(server: &Member) -> Result<KillOnDrop> {
    let clients = (4 * std::thread::available_parallelism()?.get()).to_string();
    let mut command = server.pgbench_command();
    command.args(["-n", "-T", "3600", "-c", &clients]).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(KillOnDrop(command.spawn()?))
}

/// Starts the load before a fault. The report runs on the standby that a switchover does not promote.
pub async fn start<S: System>(system: &S, primary: usize) -> Result<[KillOnDrop; 2]> {
    let members = &system.cluster().members;
    let report = start_report(&members[primary], &members[(primary + 2) % 3]).await?;
    let pgbench = start_pgbench(&members[primary])?;
    tokio::time::sleep(BEFORE_FAULT).await;
    Ok([report, pgbench])
}
