//! What a member serves: gRPC for operators and for the other members, REST, and metrics. Nothing here needs a local
//! PostgreSQL.

#[doc(hidden)]
pub mod fuzzing;
pub mod metrics;
mod operations;
mod peer_service;
mod queries;
pub mod rest;
mod runner;
mod scheduler;
pub mod separate_proxy;
mod servers;
mod tokens;
pub mod topology;

pub use servers::{ServeError, serve};
