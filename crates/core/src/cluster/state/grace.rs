//! The guards that can give the leader grace, as the leader record has them (docs/protocol.md, "Grace").

use std::collections::BTreeSet;

use crate::ids::NodeId;
use crate::safety_rules::safety_rules;

/// The leader has grace only while all of these answer (rule G1).
pub type GraceGuards = BTreeSet<NodeId>;

/// What a member must wait for, before it opens an election because the lease was not renewed (rule G2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// `ttl`. The leader has no grace.
    Plain,
    /// `ttl`, and the consent of its own guard.
    WithConsent,
    /// The longest grace, because the leader does not ask this member's guard.
    AfterLongestGrace,
}

impl super::LeaderRecord {
    /// A restarted guard is asked for its consent, too: the wait of its new agent outlasts all promises of the previous guard.
    pub fn expiry_for(&self, node: NodeId) -> Expiry {
        if self.state != super::LeaseState::Held {
            return Expiry::Plain;
        }
        match &self.grace {
            Some(guards) if guards.contains(&node) => Expiry::WithConsent,
            Some(_) if safety_rules().unnamed_wait => Expiry::AfterLongestGrace,
            _ => Expiry::Plain,
        }
    }
}
