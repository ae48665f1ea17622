//! What all members agree on: the replicated state, the commands that change it, and the rules that they follow.
//!
//! Each part imports only from those before it (docs/architecture.md):
//!
//! 1. `state`: what is stored. Its names are those of this module.
//! 2. [`earlier`]: what is needed to replay the logs of earlier releases.
//! 3. [`rules`]: what `apply` decides. All members must get the same result, also in a replay.
//! 4. [`plans`]: what a member calculates before it proposes a command. No plan is replayed.

pub mod earlier;
pub mod plans;
pub mod rules;
mod state;

pub use rules::command::{self, Command};
pub use state::*;
