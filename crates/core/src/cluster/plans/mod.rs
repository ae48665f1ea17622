//! What a member calculates before it proposes a command. The log contains only the result, so a plan can change in any release.

pub mod backup_schedule;
pub mod fetch;
pub mod new_defaults;
pub mod quorum_change;
pub mod recovery;
pub mod skipped_wal;
pub mod succession;
pub mod sync_standbys;
pub mod voters;
