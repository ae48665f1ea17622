//! WAL on disk: where it ends, its timelines, and what is kept of it when data is replaced.

pub mod archived;
pub mod history;
pub mod kept_wal;
pub mod saved_wal;
pub mod wal_sample;
pub mod walscan;
