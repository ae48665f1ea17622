//! What a member serves: gRPC for operators and for the other members, REST, metrics, the web page and
//! notifications. Only drills, some metrics and the clients need a local PostgreSQL.

pub mod apply_file;
#[doc(hidden)]
pub mod fuzzing;
mod http_client;
pub mod kubernetes;
mod local;
pub mod logs;
pub mod metrics;
mod notifications;
mod operations;
mod peer_service;
pub mod pgbouncer;
mod queries;
pub mod rest;
mod runner;
mod scheduler;
pub mod separate_proxy;
mod servers;
mod tokens;
pub mod topology;
pub mod ui;

use local::Local;
pub use servers::{ServeError, serve};
