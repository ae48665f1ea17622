//! What must hold in every run.

pub mod availability;
pub mod check;
pub mod durability;
pub mod evidence;
pub mod forecast;
