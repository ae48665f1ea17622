//! Lets the source subscribe to the new database, from its first commit on.

use crate::catalog::{self, Identity};
use crate::fence::TABLES_IN_TRANSACTION;
use crate::job::Job;
use crate::side::{Result, Side};

/// The name of the first publication, and the beginning of that of the second one.
pub const WAY_BACK: &str = "howdah_way_back";

/// A permanent slot cannot begin with `howdah_`.
pub fn way_back_slot(id: u32) -> String {
    format!("way_back_{id:08x}")
}

impl Job {
    /// A table without a key gets `REPLICA IDENTITY FULL`. If its rows cannot be compared, only its inserts are published, because
    /// PostgreSQL would otherwise refuse its updates.
    pub(crate) async fn publish_way_back(&self, target: &Side) -> Result<()> {
        let inserts = format!("{WAY_BACK}_inserts");
        target.run(&format!("CREATE PUBLICATION {WAY_BACK}; CREATE PUBLICATION {inserts} WITH (publish = 'insert, truncate')")).await?;
        let mut statements = Vec::new();
        for table in catalog::tables(target).await?.iter().filter(|table| !table.is_partitioned) {
            let name = &table.name;
            let publication = match table.identity {
                Identity::Unlogged => continue,
                Identity::Usable => WAY_BACK,
                Identity::Missing if is_identified_by_row(target, name).await? => {
                    statements.push(format!("ALTER TABLE ONLY {name} REPLICA IDENTITY FULL"));
                    WAY_BACK
                }
                Identity::Missing => &inserts,
            };
            statements.push(format!("ALTER PUBLICATION {publication} ADD TABLE ONLY {name}"));
        }
        for statements in statements.chunks(TABLES_IN_TRANSACTION) {
            target.run_when_unlocked(&statements.join("; ")).await?;
        }
        Ok(())
    }

    async fn create_way_back(&self, target: &Side, is_temporary: bool) -> Result<()> {
        self.show(
            "waiting for the open transactions in all databases here, for the way back".to_owned(),
        );
        let slot = format!("'{}', 'pgoutput', {is_temporary}", way_back_slot(self.id));
        target
            .run(&format!(
                "SET LOCAL lock_timeout = 0; SELECT FROM pg_create_logical_replication_slot({slot})"
            ))
            .await
    }

    pub(crate) async fn begin_way_back(&self, target: &Side) -> Result<()> {
        self.create_way_back(target, false).await
    }

    pub(crate) async fn try_way_back(&self) -> Result<()> {
        let target = self.target().await?;
        self.create_way_back(&target, true).await?;
        target.run(&format!("SELECT pg_drop_replication_slot('{}')", way_back_slot(self.id))).await
    }

    pub(crate) async fn drop_way_back(&self, target: &Side) -> Result<()> {
        let slots = format!("pg_replication_slots WHERE slot_name = '{}'", way_back_slot(self.id));
        // The slot of an interrupted pause can still be waiting for a transaction.
        target.run(&format!("SELECT pg_terminate_backend(active_pid, 5000) FROM {slots}")).await?;
        target.run(&format!("SELECT pg_drop_replication_slot(slot_name) FROM {slots}")).await?;
        target
            .run_when_unlocked(&format!(
                "DROP PUBLICATION IF EXISTS {WAY_BACK}, {WAY_BACK}_inserts"
            ))
            .await
    }
}

pub(crate) async fn is_identified_by_row(side: &Side, table: &str) -> Result<bool> {
    let name = howdah_pgdata::session::literal(table);
    let generated = format!(
        "EXISTS (SELECT FROM pg_attribute WHERE attrelid = {name}::regclass AND attgenerated <> '')"
    );
    Ok(!side.holds(&generated).await? && catalog::has_equality(side, table).await?)
}
