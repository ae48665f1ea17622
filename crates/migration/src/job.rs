//! What all steps of one migration need: its names, and the sessions and programs for both servers.

use std::sync::Arc;
use std::time::Duration;

use howdah_node::NodeHandle;
use howdah_pgdata::foreign::Conninfo;
use howdah_pgdata::roles::UNLOGGED;
use howdah_pgdata::session::{Session, SessionError, literal, options_for_program};
use howdah_pgdata::tool::Tool;
use howdah_postgres::local::LocalPostgres;

use crate::exclusions::Exclusions;
use crate::side::{Result, SETTINGS, Side, error};

/// How long a local statement may do nothing.
const LOCAL_LIMIT: Duration = Duration::from_secs(120);
const REPLICATION_LIMIT: Duration = Duration::from_secs(600);
/// A slow link must not end pg_dump, but one without any traffic must.
const PROGRAM_STALL: Duration = Duration::from_secs(600);

/// This many tables are read at a time.
pub(crate) const LANES: usize = 2;

/// A pooler refuses or ignores this option of the login, or imitates it with `SET`. A session that has it is not shared with the
/// application, so its settings end with it.
const OWN_SESSION: &str = "-c row_security=off";
const IS_OWN_SESSION: &str =
    "SELECT source = 'client' FROM pg_catalog.pg_settings WHERE name = 'row_security'";
const POOLER: &str = "the address is that of a pooler, whose sessions the application shares; name the server itself, \
    which providers call the direct connection";

/// For [`crate::digest::of_table`].
const KEEP_PATH: &str = "SELECT set_config('howdah_migration.path', reset_val, false) FROM pg_settings \
    WHERE name = 'search_path' AND reset_val <> ''";

#[derive(Clone)]
pub struct Job {
    pub(crate) node: Arc<NodeHandle>,
    pub(crate) postgres: Arc<LocalPostgres>,
    /// Its name in this cluster.
    pub(crate) database: String,
    pub(crate) id: u32,
    pub(crate) conninfo: Conninfo,
    pub(crate) excluded: Exclusions,
}

/// The name of the subscription and of its slot.
pub(crate) fn name_of(id: u32) -> String {
    format!("howdah_migration_{id:08x}")
}

pub(crate) async fn local(
    node: &NodeHandle,
    session: std::result::Result<Session, SessionError>,
) -> Result<Side> {
    let side = Side { session: session?.for_long_work().await?, name: node.me.to_string() };
    side.run(&format!("{UNLOGGED}; {SETTINGS}")).await?;
    Ok(side)
}

/// A session in the agent's own database.
pub(crate) async fn admin(node: &NodeHandle, postgres: &LocalPostgres) -> Result<Side> {
    local(node, postgres.sessions.session(LOCAL_LIMIT).await).await
}

/// `None` if a failover has lost it.
pub(crate) async fn stored_conninfo(admin: &Side, id: u32) -> Result<Option<Conninfo>> {
    let sql =
        format!("SELECT subconninfo FROM pg_subscription WHERE subname = '{}_source'", name_of(id));
    admin.texts(&sql).await?.pop().map(|text| Conninfo::parse(&text).map_err(error)).transpose()
}

impl Job {
    /// Without a `conninfo`, that of the running migration is used.
    pub async fn new(
        (node, postgres): (Arc<NodeHandle>, Arc<LocalPostgres>),
        (database, id): (String, u32),
        conninfo: Option<Conninfo>,
        excluded: Exclusions,
    ) -> Result<Self> {
        let conninfo = match conninfo {
            Some(conninfo) => Some(conninfo),
            None => stored_conninfo(&admin(&node, &postgres).await?, id).await?,
        };
        let lost = || {
            error(
                "a failover has lost the address of the source; repeat the first `howdah migrate`",
            )
        };
        Ok(Self { conninfo: conninfo.ok_or_else(lost)?, node, postgres, database, id, excluded })
    }

    pub(crate) fn name(&self) -> String {
        name_of(self.id)
    }

    /// That of the sessions at the source, other than those of the subscription.
    pub(crate) fn application(&self) -> String {
        format!("howdah migrate {:08x}", self.id)
    }

    pub(crate) async fn source(&self) -> Result<Side> {
        let session = self.conninfo.connect(&self.application(), OWN_SESSION).await.map_err(|why| {
            let me = &self.node.me;
            error(match why {
                SessionError::AuthFailed(cause) => format!(
                    "the source has rejected the login ({cause}); check sslmode, and that the source admits the address of {me}; \
                     for another password, run the first `howdah migrate` with it in PGPASSWORD"
                ),
                SessionError::Statement { message, .. } if message.contains("options") => POOLER.to_owned(),
                other => format!("{me} cannot connect to the source ({other}); check that it runs, and that each member can reach it"),
            })
        })?;
        let side = Side { session, name: "the source".to_owned() };
        if !side.holds(IS_OWN_SESSION).await? {
            return Err(error(POOLER));
        }
        side.run(&format!("{SETTINGS}; {KEEP_PATH}")).await?;
        self.excluded.hide_in(side).await
    }

    pub(crate) async fn target(&self) -> Result<Side> {
        let session = self.postgres.sessions.session_in(&self.database, LOCAL_LIMIT).await;
        self.excluded.hide_in(local(&self.node, session).await?).await
    }

    /// `None` if the database does not exist here.
    pub(crate) async fn existing_target(&self) -> Result<Option<Side>> {
        let exists =
            format!("SELECT true FROM pg_database WHERE datname = {}", literal(&self.database));
        match self.admin().await?.holds(&exists).await? {
            true => self.target().await.map(Some),
            false => Ok(None),
        }
    }

    pub(crate) async fn admin(&self) -> Result<Side> {
        admin(&self.node, &self.postgres).await
    }

    /// Keeps the connection string where the next leader finds it, and only a superuser can read it: in a subscription that never
    /// runs. It is outside the new database, which each attempt creates again.
    pub async fn store_conninfo(&self) -> Result<()> {
        let admin = self.admin().await?;
        let (name, text) = (self.name(), literal(&self.conninfo.text(true)));
        match stored_conninfo(&admin, self.id).await? {
            Some(_) => {
                admin.run(&format!("ALTER SUBSCRIPTION {name}_source CONNECTION {text}")).await
            }
            None => {
                let options = "connect = false, slot_name = NONE";
                admin.run(&format!("CREATE SUBSCRIPTION {name}_source CONNECTION {text} PUBLICATION none WITH ({options})")).await
            }
        }
    }

    /// Returns when the standbys have all that was committed so far.
    pub(crate) async fn await_standbys(&self, side: &Side) -> Result<()> {
        if self.postgres.probes.is_replicated(&side.session, REPLICATION_LIMIT).await? {
            return Ok(());
        }
        Err(error("the standbys do not confirm the changes; see `howdah doctor`"))
    }

    fn connecting(&self, name: &str, options: &str) -> Tool {
        let tool = self.postgres.install().tool(name).arg("--no-password");
        tool.env("PGPASSWORD", self.conninfo.get("password"))
            .env("PGAPPNAME", self.application())
            .arg(format!("--dbname={} {options}", self.conninfo.text(false)))
    }

    pub(crate) fn dump_at_source(&self) -> Tool {
        self.connecting("pg_dump", "").with_stall_limit(PROGRAM_STALL)
    }

    /// psql with a command of the replication protocol. It can wait for a transaction, so it has no time limit.
    pub(crate) fn replication_command(&self, command: &str) -> Tool {
        self.connecting("psql", "replication=database")
            .env("PGOPTIONS", "-c idle_in_transaction_session_timeout=0 -c lock_timeout=0")
            .args(["-XAt", "--set=ON_ERROR_STOP=1", "--command", command])
    }

    pub(crate) fn program_here(&self, name: &str) -> Tool {
        let (config, install) = (self.node.configured(), self.postgres.install());
        let postgres = &config.postgresql;
        let database = howdah_pgdata::conf::settings::conninfo_value(&self.database);
        install
            .tool(name)
            .path_arg("--host", &config.socket_dir())
            .arg(format!("--port={}", postgres.port))
            .arg(format!("--username={}", postgres.authentication.superuser.username))
            .arg(format!("--dbname=dbname={database}"))
            .arg("--no-password")
            // A later commit of Howdah flushes those of the program.
            .env("PGOPTIONS", options_for_program(install.major) + " -c synchronous_commit=off")
    }

    pub(crate) fn shown(&self) -> String {
        let all = self.node.observations.migrations.lock();
        all.get(&self.database).map(|progress| progress.text.clone()).unwrap_or_default()
    }

    /// What `howdah list` and the client show.
    pub(crate) fn show(&self, text: String) {
        self.node.observations.migrations.lock().entry(self.database.clone()).or_default().text =
            text;
    }
}
