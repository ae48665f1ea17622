#![doc = include_str!("../README.md")]

// The library is not a part of this crate, but has the same lints.
#[cfg(clippy)]
#[allow(unused_attributes, unsafe_code)]
pub mod library;

/// The shared library.
pub const IMAGE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/howdah.so"));

/// With this variable, a `postgres` that has loaded the library prints [`WORKS`] if it has all that the library needs.
pub const TRIAL_VARIABLE: &str = "HOWDAH_TRY_LIBRARY";
pub const WORKS: &str = "the library works";
