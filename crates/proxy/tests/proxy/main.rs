//! The proxy with real sockets and mock servers.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod clients;
mod mock;
mod routing;
mod waiting;
