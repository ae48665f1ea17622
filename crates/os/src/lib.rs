//! What Howdah needs of the operating system: clocks, durable files, volumes, processes, addresses and threads.
//!
//! The guard has one thread and no runtime. It must not use [`lookup`], [`time_limit`] or [`spawn_blocking`], which need one.

mod blocking;
pub mod clock;
pub mod disk;
pub mod files;
pub mod lookup;
pub mod process;
pub mod reserve;
pub mod time_limit;
pub mod volume;

pub use blocking::spawn_blocking;
