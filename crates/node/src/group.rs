//! Reports what keeps this member apart from the others, if that is not silence.

use std::sync::Arc;
use std::time::Duration;

use howdah_consensus::Apart;
use howdah_core::cluster::plans::succession::Succession;
use howdah_core::status::Detector;
use howdah_core::status::problem::Side;
use howdah_core::text::Diagnostic;
use howdah_core::{MemberName, Problem, WallTime};

use crate::clock;
use crate::handle::NodeHandle;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn report_problems(node: Arc<NodeHandle>) {
    loop {
        tokio::time::sleep_until(clock::next_tick(INTERVAL)).await;
        node.problems.set(Detector::Group, node.log.apart().map(|apart| of_group(&node, apart)));
        node.problems.set(Detector::Handshake, of_handshakes(&node));
    }
}

fn of_group(node: &NodeHandle, apart: Apart) -> Problem {
    let state = node.state();
    match apart {
        Apart::Stopped(rival) if rival.has_dismissed_us => {
            Problem::DismissedMachine(state.addresses().remove(&node.me).unwrap_or_default())
        }
        Apart::Stopped(rival) => Problem::TwoSides {
            stopped: side(node.me.clone(), &state.succession(), state.last_renewal),
            running: side(rival.member, &rival.group, None),
        },
        Apart::Running(rival) => Problem::TwoSides {
            stopped: side(rival.member, &rival.group, rival.last_renewal),
            running: side(node.me.clone(), &state.succession(), None),
        },
        Apart::Rejects { address, .. } => Problem::DismissedMachine(address),
        Apart::Awaits { members, file } => {
            Problem::AwaitsRemembered { members, file: file.display().to_string() }
        }
    }
}

fn side(member: MemberName, group: &Succession, last_renewal: Option<WallTime>) -> Side {
    let recovered_at = (group.first != group.group).then(|| clock::rfc3339(group.at));
    Side { member, recovered_at, last_renewal: last_renewal.map(clock::rfc3339) }
}

fn of_handshakes(node: &NodeHandle) -> Option<Problem> {
    let mut refusals = node.statuses.refused_handshakes();
    let state = node.state();
    refusals.retain(|name, _| state.any_member(name).is_some());
    let cause = Diagnostic(refusals.values().next()?.clone());
    let members = refusals.into_keys().collect();
    let is_derived = node.config.raft.password.is_some();
    Some(Problem::OtherCertificate { members, cause, is_derived })
}
