//! Functions for `fuzz/properties` that nothing else outside this crate calls. This is not a stable
//! interface.

use howdah_core::MemberName;
use howdah_proxy::route::Topology;

use crate::agent_check;

/// The response of HAProxy's agent check.
pub fn agent_check(topology: &Topology, me: &MemberName, replica: bool) -> String {
    agent_check::response(topology, me, if replica { b"replica weight" } else { b"primary weight" })
}
