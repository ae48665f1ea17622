//! Test tools that several crates use: golden scripts, the simulation, invariants and a model of WAL.

pub mod golden;
pub mod invariant;
pub mod sim;
pub mod situations;
pub mod wal;

/// Chooses between the two forms of a long computation. `make test` runs the short one, without optimization. The other tiers
/// set `HOWDAH_TEST_LONG`.
pub fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("HOWDAH_TEST_LONG").is_some() { long } else { short }
}
