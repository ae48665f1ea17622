//! The end-to-end tests. They are one program, because linking takes most of the build time.

// tier: gate
// needs: system

mod administrator;
mod authorization;
mod backups;
mod bootstrap;
mod catch_up;
mod certificates;
mod checkers;
mod compat;
mod defaults;
mod deploy;
mod durable;
mod early_elections;
mod exhausted_resources;
mod fetch_wal;
mod floods;
mod gray;
mod health_checks;
mod heavy;
mod init;
mod interrupted_agents;
mod members;
mod migrate;
mod monitoring;
mod operator;
mod ordinary;
mod partition;
mod paused_pools;
mod pools;
mod power;
mod programs;
mod promises;
mod proxy;
mod random_kills;
mod rejoin;
mod rest;
mod secrets;
mod separate_proxies;
mod single_failures;
mod sites;
mod specs;
mod standby_cluster;
mod sync;
mod tls;
mod tour;
mod unit_file;
mod upgrade;
mod vip;
