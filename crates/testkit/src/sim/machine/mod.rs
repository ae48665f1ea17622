//! One simulated machine: its disk, its guard, its PostgreSQL, and the actions of its agent.

pub mod fetch;
pub mod host;
pub mod postgres;
pub mod procedures;
pub mod requests;
pub mod support;
pub mod upgrade_steps;
