//! Finds a line of `pg_hba` that gives the clients of a proxy more access than they have directly.

use std::net::{IpAddr, Ipv4Addr};

use howdah_core::Problem;
use howdah_core::options::client_rules::ClientRules;
use howdah_core::text::Diagnostic;

use super::network;
use crate::client_rules;
use crate::schema::error::{Finding, Warning};
use crate::sections::Config;

impl Config {
    /// The warning of `howdah config check`. With `resolves`, names are looked up.
    pub fn check_proxy_access(&self, resolves: bool) -> Option<Warning> {
        let own = &self.postgresql.pg_hba;
        let of_cluster = &self.bootstrap.settings.pg_hba;
        let lines = if own.is_empty() { of_cluster } else { own }.iter().map(String::as_str);
        let rules = client_rules(lines, self.members_roles(), resolves);
        let (what, remedy) = self.proxy_access_problem(&rules, resolves)?.texts();
        Some(Finding { fails_check: false, ..self.finding("proxy", what, remedy) })
    }

    /// See `ClientRules::members_roles`.
    pub fn members_roles(&self) -> Vec<String> {
        let roles = &self.postgresql.authentication;
        vec![roles.replication.username.clone(), roles.rewind.username.clone()]
    }

    pub fn proxy_access_problem(&self, rules: &ClientRules, resolves: bool) -> Option<Problem> {
        let allowlist = &self.proxy.allowlist;
        // With all addresses in the list, the operator has other means.
        if allowlist.iter().any(|network| network.bits == 0) {
            return None;
        }
        // The addresses of a name are not known for sure. The operator is trusted to have put them in the list.
        if rules.rules.iter().any(|rule| !rule.is_certain) && !(allowlist.is_empty() && resolves) {
            return None;
        }
        // Programs on the member's machine can connect from its address anyway.
        if self.is_witness || self.proxy.listen.values().all(|at| at.ip().is_loopback()) {
            return None;
        }
        let at = &self.postgresql.connect_address;
        let resolved = || Some(network::resolve(&at.to_string()).ok()?.first()?.ip());
        let mut source: IpAddr = at.host.parse().ok().or_else(|| resolves.then(resolved)?)?;
        if source.is_ipv4() && source.is_loopback() {
            source = Ipv4Addr::LOCALHOST.into();
        }
        if allowlist.is_empty() {
            let line = &rules.gain_of_admitted(source)?.by_proxy.beginning;
            return Some(Problem::ProxyRejectsClients(Diagnostic(line.clone())));
        }
        let line = &rules.any_gain(source, allowlist)?.by_proxy.beginning;
        Some(Problem::ProxyWidensAccess(Diagnostic(line.clone())))
    }
}
