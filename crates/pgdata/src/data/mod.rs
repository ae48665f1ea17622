//! The data directory and the files beside it: what they contain, and how data is created, copied, rewound and replaced.

pub mod adopt;
pub mod clone;
pub mod control;
pub mod datadir;
pub mod identity;
pub mod initdb;
pub mod kept_log;
pub mod layout;
pub mod lock;
pub mod modes;
pub mod mounts;
pub mod needs;
pub mod rewind;
mod rewind_timeline;
mod side_files;
pub mod signals;
pub mod stopped;
pub mod swap;

pub use side_files::SideFile;
