//! What the failure of the leader will mean after a change of the members, once all of them are healthy.

use crate::ids::MemberName;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prospect {
    /// `None` if it is not known who will lead.
    pub leader: Option<MemberName>,
    pub takeover: Takeover,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// No other server may lead.
    NoStandby,
    /// A standby alone is no majority.
    TwoMembers,
    By {
        standbys: Vec<MemberName>,
        is_synchronous: bool,
    },
}
