//! Sends again what a store has lost, as far as the leader or the other store still has it (rule R1).

use howdah_core::cluster::backup::catalog::Flaw;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::safety_rules::safety_rules;

use super::Worker;
use crate::{Contents, Result, file_name};

impl Worker {
    /// Returns whether a file was missing.
    pub(super) async fn resend_histories(&self, contents: &Contents) -> Result<bool> {
        let Some((archive, path)) = self.archive_of(&self.node.state()) else { return Ok(false) };
        let newest = contents.lost_history().unwrap_or_else(|| contents.newest_timeline());
        let needed = path
            .timelines()
            .filter(|timeline| (archive.first_timeline..=newest).contains(timeline));
        let missing = needed.filter(|timeline| !contents.has_history(*timeline)).max();
        let Some(missing) = missing.filter(|_| safety_rules().store_matches_log) else {
            return Ok(false);
        };
        self.push_histories((&archive, &path), newest, &mut None).await?;
        // pgBackRest's expiry removes those from before the oldest backup.
        let oldest = contents.catalog.backups.iter().map(|backup| backup.stop.timeline).min();
        if Some(missing) >= oldest {
            tracing::warn!(
                store = self.config.destination,
                "the store had lost history files; stored them again"
            );
        }
        Ok(true)
    }

    /// Closes the newest gap after a backup as far as possible. Returns whether a segment was sent.
    pub(super) async fn resend_segments(
        &self,
        contents: &Contents,
        path: &WalPath,
    ) -> Result<bool> {
        let catalog = &contents.catalog;
        let backups = catalog.of_history(path).filter(|backup| backup.flaw != Some(Flaw::Missing));
        let gap = backups.filter_map(|backup| catalog.reach(path, backup.start).gap).next();
        let Some((gap, log)) = gap.zip(contents.log_to_compare()) else { return Ok(false) };
        let received = path.segments_from(gap.lsn).take_while(|segment| segment.lsn < log.archived);
        let mut sent = Vec::new();
        for segment in received.take_while(|segment| !catalog.segments.contains(*segment)) {
            // Howdah never overwrites a segment.
            if catalog.damaged.contains(&segment) {
                break;
            }
            let Some(file) = self.outgoing(segment, path).await? else { break };
            self.push_segment(&file, segment, path).await?;
            sent.push(segment);
        }
        if let Some(first) = sent.first().map(|segment| file_name(*segment, path.segment_size)) {
            let store = &self.config.destination;
            let count = sent.len();
            tracing::warn!(store, count, first, "the store had lost segments; stored them again");
        }
        Ok(!sent.is_empty())
    }
}
