//! What a migration remembers in the new database, where the next leader finds it.

use howdah_pgdata::session::literal;

use crate::side::{Result, Side};

pub(crate) const TABLES: &str = "CREATE SCHEMA IF NOT EXISTS howdah_migration; \
    CREATE TABLE IF NOT EXISTS howdah_migration.objects (name text, hash text); \
    CREATE TABLE IF NOT EXISTS howdah_migration.late_tables (name text); \
    CREATE TABLE IF NOT EXISTS howdah_migration.complete (step bigint); \
    CREATE TABLE IF NOT EXISTS howdah_migration.compared (name text PRIMARY KEY, version text); \
    CREATE TABLE IF NOT EXISTS howdah_migration.postponed (removal text, creation text); \
    CREATE TABLE IF NOT EXISTS howdah_migration.pinned (id oid, config text[]); \
    CREATE TABLE IF NOT EXISTS howdah_migration.changes (relation oid, xid bigint, difference numeric); \
    CREATE TABLE IF NOT EXISTS howdah_migration.facts (name text PRIMARY KEY, value text)";

/// The names are stored.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fact {
    /// The system identifier and the timeline of the source, for which the comparison holds.
    Timeline,
    /// The result of the last rehearsal.
    PauseMs,
    /// Why a table is no longer copied.
    FailedCopy,
    /// The objects whose change at the source was accepted, one in each line.
    Changed,
}

impl Fact {
    pub async fn get(self, target: &Side) -> Result<Option<String>> {
        let sql = format!("SELECT value FROM howdah_migration.facts WHERE name = '{self:?}'");
        Ok(target.texts(&sql).await?.pop())
    }

    pub async fn set(self, target: &Side, value: &str) -> Result<()> {
        let sql = format!(
            "INSERT INTO howdah_migration.facts VALUES ('{self:?}', {}) ON CONFLICT (name) DO UPDATE SET value = excluded.value",
            literal(value)
        );
        target.run(&sql).await
    }

    pub async fn forget(self, target: &Side) -> Result<()> {
        target.run(&format!("DELETE FROM howdah_migration.facts WHERE name = '{self:?}'")).await
    }
}
