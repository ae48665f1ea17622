//! What all members agree on: the replicated state, the commands that change it, and the rules that they follow.

pub mod access_control;
mod apply;
pub mod backup;
pub mod command;
pub mod election;
pub mod eligibility;
pub mod event;
pub mod incident;
pub mod journal;
pub mod level;
pub mod lineage;
pub mod membership;
pub mod protection;
pub mod record;
pub mod recovery;
pub mod schedule;
pub mod settings;
pub mod settings_history;
pub mod sites;
pub mod standby_cluster;
pub mod state;
pub mod succession;
pub mod support;
pub mod sync;
pub mod upgrade;
pub mod voters;
