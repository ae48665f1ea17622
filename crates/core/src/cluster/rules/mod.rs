//! What `apply` decides. A change of a rule needs a new feature level, and a row in [`Earlier`](super::earlier::Earlier).

pub mod activity;
pub(crate) mod apply;
pub mod command;
pub mod election;
pub mod peer;
mod removal;
mod sites;
mod strict;
