//! The programs that run beside a cluster.

pub mod haproxy;
pub mod manager;
pub mod pgbouncer;
pub mod plain_server;
pub mod separate_proxy;
pub mod systemd_machine;
