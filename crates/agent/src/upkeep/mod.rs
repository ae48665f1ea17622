//! The tasks that keep one thing up to date beside the control loop. No decision waits for them.

pub mod adopted_hba;
pub mod certificates;
pub mod distance;
pub mod last_commit;
pub mod member_addresses;
pub mod member_record;
pub mod new_defaults;
pub mod passwords;
pub mod reachability;
pub mod room;
pub mod settings;
