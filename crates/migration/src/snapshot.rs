//! Snapshots that several sessions share.

use std::fs::File;
use std::os::fd::OwnedFd;

use howdah_pgdata::session::literal;
use tokio::sync::oneshot;

use crate::job::Job;
use crate::side::{Result, Side, error};
use crate::subscription::until;

const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";

/// It lasts as long as the value, which has a session of its own.
pub(crate) struct Snapshot {
    pub id: String,
    _holder: Side,
}

fn begin_in(id: &str) -> String {
    format!("{BEGIN}; SET TRANSACTION SNAPSHOT {}", literal(id))
}

impl Snapshot {
    pub async fn take(holder: Side) -> Result<Self> {
        Self::export(holder, BEGIN).await
    }

    async fn export(holder: Side, begin: &str) -> Result<Self> {
        let id = holder.value(&format!("{begin}; SELECT pg_export_snapshot()")).await?;
        Ok(Self { id, _holder: holder })
    }

    /// The statements that begin a transaction with it.
    pub fn begin(&self) -> String {
        begin_in(&self.id)
    }
}

impl Job {
    /// Creates a slot. Its snapshot has exactly the commits that precede the slot's position in the WAL, whereas an ordinary one can
    /// have a commit and lack an earlier one. This waits for the open transactions, but holds up no client.
    async fn snapshot_of_slot(&self, slot: &str, lifetime: &str) -> Result<Snapshot> {
        let holder = self.source().await?;
        let (input, keeps_open) = std::io::pipe()?;
        let create =
            format!("CREATE_REPLICATION_SLOT {slot} {lifetime} LOGICAL pgoutput EXPORT_SNAPSHOT");
        let psql = self.replication_command(&create).arg("--file=-");
        let psql = psql.with_input(File::from(OwnedFd::from(input)));
        let (sender, row) = oneshot::channel();
        let mut sender = Some(sender);
        let on_row = move |row: &str| {
            if let Some(sender) = sender.take() {
                let _ = sender.send(row.to_owned());
            }
        };
        let import = async move {
            // The snapshot ends with psql, and psql with its input.
            let _keeps_open = keeps_open;
            let row = row.await.unwrap_or_default();
            let id = row.split('|').nth(2).ok_or_else(|| error("the slot has no snapshot"))?;
            Snapshot::export(holder, &begin_in(id)).await
        };
        let (ended, snapshot) = tokio::join!(psql.run_streaming(on_row, |_| ()), import);
        let ended = ended?;
        if ended.status.success() { snapshot } else { Err(error(ended.message)) }
    }

    pub(crate) async fn create_slot(&self) -> Result<Snapshot> {
        self.snapshot_of_slot(&self.name(), "").await
    }

    /// A snapshot of the source that equals a state through which the subscription passes.
    pub(crate) async fn exact_snapshot(&self, source: &Side) -> Result<Snapshot> {
        let slot = format!("{}_snapshot", self.name());
        // The sender of an interrupted attempt can still be waiting for a transaction.
        let is_free = format!(
            "SELECT count(pg_terminate_backend(active_pid)) = 0 FROM pg_replication_slots WHERE slot_name = '{slot}'"
        );
        until(source, &is_free).await?;
        self.snapshot_of_slot(&slot, "TEMPORARY").await
    }
}
