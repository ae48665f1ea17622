//! The separate proxies, as the members know them from their requests. None of this is in the replicated log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{MemberName, WallTime};
use crate::text::Diagnostic;

/// What a proxy says about itself. One of 0.6.0 says nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxySelfReport {
    pub version: String,
    /// Its first port, which tells the proxies of one machine apart.
    pub port: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_ends: Option<WallTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renewal_failure: Option<Diagnostic>,
    /// The members that serve clients, but whose agent or PostgreSQL it cannot reach.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unreached: BTreeMap<MemberName, Diagnostic>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopping: bool,
}

/// If the members disagree, the first one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ProxyState {
    #[default]
    Running,
    /// It calls, but an administrator has revoked its certificate.
    Revoked,
    Stopped,
    /// It is silent, and its certificate has ended.
    Expired,
    Silent,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyFacts {
    /// That in its certificate.
    pub name: String,
    /// The IP address from which it calls.
    pub host: String,
    pub state: ProxyState,
    pub report: ProxySelfReport,
}

/// The proxies that one member knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KnownProxies {
    pub count: usize,
    /// Those with a fault come first. All members get this, so its length is limited.
    pub first: Vec<ProxyFacts>,
}

impl ProxyState {
    /// A proxy calls each member at least once a second.
    const SILENT_AFTER: Duration = Duration::from_secs(10);
    /// A member cannot tell a proxy that is broken from one that has gone for good.
    pub const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

    /// `silence` is the age of the last call, which was rejected if `is_revoked`.
    pub fn of(
        report: &ProxySelfReport,
        is_revoked: bool,
        silence: Duration,
        now: WallTime,
    ) -> Self {
        match (is_revoked, silence < Self::SILENT_AFTER) {
            (true, true) => Self::Revoked,
            (true, false) => Self::Stopped,
            _ if report.is_stopping => Self::Stopped,
            (false, true) => Self::Running,
            _ if report.certificate_ends.is_some_and(|end| end <= now) => Self::Expired,
            (false, false) => Self::Silent,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Revoked => "revoked",
            Self::Stopped => "stopped",
            Self::Expired => "expired",
            Self::Silent => "silent",
        }
    }
}

impl ProxyFacts {
    /// It stays the same when the proxy restarts.
    pub fn key(&self) -> (&str, &str, u16) {
        (&self.name, &self.host, self.report.port)
    }

    pub fn is_fine(&self) -> bool {
        let ProxySelfReport { unreached, renewal_failure, .. } = &self.report;
        self.state == ProxyState::Running && unreached.is_empty() && renewal_failure.is_none()
    }
}

impl KnownProxies {
    const LISTED: usize = 50;

    /// Of several with one key, the best state counts.
    pub fn of(mut all: Vec<ProxyFacts>) -> Self {
        all.sort_by(|one, other| (one.key(), one.state).cmp(&(other.key(), other.state)));
        all.dedup_by(|later, first| later.key() == first.key());
        // After a revocation, the proxy is installed again under another name. A revoked one may never have told its port.
        let running = all.iter().filter(|proxy| proxy.state == ProxyState::Running);
        let taken: BTreeSet<_> = running
            .flat_map(|proxy| [proxy.report.port, 0].map(|port| (proxy.host.clone(), port)))
            .collect();
        all.retain(|proxy| {
            proxy.state != ProxyState::Stopped
                || !taken.contains(&(proxy.host.clone(), proxy.report.port))
        });
        // The usual end of a proxy must not hide a fault.
        all.sort_by_key(|proxy| (proxy.state == ProxyState::Stopped, proxy.is_fine()));
        let count = all.len();
        all.truncate(Self::LISTED);
        Self { count, first: all }
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_proxy_is_forgotten_when_another_has_its_place() {
        let proxy = |name: &str, host: &str, port, state| ProxyFacts {
            name: name.into(),
            host: host.into(),
            state,
            report: ProxySelfReport { port, ..ProxySelfReport::default() },
        };
        let known = KnownProxies::of(vec![
            proxy("new", "a", 5000, ProxyState::Running),
            proxy("old", "a", 5000, ProxyState::Stopped),
            proxy("revoked", "a", 0, ProxyState::Stopped),
            proxy("other port", "a", 6000, ProxyState::Stopped),
            proxy("other host", "b", 5000, ProxyState::Stopped),
            proxy("silent", "a", 5000, ProxyState::Silent),
        ]);
        let names = Vec::from_iter(known.first.iter().map(|proxy| proxy.name.as_str()));
        assert_eq!(names, ["silent", "new", "other host", "other port"]);
    }
}
