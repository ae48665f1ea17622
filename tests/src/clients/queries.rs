//! Queries of clients that obstruct a change of leader. They work with each server that has the role `tester`.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::process::KillOnDrop;
use crate::{Member, wait_for};

/// A superuser must run this on the primary first. It can be repeated.
pub const PREPARE: &str = "CREATE TABLE IF NOT EXISTS report (); GRANT ALL ON report TO tester; \
                           GRANT pg_execute_server_program TO tester";

/// Starts a report on the standby, which holds back the replay of all later WAL. It ends when the result is dropped,
/// or when `max_standby_streaming_delay` has passed.
pub async fn start_report(primary: &Member, standby: &Member) -> Result<KillOnDrop> {
    wait_for("the standby has the table of the report", || async {
        standby.psql_as_client("postgres", "TABLE report")
    })
    .await?;
    let session = start(standby, "BEGIN; TABLE report; SELECT pg_sleep(900)").await?;
    primary.psql_as_client("postgres", "TRUNCATE report")?;
    Ok(session)
}

/// Starts a query that cannot be canceled or terminated for `length`, like one that waits in an extension.
pub async fn start_stuck_query(member: &Member, length: Duration) -> Result<KillOnDrop> {
    wait_for("the client may run programs", || async {
        member.psql_as_client("postgres", "COPY (SELECT) TO PROGRAM 'cat'")
    })
    .await?;
    let seconds = length.as_secs().max(3);
    start(member, &format!("COPY (SELECT) TO PROGRAM 'trap \"\" INT TERM; sleep {seconds}'")).await
}

async fn start(member: &Member, sql: &str) -> Result<KillOnDrop> {
    let mut command = member.client_command("postgres", sql);
    // With this parameter, the query ends together with its client.
    command.env("PGOPTIONS", "-c client_connection_check_interval=100ms");
    command.env("PGAPPNAME", "obstacle").stdout(Stdio::null()).stderr(Stdio::null());
    let session = KillOnDrop(command.spawn()?);
    wait_for("the query runs", || async {
        let sql = "SELECT count(*) > 0 FROM pg_stat_activity WHERE application_name = 'obstacle' \
                   AND state = 'active' AND now() - query_start > '100 ms'";
        ensure!(member.psql_as_client("postgres", sql)? == "t", "it has not begun");
        Ok(())
    })
    .await?;
    Ok(session)
}
