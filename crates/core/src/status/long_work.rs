//! The work of clients that is lost if their sessions end.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ClientSession, ClusterView};
use crate::ids::MemberName;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LongWork {
    pub session: ClientSession,
    pub kind: WorkKind,
    pub age_s: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkKind {
    #[default]
    Transaction,
    IdleTransaction,
    IndexBuild,
    Load,
}

impl LongWork {
    /// An application repeats a younger transaction without notice.
    pub const MIN_AGE: Duration = Duration::from_secs(10);
    /// How long planned work waits if no operator watches it. A forgotten transaction never ends.
    pub const PATIENCE: Duration = Duration::from_secs(600);
}

impl ClusterView<'_> {
    /// The oldest work on each of these members.
    pub fn long_work<'n>(
        &self,
        members: impl IntoIterator<Item = &'n MemberName>,
    ) -> Vec<(MemberName, LongWork)> {
        let mut all = Vec::new();
        for name in members {
            let work =
                self.recent_status(name).into_iter().flat_map(|status| &status.facts.long_work);
            all.extend(work.map(|work| (name.clone(), work.clone())));
        }
        all
    }
}
