//! Formats of earlier releases.

pub mod format1;
