//! Reads the role and the position of a server from its files, while its probes fail.
//!
//! Clients can continue to write although the agent cannot open a session. This is a task of its own, because a disk
//! that hangs must not delay the probes.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::Position;
use howdah_core::member::host::{DiskEvidence, HostEvent};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::signals;

use super::Probes;
use crate::error::RequestError;

const PAUSE: Duration = Duration::from_millis(100);

impl Probes {
    /// Runs until the agent ends.
    pub async fn watch_disk(self: Arc<Self>, report: impl Fn(HostEvent)) {
        let mut last_record = None;
        loop {
            self.state.read_disk_now.notified().await;
            match self.read_disk(&mut last_record).await {
                Ok(Some(event)) => report(event),
                Ok(None) => {}
                Err(why) => {
                    tracing::debug!(%why, "cannot read the state of PostgreSQL from its files")
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// `last_record` holds the postmaster's pid and the last record that the previous call found. The scan resumes there.
    async fn read_disk(
        &self,
        last_record: &mut Option<(i32, Position)>,
    ) -> Result<Option<HostEvent>, RequestError> {
        let Some(server) = self.server.guard_status().await?.postmaster else { return Ok(None) };
        let pid = server.pid;
        let data_dir = self.context.data_dir();
        if server.authority.is_none() {
            let is_standby = move || signals::has_standby_signal(&data_dir);
            // The guard is asked again, because it may have promoted the server in the meantime.
            if howdah_os::spawn_blocking(is_standby).await??
                || self.server.guard_status().await?.postmaster != Some(server)
            {
                return Ok(None);
            }
            tracing::warn!("standby.signal is missing, so PostgreSQL may have been promoted");
            return Ok(Some(HostEvent::SeenOnDisk {
                pid,
                evidence: DiskEvidence::NoStandbySignal,
            }));
        }
        let control = ControlData::read(self.context.install(), &data_dir).await?;
        let known = last_record.take().filter(|(of, _)| *of == pid);
        let from = known.map_or(control.scan_start(), |(_, record)| record);
        let (end, _) = self.data.scan_wal(&control, from).await?;
        *last_record = Some((pid, Position { lsn: end.last_record, ..end.position }));
        Ok(Some(HostEvent::SeenOnDisk { pid, evidence: DiskEvidence::WalEnd(end.position.lsn) }))
    }
}
