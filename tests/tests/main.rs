//! The end-to-end tests. They are one program, because linking takes most of the build time.

mod administrator;
mod authorization;
mod backups;
mod bootstrap;
mod certificates;
mod durable;
mod faults;
mod floods;
mod health_checks;
mod init;
mod kills;
mod operator;
mod ordinary;
mod partition;
mod power;
mod problems;
mod proxy;
mod rejoin;
mod rest;
mod secrets;
mod specs;
mod sync;
mod tls;
mod tour;
mod unit_file;
mod vip;
