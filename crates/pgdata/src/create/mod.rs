//! The programs that create the data, or bring it into line with another server: initdb, pg_basebackup and pg_rewind.

pub mod clone;
pub mod initdb;
pub mod needs;
pub mod rewind;
pub mod rewind_room;
pub mod rewind_timeline;
