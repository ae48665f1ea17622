//! The priorities of a member's processes.
//!
//! The guard and the agent keep the lease, so they must run however busy PostgreSQL is, also under a CPU limit that all
//! three share. The programs that the agent starts, such as copies and backups, rank with PostgreSQL.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::OnceLock;

use crate::sys;

/// The difference between the nice values of the guard and PostgreSQL. It gives the guard nine times the weight of a session.
const NICE_DISTANCE: i32 = 10;

/// Set only in an agent.
static NICE_OF_PROGRAMS: OnceLock<i32> = OnceLock::new();

/// Raises the priority of the guard, if that is permitted. Returns the nice value for PostgreSQL.
pub(crate) fn outrank_postgres() -> i32 {
    let given = sys::nice();
    let wanted = given.min(-NICE_DISTANCE);
    let own = sys::set_nice(wanted).map_or(given, |()| wanted);
    given.max(own + NICE_DISTANCE)
}

/// Called by an agent, so that [`lower`] has an effect.
pub fn outrank_programs() {
    NICE_OF_PROGRAMS.get_or_init(|| sys::nice() + NICE_DISTANCE);
}

/// Lets this program run with PostgreSQL's priority instead of the agent's.
pub fn lower(command: &mut Command) {
    let Some(nice) = NICE_OF_PROGRAMS.get().copied() else { return };
    // SAFETY: the closure makes one system call, and allocates nothing.
    unsafe {
        command.pre_exec(move || {
            // The program works with any priority.
            let _ = sys::set_nice(nice);
            Ok(())
        });
    }
}
