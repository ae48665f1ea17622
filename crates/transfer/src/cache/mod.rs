//! Lets a standby read the pages that the leader has in memory, so that it is fast from the moment of its promotion.

mod leader;
mod resident;
mod standby;

use std::ffi::OsString;

use howdah_pgdata::data::kept_pages::PageSet;
use serde::{Deserialize, Serialize};

pub use leader::survey;
pub use standby::{Limits, Pace, Warming};

/// The head of a message. Its body has one bit for each page of the file.
#[derive(Debug, Serialize, Deserialize)]
struct CachedFile {
    /// Relative to the data directory.
    name: OsString,
}

/// One bit for each page of a file.
type Pages = Vec<PageSet>;

fn count(pages: &[PageSet]) -> u64 {
    pages.iter().map(|set| u64::from(set.count_ones())).sum()
}
