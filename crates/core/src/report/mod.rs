//! The reports about the cluster that users see. gRPC, REST, the metrics, the web page and the command line all read them.

mod cluster;
mod diagnosis;
mod failback;
mod full_volumes;
mod new_defaults;
pub mod overview;
mod prospect;
mod proxies;
mod summary;

pub use cluster::{ClusterReport, ScheduledOperation, Synchrony};
pub use diagnosis::{AppliedLog, ProblemReport, different_states};
pub use failback::FailbackWatch;
pub use summary::{Level, Situation, Summary};
