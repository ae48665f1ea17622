//! Carries out the commands of operators, and answers their queries. REST and gRPC share this code.

pub mod commands;
pub mod copies;
pub mod local;
pub mod logs;
pub mod peer_service;
pub mod queries;
pub mod rule_watch;
pub mod runner;
pub mod scheduler;
pub mod tokens;
pub mod unlogged;
pub mod warming;
