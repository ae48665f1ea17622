//! What changes when the last member of a cluster gets version 0.7.0.

use super::ClusterReport;

impl ClusterReport {
    /// For an operator who is about to upgrade this cluster.
    pub fn new_defaults(&self) -> String {
        let servers = self.members.len();
        let changes = [
            (
                self.synchrony.is_none(),
                "Commits wait for a standby, from two servers on, unless you have written `synchronous_mode: off`. Each commit \
             then costs a round trip and a flush on that standby, and the standbys answer `GET /async` with 503.",
            ),
            (
                servers > 2,
                "Commits wait while no standby is available, unless you have written `synchronous_mode_strict: false`.",
            ),
            (
                servers > 1,
                "New subscriptions wait for a standby, which slows down small transactions. You choose for the existing ones afterwards.",
            ),
            (
                servers > 1,
                "The standbys copy each logical slot, and get hot_standby_feedback. Before PostgreSQL 17, each one restarts once \
             for that; from 17 on, the consumer is disconnected once.",
            ),
            (
                true,
                "A slot of yours may retain WAL until its volume is 80 % full, unless you have set max_slot_wal_keep_size.",
            ),
        ];
        let mut text =
            "When all members have version 0.7.0 or later, these defaults apply:\n".to_owned();
        for (_, change) in changes.iter().filter(|(applies, _)| *applies) {
            text += &format!("- {change}\n");
        }
        text + "docs/releases.md says how to keep an earlier value; some must be set before this step."
    }
}
