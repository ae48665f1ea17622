//! The keys and their types, the tree of a file, and the reader that converts one with the other.

pub mod addresses;
pub mod conf_syntax;
pub mod error;
pub mod keys;
pub mod parameters;
pub mod password;
pub mod paths;
pub mod reader;
pub mod secret;
pub mod time;
pub mod units;
pub mod value;
pub mod values;
