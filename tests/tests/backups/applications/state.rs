//! What a server contains, as a client sees it.

use std::path::PathBuf;

use anyhow::Result;
use howdah_tests::cluster::printed;
use howdah_tests::{Member, TestEnv};

const SHARED: &str = "SELECT format('database %s %s %s', datname, datconnlimit, dattablespace) FROM pg_database \
    UNION ALL SELECT 'tablespace ' || spcname || (SELECT '' FROM pg_tablespace_size(oid)) FROM pg_tablespace \
    UNION ALL SELECT 'prepared ' || gid FROM pg_prepared_xacts ORDER BY 1";
const DATABASES: &str = "SELECT datname FROM pg_database WHERE NOT datistemplate ORDER BY 1";
const RELATIONS: &str = "SELECT format('%s.%s %s %s', current_database(), relname, reltablespace, CASE relkind WHEN 'r' THEN \
    (xpath('//hash/text()', query_to_xml(format('SELECT count(*) || md5(string_agg(t::text, '' '' ORDER BY t::text)) hash FROM %I t', \
    relname), false, true, '')))[1]::text END) FROM pg_class WHERE relnamespace = 'public'::regnamespace ORDER BY 1";

pub(super) struct Server<'a> {
    pub env: &'a TestEnv,
    pub sockets: PathBuf,
    pub port: u16,
}

impl<'a> Server<'a> {
    pub fn of(env: &'a TestEnv, member: &Member) -> Self {
        Self { env, sockets: member.socket_dir(), port: member.pg_port }
    }

    /// Runs each statement in a transaction of its own, all in one session.
    pub fn run(&self, database: &str, statements: &[&str]) -> Result<String> {
        let mut psql = self.env.psql_command(&self.sockets, self.port, "");
        psql.args(["-d", database]).args(statements.iter().flat_map(|sql| ["-c", sql]));
        printed(&mut psql)
    }

    /// The databases, tablespaces, prepared transactions and indexes, and a hash of each table.
    pub fn state(&self) -> Result<String> {
        let mut lines = vec![self.run("postgres", &[SHARED])?];
        for database in self.run("postgres", &[DATABASES])?.lines() {
            lines.push(self.run(database, &[RELATIONS])?);
        }
        Ok(lines.join("\n"))
    }

    /// Like [`Self::state`], but fails if an index does not agree with its table.
    pub fn checked_state(&self) -> Result<String> {
        let state = self.state()?;
        let mut amcheck = self.env.postgres_command("pg_amcheck");
        amcheck.args([
            "--all",
            "--heapallindexed",
            "--no-strict-names",
            "--schema=public",
            "-U",
            "postgres",
        ]);
        printed(amcheck.args(["-p", &self.port.to_string(), "-h"]).arg(&self.sockets))?;
        Ok(state)
    }
}
