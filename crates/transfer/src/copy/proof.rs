//! Decides which pages a copy need not send. docs/protocol.md gives the reasons.
//!
//! A page is kept if it is identical with the source's. But replay does not reproduce every byte, so most pages of a standby
//! differ from their primary's in hint bits or unused space. Such a page is kept if it is *settled* and has the source's LSN.
//! After `howdah reinit`, it must also have the source's rows.

use howdah_core::{ClusterId, HistoryEntry, Lsn, Position};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::page::{self, PAGE_BYTES};
use howdah_pgdata::failpoint::omits_proof;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::rows::Rows;

/// Lower numbers mark pages that were written without WAL. No WAL segment is smaller, and the first one is never used.
const FIRST_LSN: Lsn = Lsn(1 << 20);

/// The source when its backup has begun.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SourceFacts {
    /// That of the pages that it is going to send.
    pub origin: Origin,
    pub is_primary: bool,
    pub has_checksums: bool,
    /// The copy gets the WAL at least up to here.
    pub position: Position,
    pub allows_group: bool,
}

/// Where pages come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Another Raft group may have given the same number to another timeline.
    pub(super) group: ClusterId,
    pub(super) system_identifier: u64,
    /// The redo position of a completed checkpoint. A page with a lower LSN was written in its final state.
    pub(super) redo: Lsn,
    /// The hint bits of such a page can rest on the commits up to here.
    pub(super) hints_until: Position,
    /// The ancestors of that timeline.
    pub(super) history: Vec<HistoryEntry>,
}

impl Origin {
    /// The origin of stopped data whose WAL ends at `end`. `None` if it proves nothing.
    pub fn of_data(
        group: ClusterId,
        control: &ControlData,
        end: Position,
        history: Vec<HistoryEntry>,
    ) -> Option<Self> {
        // Until its recovery is consistent, rewound data has pages of the abandoned timeline.
        if !control.data_checksums || control.min_recovery_end.lsn > end.lsn {
            return None;
        }
        // A primary gives a settled page a new LSN when it sets a hint bit. A standby cannot do that.
        let logs_hints = control.state.is_of_primary() && control.timeline == end.timeline;
        Some(Self {
            group,
            system_identifier: control.system_identifier,
            redo: control.redo,
            hints_until: if logs_hints { within_record(control.scan_start()) } else { end },
            history,
        })
    }

    pub fn hints_until(&self) -> Position {
        self.hints_until
    }

    /// The LSN below which these pages are settled, if the source has all the history on which they rest.
    pub(super) fn settled_below(&self, source: &SourceFacts) -> Option<Lsn> {
        if omits_proof("origin") {
            return Some(self.redo);
        }
        let theirs = &source.origin;
        let later = theirs.history.strip_prefix(self.history.as_slice())?;
        let common = match later.first() {
            Some(fork) => {
                Position { timeline: fork.timeline, lsn: fork.end.min(source.position.lsn) }
            }
            None => source.position,
        };
        let is_common =
            self.hints_until.timeline == common.timeline && self.hints_until.lsn <= common.lsn;
        let is_same =
            (self.group, self.system_identifier) == (theirs.group, theirs.system_identifier);
        (is_same && is_common && source.has_checksums).then_some(self.redo)
    }
}

/// A position that only a history with the whole record at `start` reaches.
pub(super) fn within_record(start: Position) -> Position {
    Position { lsn: Lsn(start.lsn.0 + 1), ..start }
}

impl SourceFacts {
    /// The origin of a stage that receives pages from this source. A standby can write hint bits at any time.
    pub fn origin_of_new_stage(&self) -> Option<Origin> {
        (self.is_primary && self.has_checksums).then(|| self.origin.clone())
    }

    /// The same, if the stage already has pages of an earlier origin.
    pub fn origin_after(&self, earlier: Option<&Origin>) -> Option<Origin> {
        let redo = earlier?.settled_below(self)?.min(self.origin.redo);
        Some(Origin { redo, ..self.origin_of_new_stage()? })
    }
}

/// What the receiver knows of its pages in one file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trust {
    pub settled_below: Option<Lsn>,
    /// A page may be wrong in spite of its checksum.
    pub has_doubts: bool,
}

/// What the receiver says of a page that it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Offer {
    lsn: Lsn,
    is_all_visible: bool,
    evidence: Evidence,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Evidence {
    Settled,
    /// The page is settled, but in doubt. The digest is that of [`Rows::content`].
    Rows {
        digest: [u8; 8],
        hints: Vec<u8>,
    },
    /// The digest of the whole page.
    Bytes([u8; 8]),
}

fn digest(page: &[u8], seed: u64) -> [u8; 8] {
    XxHash3_64::oneshot_with_seed(seed, page).to_le_bytes()
}

impl Offer {
    /// `block` is the number of the page in its relation. An empty page is not offered, because it may be a hole in a stage.
    pub fn of(page: &[u8; PAGE_BYTES], block: u32, trust: Trust, seed: u64) -> Option<Self> {
        if page::is_empty(page) {
            return None;
        }
        let lsn = page::lsn(page);
        let is_old = trust.settled_below.is_some_and(|limit| (FIRST_LSN..limit).contains(&lsn));
        let is_settled =
            is_old && (page::has_right_checksum(page, block) || omits_proof("checksum"));
        let evidence = if is_settled && !trust.has_doubts {
            Evidence::Settled
        } else if is_settled && let Some(Rows { content, hints }) = Rows::of(page) {
            Evidence::Rows { digest: digest(&content, seed), hints }
        } else {
            Evidence::Bytes(digest(page, seed))
        };
        Some(Self { lsn, is_all_visible: page::is_all_visible(page), evidence })
    }

    /// Whether the offered page can take the place of this page of the source.
    pub fn replaces(&self, page: &[u8; PAGE_BYTES], seed: u64) -> bool {
        let has_same_lsn = self.lsn == page::lsn(page) || omits_proof("lsn");
        if !has_same_lsn || self.is_all_visible != page::is_all_visible(page) {
            return false;
        }
        match &self.evidence {
            Evidence::Settled => true,
            Evidence::Rows { digest: offered, hints } => Rows::of(page)
                .is_some_and(|rows| *offered == digest(&rows.content, seed) && rows.confirm(hints)),
            Evidence::Bytes(offered) => *offered == digest(page, seed),
        }
    }
}

#[cfg(test)]
mod tests;
