//! The guard: a small process that runs PostgreSQL and kills it when the lease expires.
//!
//! `howdah run` *is* the guard. It is the parent of the postmaster and of the agent, restarts the
//! agent when it ends, and enforces the deadline even if the agent was killed, is suspended or
//! hangs. The agent uses the connection in [`client`]. A configured virtual address has a process
//! of its own ([`vip`]).
//!
//! The guard has one thread and one poll loop. Nothing in the loop waits for the disk while a
//! server is running; files are then written by child processes. [`lease`] contains the rules of
//! the deadline, and [`support`] those of suspensions.
//!
//! The state is only in memory. Each guard has a new incarnation, and gets another one after an
//! expired deadline. Grants name the incarnation, so earlier grants are no longer valid. If the
//! guard is killed, the kernel sends SIGQUIT to the postmaster, and the agent, which detects the
//! end of the connection, kills what is left ([`orphans`]).

// fork, code between fork and exec, and descriptors by number have no safe interface.
#![allow(unsafe_code)]

mod cgroup;
pub mod client;
pub mod environment;
mod fault_injection;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
pub mod grace;
pub mod heap;
pub mod lease;
mod lock_file;
mod log;
mod options;
pub mod orphans;
pub mod priority;
mod procfs;
mod run;
mod signal_file;
mod spawn;
pub mod support;
mod sys;
pub mod terms;
pub mod vip;
pub mod watchdog;
pub mod wire;

pub use options::{AgentCommand, CgroupMode, EXIT_FOR_INSTALLED, GuardOptions};
pub use procfs::{children as children_of, title as process_title};
pub use run::{GuardError, run};
