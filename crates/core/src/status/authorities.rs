//! Whether a member can change to other certificates without being cut off from the other members.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ClusterView;
use crate::ids::MemberName;

/// The CAs in a member's files, which it may not have loaded yet. Each is identified by a hash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Authorities {
    pub trusted: BTreeSet<u64>,
    /// The trusted ones to which its own certificate leads.
    pub issuers: BTreeSet<u64>,
}

impl Authorities {
    /// Whether each side accepts the other's certificate.
    fn fits(&self, other: &Self) -> bool {
        !self.issuers.is_disjoint(&other.trusted) && !other.issuers.is_disjoint(&self.trusted)
    }

    /// The members that do not fit, unless they are a minority. A member must not be able to prevent the removal of its
    /// own CA. One that reports no CAs is not counted.
    fn obstacles<'a>(
        &self,
        others: impl Iterator<Item = (&'a MemberName, &'a Self)>,
    ) -> Vec<MemberName> {
        let (fitting, rest): (Vec<_>, Vec<_>) = others.partition(|(_, other)| self.fits(other));
        let is_minority = rest.len() <= fitting.len();
        rest.into_iter().filter(|_| !is_minority).map(|(name, _)| name.clone()).collect()
    }
}

impl ClusterView<'_> {
    /// The reachable members whose files must change before this member can use files with these CAs.
    pub fn members_refusing(&self, new: &Authorities) -> Vec<MemberName> {
        let others = self
            .peers
            .keys()
            .filter_map(|name| Some((name, self.recent_status(name)?.authorities.as_ref()?)));
        new.obstacles(others)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_must_fit_those_of_most_members() {
        let files = |issuer, trusted: &[u64]| Authorities {
            trusted: trusted.iter().copied().collect(),
            issuers: [issuer].into(),
        };
        let (old, both, renewed, new) =
            (files(1, &[1]), files(1, &[1, 2]), files(2, &[1, 2]), files(2, &[2]));
        let name = MemberName::from("other");
        for (own, others, waits) in [
            (&both, &[&old, &old][..], false),
            (&renewed, &[&both, &both], false),
            (&new, &[&renewed, &renewed], false),
            (&renewed, &[&old, &old], true),
            (&new, &[&both, &both], true),
            (&new, &[&old], true),
            (&new, &[&new, &old], false),
            (&new, &[], false),
        ] {
            let obstacles = own.obstacles(others.iter().map(|settings| (&name, *settings)));
            assert_eq!(!obstacles.is_empty(), waits, "{own:?} {others:?}");
        }
    }
}
