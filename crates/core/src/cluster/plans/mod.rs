//! What a member calculates before it proposes a command. The log contains only the result, so a plan can change in any release.

pub mod backup_schedule;
pub mod fetch;
pub mod quorum_change;
pub mod recovery;
pub mod succession;
pub mod sync_standbys;
pub mod voters;
