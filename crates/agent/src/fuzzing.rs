//! Functions for `fuzz/properties` that nothing else outside this crate calls. This is not a stable
//! interface.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::operation::Check;
use howdah_core::view::PeerView;
use howdah_proxy::route::Topology;
use howdah_rpc::control::{FailoverRequest, SwitchoverRequest};
use howdah_rpc::peer::Status;

use crate::peer_status::peer_view;
pub use crate::proxy_control::topology::{RecordTimes, create as topology};
use crate::services::operations;
use crate::status::ClusterView;
use crate::{agent_check, rest};

/// Status code, content type and body of the response to a GET request.
pub fn rest_response(
    view: &ClusterView<'_>,
    path: &str,
    query: &BTreeMap<String, String>,
) -> (u16, &'static str, String) {
    let answer = rest::respond_to_get(view, path, query);
    (answer.code, answer.content_type, answer.body)
}

/// The response of HAProxy's agent check.
pub fn agent_check(topology: &Topology, me: &MemberName, replica: bool) -> String {
    agent_check::response(topology, me, if replica { b"replica weight" } else { b"primary weight" })
}

/// The conditions of a switchover, and the candidate.
pub fn switchover(
    view: &ClusterView<'_>,
    request: &SwitchoverRequest,
) -> (Vec<Check>, Option<MemberName>) {
    operations::switchover_checks(view, request)
}

/// The conditions of a failover.
pub fn failover(view: &ClusterView<'_>, request: &FailoverRequest) -> Vec<Check> {
    operations::failover_checks(view, request)
}

/// A member's status of the given age, as `decide` gets it.
pub fn peer(status: &Status, age: Duration) -> PeerView {
    peer_view(status, age)
}
