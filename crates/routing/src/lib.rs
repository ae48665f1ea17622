//! Decides where the connections of clients go: for the proxy, for PgBouncer, and for HAProxy.

pub mod agent_check;
#[doc(hidden)]
pub mod fuzzing;
pub mod pgbouncer;
pub mod proxy_control;
pub mod topology;
