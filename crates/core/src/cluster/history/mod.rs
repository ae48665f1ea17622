//! What the log remembers of the past, for users: events, outages, drills and incidents.

pub mod event;
pub mod format1;
pub mod incident;
pub mod journal;
