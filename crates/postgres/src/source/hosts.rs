//! Asks a server over a replication connection, which is all that the replication role may open. psql speaks that protocol,
//! and connects exactly as the WAL receiver does.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use howdah_core::cluster::standby_cluster::SourceHost;
use howdah_core::member::source::{HostState, SourceServer, WalLine};
use howdah_core::text::Diagnostic;
use howdah_core::{Position, Timeline};
use nix::unistd::User;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::data::clone::Source;
use crate::install::Install;
use crate::server::local::{LocalPostgres, RequestError};
use crate::server::session::TLS_REQUEST;
use crate::tool::Tool;
use crate::wal::history;

const KNOCK_LIMIT: Duration = Duration::from_secs(2);
const QUERY_LIMIT: Duration = Duration::from_secs(10);
const IDENTIFY: [&str; 3] = ["IDENTIFY_SYSTEM", "SHOW server_version_num", "SHOW in_hot_standby"];
/// The server's messages can be in any language. With this, psql prints the SQLSTATE before each.
const SHOW_SQLSTATE: &str = "\\set VERBOSITY verbose";
const DUPLICATE_OBJECT: &str = "42710:";
/// The exit codes of pg_isready. Unlike psql, it evaluates the SQLSTATE of a failed login.
const ACCEPTS_CONNECTIONS: i32 = 0;
const STARTS_OR_STOPS: i32 = 1;

fn connection_option(server: &Source) -> Result<String, RequestError> {
    Ok(format!("--dbname={} replication=true", server.conninfo(None)?))
}

fn psql_args(server: &Source, commands: &[&str]) -> Result<Vec<String>, RequestError> {
    let connection = connection_option(server)?;
    let options = [
        "--no-psqlrc",
        "--no-password",
        "--no-align",
        "--tuples-only",
        "--set=ON_ERROR_STOP=1",
        &connection,
    ];
    let commands = commands.iter().map(|command| format!("--command={command}"));
    Ok(options.map(str::to_owned).into_iter().chain(commands).collect())
}

/// Returns the output, or the server's message.
async fn psql(
    install: &Install,
    server: &Source,
    commands: &[&str],
) -> Result<String, RequestError> {
    let mut tool = install.tool("psql").args(psql_args(server, commands)?);
    if let Some(passfile) = &server.passfile {
        tool = tool.env("PGPASSFILE", passfile);
    }
    let silent = |_| RequestError::Unknown(format!("no answer within {QUERY_LIMIT:?}"));
    let finished = timeout(QUERY_LIMIT, tool.run_unchecked(|_| ())).await.map_err(silent)??;
    if finished.status.success() {
        Ok(finished.stdout)
    } else {
        Err(RequestError::Refused(cause(&finished.message)))
    }
}

/// libpq reports each attempt, with and without TLS.
fn cause(errors: &str) -> String {
    let cause = errors
        .split_once("FATAL:")
        .or(errors.split_once("ERROR:"))
        .or(errors.split_once("failed:"));
    let cause = cause.map_or(errors, |(_, cause)| cause).trim();
    cause.split(['\n', ';']).next().unwrap_or_default().to_owned()
}

/// Parses the output of [`IDENTIFY`]. The history stays empty.
pub(crate) fn parse_identity(output: &str) -> Option<SourceServer> {
    let mut lines = output.lines();
    let mut system = lines.next()?.split('|');
    let system_identifier = system.next()?.parse().ok()?;
    let end = Position {
        timeline: Timeline(system.next()?.parse().ok()?),
        lsn: system.next()?.parse().ok()?,
    };
    let major = lines.next()?.parse::<u32>().ok()? / 10_000;
    let is_primary = lines.next()? == "off";
    Some(SourceServer {
        is_primary,
        major,
        system_identifier,
        wal: WalLine { end, history: Vec::new() },
    })
}

fn identity(output: &str) -> Result<SourceServer, RequestError> {
    parse_identity(output)
        .ok_or_else(|| RequestError::Failed(format!("unexpected answer {output:?}")))
}

pub(super) async fn identify(
    install: &Install,
    server: &Source,
) -> Result<SourceServer, RequestError> {
    let mut found = identity(&psql(install, server, &IDENTIFY).await.map_err(of_old_version)?)?;
    if found.wal.end.timeline > Timeline(1) {
        let file =
            psql(install, server, &[&format!("TIMELINE_HISTORY {}", found.wal.end.timeline)])
                .await?;
        let (name, text) = file.split_once('|').unwrap_or_default();
        found.wal.history = history::parse(name, text)?;
    }
    Ok(found)
}

fn of_old_version(error: RequestError) -> RequestError {
    match error.to_string().contains("in_hot_standby") {
        true => RequestError::Refused("it runs a version before PostgreSQL 14".to_owned()),
        false => error,
    }
}

/// Like [`identify`], for `howdah config check`. The outer error means that the host cannot be asked.
pub fn ask_as(
    bin_dir: &Path,
    user: &User,
    server: &Source,
    password: &str,
) -> Result<Result<SourceServer, String>, String> {
    let tool = |name| {
        let tool = Tool::at(bin_dir.join(name)).as_user(user).with_environment();
        tool.env("LC_ALL", "C").env("HOME", &user.dir)
    };
    let args = psql_args(server, &IDENTIFY).map_err(|why| why.to_string())?;
    let output = tool("psql").args(args).env("PGPASSWORD", password).output();
    let output = output.map_err(|why| format!("cannot run psql: {why}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        return Ok(
            identity(&String::from_utf8_lossy(&output.stdout)).map_err(|why| why.to_string())
        );
    }
    let is_ready =
        tool("pg_isready").arg(connection_option(server).map_err(|why| why.to_string())?);
    let is_refusal =
        is_ready.output().is_ok_and(|output| output.status.code() == Some(ACCEPTS_CONNECTIONS));
    let cause = of_old_version(RequestError::Refused(cause(&errors))).to_string();
    if is_refusal { Ok(Err(cause)) } else { Err(cause) }
}

/// How the replication role connects to a host of the source.
pub(super) fn connection(
    postgres: &LocalPostgres,
    host: &SourceHost,
) -> Result<Source, RequestError> {
    let config = postgres.context.current_config();
    Ok(Source {
        host: host.host.clone(),
        last_address: None,
        port: host.port,
        user: config.replication.username.clone(),
        passfile: Some(postgres.roles.passfile()?),
        tls: None,
        options: config.connection_options.clone(),
    })
}

/// Asks all hosts at once, so that the answers describe one moment.
pub(super) async fn ask_all(
    postgres: &LocalPostgres,
    hosts: &[SourceHost],
) -> Result<Vec<(SourceHost, HostState)>, RequestError> {
    let mut asking = tokio::task::JoinSet::new();
    for (nth, host) in hosts.iter().enumerate() {
        let (install, server) = (postgres.install().clone(), connection(postgres, host)?);
        asking.spawn(async move { (nth, ask(&install, &server).await) });
    }
    let mut states = asking.join_all().await;
    states.sort_by_key(|(nth, _)| *nth);
    Ok(hosts.iter().cloned().zip(states.into_iter().map(|(_, state)| state)).collect())
}

async fn ask(install: &Install, server: &Source) -> HostState {
    if let Some(state) = knock(server).await {
        return state;
    }
    match identify(install, server).await {
        Ok(found) => HostState::Serves(found),
        Err(_) if starts_or_stops(install, server).await => HostState::StartsOrStops,
        // The server may have ended between the two connections.
        Err(why) => knock(server).await.unwrap_or(HostState::Refuses(Diagnostic(why.to_string()))),
    }
}

async fn starts_or_stops(install: &Install, server: &Source) -> bool {
    let Ok(connection) = connection_option(server) else { return false };
    let is_ready = install.tool("pg_isready").arg(connection).run_unchecked(|_| ());
    let finished = timeout(QUERY_LIMIT, is_ready).await;
    matches!(finished, Ok(Ok(finished)) if finished.status.code() == Some(STARTS_OR_STOPS))
}

/// `None` if a server answers. A load balancer without a server accepts the connection, and then closes it.
async fn knock(server: &Source) -> Option<HostState> {
    let knocking = async {
        let mut stream = TcpStream::connect((server.host.as_str(), server.port)).await?;
        stream.write_all(&TLS_REQUEST).await?;
        stream.read_exact(&mut [0]).await
    };
    match timeout(KNOCK_LIMIT, knocking).await.map(|result| result.map_err(|why| why.kind())) {
        Ok(Ok(_)) => None,
        Ok(Err(
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof,
        )) => Some(HostState::Stopped),
        Ok(Err(_)) | Err(_) => Some(HostState::Silent),
    }
}

pub(super) async fn create_slot(
    postgres: &LocalPostgres,
    host: &SourceHost,
    slot: &str,
) -> Result<(), RequestError> {
    let command = format!("CREATE_REPLICATION_SLOT \"{slot}\" PHYSICAL RESERVE_WAL");
    let (install, server) = (postgres.install(), &connection(postgres, host)?);
    match psql(install, server, &[SHOW_SQLSTATE, &command]).await {
        Err(why) if why.to_string().contains(DUPLICATE_OBJECT) => {}
        result => return result.map(drop),
    }
    // A slot that has lost its WAL has no position, and PostgreSQL 18 refuses to use it. Version 14 lacks this command.
    let state = psql(install, server, &[&format!("READ_REPLICATION_SLOT \"{slot}\"")]).await;
    if state.is_ok_and(|row| row.trim() == "physical||") {
        psql(install, server, &[&format!("DROP_REPLICATION_SLOT \"{slot}\""), &command]).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_answers_and_the_errors_of_psql() {
        let found = parse_identity("7512000001|3|1/5000028|\n150018\noff\n").unwrap();
        assert_eq!((found.is_primary, found.major, found.wal.end.lsn.0), (true, 15, 0x1_0500_0028));
        assert_eq!(parse_identity("7512000001|3|1/5000028|\n150018\n"), None);
        let errors = "psql: error: connection to server at \"a\", port 1 failed: FATAL:  password authentication failed for user \"r\"\n\
                      connection to server at \"a\", port 1 failed: FATAL:  no pg_hba.conf entry";
        assert_eq!(cause(errors), "password authentication failed for user \"r\"");
    }
}
