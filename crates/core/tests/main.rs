//! The tests of the rules. They are one program, because each would compile the same generic code again.

mod access;
mod activities;
mod apply;
mod closed_loop;
mod failback;
#[cfg(feature = "fault-injection")]
mod fault_injection;
mod fitness;
mod golden;
mod migration;
mod monitoring;
mod problems;
mod procedures;
mod properties;
mod pure;
mod released;
mod replay;
mod sites;
mod slow_work;
mod sync_walk;
mod timings;
mod upgrades;
mod workload;
