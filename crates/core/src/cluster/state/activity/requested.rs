//! When certain operations were last requested. The audit log cannot answer this, because it drops old entries.

use serde::{Deserialize, Serialize};

use crate::cluster::{Audit, ClusterState, Operation};
use crate::ids::WallTime;

/// The name in the certificate of the Helm chart's Job.
pub const CHART_USER: &str = "helm";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requested {
    pub drill_at: Option<WallTime>,
    /// The target version of the last attempt to upgrade, and when it began; `None` if it has succeeded.
    pub upgrade: Option<(u32, WallTime)>,
    by_chart_at: Option<WallTime>,
}

impl Requested {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Notes the beginning of an operator's command. Only the last request of the chart's Job counts, so a request that
    /// changes neither the settings nor the members clears the recorded time.
    pub(crate) fn note(&mut self, audit: &Audit, is_of_chart: bool) {
        if matches!(audit.operation, Operation::Drill(_)) {
            self.drill_at = Some(audit.at);
        } else if is_of_chart {
            self.by_chart_at = time_of_change(audit);
        }
    }
}

fn time_of_change(audit: &Audit) -> Option<WallTime> {
    matches!(audit.operation, Operation::EditConfig | Operation::RemoveMember { .. })
        .then_some(audit.at)
}

impl ClusterState {
    /// The time of the last request of the chart's Job, if it was to change the settings or to remove a member.
    pub fn last_change_by_chart(&self) -> Option<WallTime> {
        self.requested.by_chart_at
    }
}
