//! What operators do to the simulated cluster, and what must hold afterwards.

pub mod apply;
pub mod careless;
pub mod membership;
pub mod operator;
pub mod outsiders;
pub mod recovery;
pub mod restore;
pub mod rollout;
pub mod sequences;
pub mod settings;
pub mod stores;
pub mod take_over;
pub mod upgrade;
