//! What a member serves: gRPC for operators and for the other members, REST, metrics, the web page and
//! notifications. Only drills, some metrics and the clients need a local PostgreSQL.

#[doc(hidden)]
pub mod fuzzing;
pub mod metrics;
pub mod rest;
mod servers;
pub mod ui;

pub use servers::{ServeError, serve};
