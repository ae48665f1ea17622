//! Converts between the messages of `peer` and `control` and the types of `howdah_core`.
//!
//! On the wire, 0 and the empty string mean that a value is missing or unknown. In `howdah_core`, that is `None`.

mod facts;
mod history;
pub mod operation;
mod report;
mod status;

use std::collections::{BTreeMap, HashMap};

use howdah_core::MemberName;
use howdah_core::status::PendingChange;

pub use history::change;
pub(crate) use operation::decode_refusal;
pub(crate) use status::{Part, encode_status};

/// The member that a field names; `None` if the field is empty.
pub fn named(name: &str) -> Option<MemberName> {
    present(name).map(MemberName::from)
}

fn present<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn text_or_empty(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

fn encode_pending(pending: &BTreeMap<String, PendingChange>) -> HashMap<String, String> {
    pending.iter().map(|(name, change)| (name.clone(), change.to_string())).collect()
}

fn decode_pending(pending: HashMap<String, String>) -> BTreeMap<String, PendingChange> {
    pending.into_iter().map(|(name, change)| (name, PendingChange::parse(&change))).collect()
}
