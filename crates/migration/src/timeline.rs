//! Notices a failover of the source, after which the subscription can have skipped commits, or have some that were lost (rule M7).

use howdah_pgdata::session::literal;

use crate::facts::Fact;
use crate::job::Job;
use crate::side::{Result, Side};

impl Job {
    /// The system identifier and the timeline of the source. Not each provider has a function for them.
    pub(crate) async fn timeline(&self) -> Result<String> {
        let row = self.replication_command("IDENTIFY_SYSTEM").run(|_| ()).await?.stdout;
        Ok(Vec::from_iter(row.split('|').take(2)).join(" "))
    }

    /// A condition at the source: the subscription and its slot would skip its next commits.
    async fn is_ahead(&self, target: &Side) -> Result<String> {
        let name = self.name();
        let applied = format!(
            "SELECT coalesce(max(remote_lsn), '0/0') FROM pg_replication_origin_status \
             JOIN pg_subscription s ON external_id = 'pg_' || s.oid WHERE subname = '{name}'"
        );
        let applied = literal(&target.value::<String>(&applied).await?);
        Ok(format!(
            "greatest({applied}, (SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = '{name}')) \
             > pg_current_wal_insert_lsn()"
        ))
    }

    /// A server that was restored from a snapshot of its disk keeps its timeline, and only goes back on it.
    pub(crate) async fn has_left_timeline(&self, source: &Side, target: &Side) -> Result<bool> {
        Ok(Fact::Timeline.get(target).await? != Some(self.timeline().await?)
            || source.holds(&self.is_ahead(target).await?).await?)
    }

    /// Lets the subscription follow the source from now on, and discards each proof.
    pub(crate) async fn follow_timeline(&self, source: &Side, target: &Side) -> Result<()> {
        let (name, timeline) = (self.name(), self.timeline().await?);
        Fact::Timeline.forget(target).await?;
        target.run("DELETE FROM howdah_migration.compared").await?;
        self.stop_workers(target).await?;
        let slot = format!("FROM pg_replication_slots WHERE slot_name = '{name}'");
        let is_usable = format!("SELECT NOT {} {slot}", self.is_ahead(target).await?);
        if !source.holds(&is_usable).await? {
            self.release_slots(source, self.subscription_oid(target).await?).await?;
            self.drop_slot(source).await?;
            self.show("waiting for the transactions that are open at the source".to_owned());
            self.create_slot().await?;
            let position: String =
                source.value(&format!("SELECT confirmed_flush_lsn {slot}")).await?;
            let advance = format!(
                "SELECT pg_replication_origin_advance('pg_' || oid, {}) FROM pg_subscription WHERE subname = '{name}'",
                literal(&position)
            );
            target.run(&advance).await?;
        }
        self.copy_again(source, target, &[]).await?;
        Fact::Timeline.set(target, &timeline).await
    }
}
