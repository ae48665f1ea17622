//! The data directory and the files beside it: what they contain, and how data is replaced.

pub mod adopt;
pub mod control;
pub mod datadir;
pub mod empty_pages;
mod gist;
pub mod identity;
pub mod kept_log;
pub mod kept_pages;
pub mod layout;
pub mod lock;
pub mod modes;
pub mod mounts;
pub mod page;
mod side_files;
pub mod signals;
pub mod stopped;
pub mod swap;

pub use side_files::SideFile;
pub mod unlogged;
