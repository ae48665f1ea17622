//! The base backup on the source's server, which lasts as long as its session.

use std::path::Path;

use howdah_core::{ClusterId, Lsn, Position, Timeline};
use howdah_pgdata::data::page::{PAGE_BYTES, SEGMENT_BYTES};
use howdah_pgdata::session::{Session, SessionError};
use howdah_pgdata::wal::history;
use howdah_pgdata::{files, versions};

use super::proof::{Origin, SourceFacts, within_record};
use crate::TransferError;

const WHAT: &str = "the base backup";
const SLOT: &str = "'copy_for_howdah_' || pg_backend_pid()";
/// The WAL up to here is in the files.
const POSITION: &str = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END";
const HAS_CHECKSUMS: &str = "current_setting('data_checksums') = 'on'";

pub(super) struct Backup {
    session: Session,
    major: u32,
    has_slot: bool,
    /// Its recovery begins here.
    pub start: Lsn,
    /// In bytes.
    pub segment_size: u64,
    pub facts: SourceFacts,
}

impl Backup {
    pub async fn begin(
        session: Session,
        (data_dir, major): (&Path, u32),
        group: ClusterId,
        is_spread: bool,
    ) -> Result<Self, TransferError> {
        let sizes = "SELECT database_block_size, blocks_per_segment, bytes_per_wal_segment FROM pg_control_init()";
        let sizes = session.row(sizes).await?;
        let (page, pages): (u64, u64) = (sizes.value(0, WHAT)?, sizes.value(1, WHAT)?);
        if (page, page * pages) != (PAGE_BYTES as u64, SEGMENT_BYTES) {
            return Err(TransferError::NotServed("its pages or files have an unusual size".into()));
        }
        // Without a free slot, that of the receiver retains the WAL.
        let slot = format!("SELECT pg_create_physical_replication_slot({SLOT}, true, true)");
        let has_slot = session.execute(&slot).await.is_ok();
        let (begin, _) = versions::backup_statements(major, !is_spread);
        let start = session.row(&begin).await?.value(0, WHAT)?;
        let sql = format!(
            "SELECT system_identifier::int8, redo_lsn, checkpoint_lsn, timeline_id, {POSITION}, NOT pg_is_in_recovery(), \
             {HAS_CHECKSUMS} FROM pg_control_system(), pg_control_checkpoint()"
        );
        let row = session.row(&sql).await?;
        let checkpoint =
            Position { timeline: Timeline(row.value(3, WHAT)?), lsn: row.value(2, WHAT)? };
        let is_primary = row.flag(5, WHAT)?;
        let timeline = match is_primary {
            true => checkpoint.timeline,
            false => history::highest_with_entries(data_dir)?.max(checkpoint.timeline),
        };
        let origin = Origin {
            group,
            system_identifier: row.value::<i64>(0, WHAT)?.cast_unsigned(),
            redo: row.value(1, WHAT)?,
            hints_until: within_record(checkpoint),
            history: history::read_history(data_dir, timeline)?,
        };
        let facts = SourceFacts {
            origin,
            is_primary,
            has_checksums: row.flag(6, WHAT)?,
            position: Position { timeline, lsn: row.value(4, WHAT)? },
            allows_group: files::allows_group(data_dir),
        };
        Ok(Self { session, major, has_slot, start, segment_size: sizes.value(2, WHAT)?, facts })
    }

    pub async fn position(&self) -> Result<Lsn, SessionError> {
        self.session.row(&format!("SELECT {POSITION}")).await?.value(0, WHAT)
    }

    /// From version 19 on, they can be switched off while the server runs.
    pub async fn has_checksums(&self) -> Result<bool, SessionError> {
        self.session.row(&format!("SELECT {HAS_CHECKSUMS}")).await?.flag(0, WHAT)
    }

    /// Lets the server remove the WAL before this position.
    pub async fn release_wal(&self, until: Lsn) -> Result<(), SessionError> {
        if !self.has_slot {
            return Ok(());
        }
        self.session
            .execute(&format!("SELECT pg_replication_slot_advance({SLOT}, '{until}')"))
            .await
    }

    /// Returns the position at which the copy is consistent, and the contents of `backup_label`.
    pub async fn end(&self) -> Result<(Lsn, String), SessionError> {
        let (_, end) = versions::backup_statements(self.major, true);
        let row = self.session.row(end).await?;
        Ok((row.value(0, WHAT)?, row.text(1, WHAT)?.to_owned()))
    }
}
