//! The faults that a test can inject.

pub mod disks;
pub mod failpoint;
pub mod fault;
pub mod power;
pub mod slow_link;
pub mod volume;
