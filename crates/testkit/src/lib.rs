//! Test tools that several crates use: golden scripts, the simulation, invariants and a model of WAL.

pub mod golden;
pub mod invariant;
pub mod sim;
pub mod situations;
pub mod wal;
