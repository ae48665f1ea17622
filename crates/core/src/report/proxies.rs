//! Combines what the members know about the separate proxies, and finds their problems.

use super::ClusterReport;
use crate::ids::{MemberName, WallTime};
use crate::status::{KnownProxies, MemberState, Problem, ProxyFacts, ProxyFault, ProxyState};
use crate::text::Diagnostic;

/// One fault often concerns all proxies.
const MAX_PROBLEMS: usize = 5;

impl ClusterReport {
    pub fn proxies(&self) -> KnownProxies {
        let reachable =
            self.members.iter().filter(|member| member.state != MemberState::Unreachable);
        let lists = reachable.map(|member| &member.facts.proxies);
        let known = KnownProxies::of(lists.clone().flat_map(|list| list.first.clone()).collect());
        KnownProxies { count: lists.map(|list| list.count).fold(known.count, usize::max), ..known }
    }

    /// The members that this proxy does not reach, although they are up, with the cause.
    pub fn unreached_by<'a>(
        &self,
        proxy: &'a ProxyFacts,
    ) -> impl Iterator<Item = (&'a MemberName, &'a Diagnostic)> {
        let is_up = |name: &MemberName| {
            self.member(name.as_str()).is_some_and(|member| member.state.is_up())
        };
        let is_current = proxy.state == ProxyState::Running;
        proxy.report.unreached.iter().filter(move |(name, _)| is_current && is_up(name))
    }

    /// A member that never leads, or one at another site, may be out of reach on purpose.
    fn fault_of(&self, proxy: &ProxyFacts) -> Option<ProxyFault> {
        let unreached = |is_needed: &dyn Fn(&MemberName) -> bool| {
            let found = self.unreached_by(proxy).find(|(name, _)| is_needed(name));
            found.map(|(name, cause)| (name.clone(), cause.clone()))
        };
        let is_candidate =
            |name: &MemberName| self.candidates.iter().flatten().any(|other| other == name);
        match proxy.state {
            ProxyState::Revoked => Some(ProxyFault::Revoked),
            ProxyState::Expired => Some(ProxyFault::Expired),
            ProxyState::Silent => Some(ProxyFault::Silent),
            ProxyState::Stopped => Some(ProxyFault::Stopped),
            ProxyState::Running => unreached(&|name| self.is_leader(name.as_str()))
                .map(|(leader, cause)| ProxyFault::MissesLeader(leader, cause))
                .or_else(|| {
                    unreached(&is_candidate)
                        .map(|(name, cause)| ProxyFault::MissesStandby(name, cause))
                })
                .or_else(|| proxy.report.renewal_failure.clone().map(ProxyFault::NotRenewed)),
        }
    }

    pub(super) fn proxy_problems(&self) -> Vec<Problem> {
        let problem = |proxy: &ProxyFacts| {
            Some(Problem::Proxy { proxy: proxy.to_string(), fault: self.fault_of(proxy)? })
        };
        self.proxies().first.iter().filter_map(problem).take(MAX_PROBLEMS).collect()
    }

    /// The first proxy whose applications would stay without a primary after a failover, and the member that it misses.
    pub(super) fn proxy_that_cannot_follow(&self) -> Option<(ProxyFacts, MemberName)> {
        self.proxies().first.into_iter().find_map(|proxy| match self.fault_of(&proxy)? {
            ProxyFault::MissesStandby(name, _) => Some((proxy, name)),
            _ => None,
        })
    }

    /// The state of a proxy, its version and its certificate in one line.
    pub fn describe_proxy(&self, proxy: &ProxyFacts, date: impl Fn(WallTime) -> String) -> String {
        let unreached = Vec::from_iter(self.unreached_by(proxy).map(|(name, _)| name));
        let state = match proxy.state {
            ProxyState::Running if !unreached.is_empty() => {
                format!("does not reach {}", crate::text::list(unreached))
            }
            ProxyState::Running if !proxy.report.version.is_empty() => {
                "reaches each running server".to_owned()
            }
            state => state.name().to_owned(),
        };
        let version = Some(&proxy.report.version).filter(|version| !version.is_empty());
        let version = version.map(|version| format!("; version {version}"));
        let certificate =
            proxy.report.certificate_ends.map(|end| format!("; certificate valid {}", date(end)));
        state + &version.unwrap_or_default() + &certificate.unwrap_or_default()
    }
}

impl std::fmt::Display for ProxyFacts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at {}", self.name, self.host)
    }
}
