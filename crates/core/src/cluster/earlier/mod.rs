//! The past: what is needed to read and to replay the logs of earlier releases. No other code names their levels.

mod raise;
mod rules;
pub(super) mod sentences;

pub use rules::Earlier;
