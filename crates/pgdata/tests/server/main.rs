//! Tests with real PostgreSQL servers: start, probe, promotion, copy, rewind, and a comparison of
//! the disk end with pg_waldump.

// versions: deploy

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod lifecycle;
mod support;
mod wal;
