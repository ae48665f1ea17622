//! What would happen if a command were given, or if the leader failed. Dry runs show this, and procedures wait for it.

mod admission;
mod check;
mod fitness;
mod preconditions;
mod prospect;
mod removal;
mod sites;
mod standby_cluster;
mod takeover;

pub use check::{Check, CheckDetail, PossibleLoss, Precondition};
pub use preconditions::{first_unmet, uncopied_slots};
pub use prospect::{Prospect, SiteProspect, Takeover};
pub use takeover::Obstacle;
