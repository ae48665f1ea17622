//! PostgreSQL's configuration: parameters, access rules, passwords and arguments.

pub mod adopted_conf;
pub mod adopted_hba;
pub mod adopted_values;
pub mod args;
pub mod file;
pub mod hba;
pub mod hba_includes;
pub mod judge;
pub mod limits;
pub mod memory;
pub mod of_source;
pub mod own_files;
pub mod passfile;
pub mod prepare;
pub mod running;
pub mod settings;
pub mod syntax;
pub mod trial;
