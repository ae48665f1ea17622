//! Asks a server over a replication connection, which is all that the replication role may open. psql speaks that protocol,
//! and connects exactly as the WAL receiver does.

use std::io::ErrorKind;
use std::time::Duration;

use howdah_core::Timeline;
use howdah_core::cluster::standby_cluster::SourceHost;
use howdah_core::member::source::{HostState, SourceServer};
use howdah_core::text::Diagnostic;
use howdah_pgdata::create::clone::Source;
use howdah_pgdata::identify::{
    IDENTIFY, STARTS_OR_STOPS, cause, connection_option, identity, psql_args,
};
use howdah_pgdata::install::Install;
use howdah_pgdata::session::TLS_REQUEST;
use howdah_pgdata::wal::history;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::error::RequestError;
use crate::local::LocalPostgres;

const KNOCK_LIMIT: Duration = Duration::from_secs(2);
const QUERY_LIMIT: Duration = Duration::from_secs(10);
/// The server's messages can be in any language. With this, psql prints the SQLSTATE before each.
const SHOW_SQLSTATE: &str = "\\set VERBOSITY verbose";
const DUPLICATE_OBJECT: &str = "42710:";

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

pub(super) async fn identify(
    install: &Install,
    server: &Source,
) -> Result<SourceServer, RequestError> {
    let mut found =
        identity(&psql(install, server, &IDENTIFY).await?).map_err(RequestError::Failed)?;
    if found.wal.end.timeline > Timeline(1) {
        let file =
            psql(install, server, &[&format!("TIMELINE_HISTORY {}", found.wal.end.timeline)])
                .await?;
        let (name, text) = file.split_once('|').unwrap_or_default();
        found.wal.history = history::parse(name, text)?;
    }
    Ok(found)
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
        user: config.postgresql.authentication.replication.username.clone(),
        passfile: Some(postgres.roles.passfile()?),
        tls: None,
        options: config.postgresql.authentication.connection_options.clone(),
    })
}

/// Asks all hosts at once, so that the answers describe one moment.
pub(super) async fn ask_all(
    postgres: &LocalPostgres,
    hosts: &[SourceHost],
) -> Result<Vec<(SourceHost, HostState)>, RequestError> {
    let mut asking = tokio::task::JoinSet::new();
    for (nth, host) in hosts.iter().enumerate() {
        let install = postgres.install().clone();
        let server = connection(postgres, host)?;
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
    let install = postgres.install();
    let server = &connection(postgres, host)?;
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
