//! Values that the configuration shares with the parts that it configures. They are here so that `howdah-config` does
//! not depend on these parts.

pub mod client_rules;
pub mod proxy;
pub mod raft;
pub mod vip;
