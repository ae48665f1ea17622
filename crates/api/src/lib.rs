//! Answers the requests that reach a member: it opens the ports, and serves REST, the metrics and the web page.

#[doc(hidden)]
pub mod fuzzing;
pub mod metrics;
pub mod rest;
mod servers;
pub mod ui;

pub use servers::{ServeError, serve};
