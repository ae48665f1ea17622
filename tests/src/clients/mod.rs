//! The clients of a cluster.

pub mod calls;
pub mod pgbench;
pub mod pools;
pub mod proxy_clients;
pub mod queries;
pub mod rest;
pub mod subscriber;
pub mod writer;
