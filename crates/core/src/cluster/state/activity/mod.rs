//! The positions of work that takes several steps, or is due later.

pub mod applying;
pub mod job;
pub mod requested;
pub mod schedule;
pub mod sequence;
