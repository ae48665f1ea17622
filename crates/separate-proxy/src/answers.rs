//! Combines the answers of the members to a topology. This module performs no I/O.
//!
//! Only the holder's own answer proves a lease. It contains the deadline of the guard, so this proxy stops using a
//! primary no later than the primary's own proxy does. The answers of the other members can only shorten the lease.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::{BootInstant, MemberName};
use howdah_operations::queries::routes::{decode_leader, decode_server};
use howdah_proxy::route::{Leader, Topology};
use howdah_rpc::control::RoutesResponse;

/// Members answer every second.
const RECENT: Duration = Duration::from_secs(4);
const MAX_CAUSES: usize = 4;
/// The proxy remains ready for this time without a member that has a majority.
const UNREADY_AFTER: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Answers {
    /// By the address of the member, with the time at which the request was sent.
    last: BTreeMap<String, (RoutesResponse, BootInstant)>,
    /// The last lease that a holder has reported, with its renewals. A new agent reports none for a moment.
    lease: Option<(Leader, u64)>,
    has_seen_primary: bool,
    /// Why each address has not answered since its last answer, with the newest cause last.
    failures: BTreeMap<String, Vec<String>>,
}

impl Answers {
    pub fn record(&mut self, address: String, response: RoutesResponse, sent: BootInstant) {
        self.failures.remove(&address);
        // Also those of higher epochs, because epochs begin again in a new Raft group.
        if response.quorum {
            self.last
                .retain(|_, (old, at)| old.epoch == response.epoch || sent.since(*at) <= RECENT);
        }
        let RoutesResponse { epoch, renewals, ttl_ms, .. } = response;
        let reported = decode_leader(&response, sent);
        self.last.insert(address, (response, sent));
        if self.last.values().any(|(routes, _)| routes.epoch > epoch) {
            return;
        }
        self.has_seen_primary |= reported.as_ref().is_some_and(|leader| leader.open);
        let kept = self.lease.take().filter(|(leader, _)| leader.epoch.0 == epoch);
        self.lease = reported.map(|leader| (leader, renewals)).or(kept);
        // Maintenance mode has ended.
        if let Some((leader, _)) =
            self.lease.as_mut().filter(|(_, known)| ttl_ms > 0 && renewals > *known)
        {
            leader.until.get_or_insert(sent + Duration::from_millis(ttl_ms));
        }
    }

    /// Returns whether the cause is new. Several errors can alternate.
    pub fn record_failure(&mut self, address: &str, cause: &str) -> bool {
        let causes = self.failures.entry(address.to_owned()).or_default();
        let is_new = causes.len() < MAX_CAUSES && !causes.iter().any(|known| known == cause);
        causes.extend(is_new.then(|| cause.to_owned()));
        is_new
    }

    /// ` (ADDRESS: CAUSE)` for one of the members, preferably one that has answered before.
    fn cause(&self) -> String {
        let failures =
            self.failures.iter().filter_map(|(address, causes)| Some((address, causes.last()?)));
        let failure =
            failures.max_by_key(|(address, _)| self.last.get(*address).map(|(_, at)| *at));
        failure.map(|(address, cause)| format!(" ({address}: {cause})")).unwrap_or_default()
    }

    fn recent(&self, now: BootInstant) -> impl Iterator<Item = &RoutesResponse> {
        self.last.values().filter(move |(_, at)| now.since(*at) <= RECENT).map(|(routes, _)| routes)
    }

    /// The present members, if one that has a majority has just named them.
    pub fn confirmed_addresses(&self, now: BootInstant) -> Option<&[String]> {
        let best =
            self.recent(now).filter(|routes| routes.quorum).max_by_key(|routes| routes.epoch)?;
        Some(&*best.control_addresses).filter(|addresses| !addresses.is_empty())
    }

    /// The members that serve clients, with the addresses of their PostgreSQL.
    pub fn serving(&self, now: BootInstant) -> Vec<(MemberName, String)> {
        let best = self.recent(now).max_by_key(|routes| (routes.quorum, routes.epoch));
        let servers =
            best.into_iter().flat_map(|best| &best.servers).filter(|server| server.serves);
        servers.map(|server| (server.member.as_str().into(), server.address.clone())).collect()
    }

    /// Those of them whose agent does not answer, so that the proxy would get no lease from it. A member of 0.6.0 gives no name.
    pub fn silent_agents(&self, now: BootInstant) -> BTreeMap<MemberName, String> {
        let is_heard = |name: &MemberName| {
            self.recent(now).any(|routes| routes.member.is_empty() || routes.member == name.0)
        };
        let silent = self.serving(now).into_iter().filter(|(name, _)| !is_heard(name));
        silent.map(|(name, _)| (name, "no answer on its gRPC port".to_owned())).collect()
    }

    fn leader(&self, now: BootInstant) -> Option<Leader> {
        let (leader, renewals) = self.lease.as_ref()?;
        let ends_it = |routes: &RoutesResponse| {
            routes.lease_ended && (routes.epoch, routes.renewals) >= (leader.epoch.0, *renewals)
        };
        let has_ended = leader.until.is_some_and(|until| until <= now)
            || self.last.values().any(|(routes, _)| ends_it(routes));
        (!has_ended).then(|| leader.clone())
    }

    /// The leader's answer is preferred, so that the routes do not alternate.
    fn rank((it, at): &(RoutesResponse, BootInstant), now: BootInstant) -> impl Ord + use<> {
        (it.epoch, now.since(*at) <= RECENT, it.lease.is_some(), it.quorum, *at)
    }

    /// The best answer about the servers.
    fn best(&self, now: BootInstant) -> Option<&RoutesResponse> {
        self.last
            .values()
            .max_by_key(|answer| Self::rank(answer, now))
            .map(|(response, _)| response)
    }

    /// The addresses of the members that have answered. Those with a majority come first, and then the best.
    pub fn by_quality(&self, now: BootInstant) -> Vec<String> {
        let mut all: Vec<_> = self.last.iter().collect();
        all.sort_by_key(|(_, answer)| {
            (answer.0.quorum && now.since(answer.1) <= RECENT, Self::rank(answer, now))
        });
        all.into_iter().rev().map(|(address, _)| address.clone()).collect()
    }

    pub fn control_addresses(&self, now: BootInstant) -> &[String] {
        self.best(now).map_or(&[], |best| &best.control_addresses)
    }

    pub fn why_not_ready(&self, now: BootInstant) -> Option<&'static str> {
        if !self.last.values().any(|(routes, at)| routes.quorum && now.since(*at) <= UNREADY_AFTER)
        {
            return Some("it reaches no member that has contact with a majority");
        }
        (!self.has_seen_primary).then_some("it has not reached a primary yet")
    }

    pub fn topology(&self, now: BootInstant) -> Topology {
        let best = self.best(now);
        let why_none = match best.map(|best| best.not_writable_because.as_str()) {
            _ if self.recent(now).next().is_none() => {
                format!("the proxy cannot reach any member{}", self.cause())
            }
            Some("") | None => format!("the proxy cannot reach the leader{}", self.cause()),
            Some(why) => why.to_owned(),
        };
        Topology {
            leader: self.leader(now),
            why_none,
            members: best.iter().flat_map(|best| &best.servers).map(decode_server).collect(),
            ..Topology::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use howdah_rpc::control::HeldLease;

    use super::*;

    fn at(second: u64) -> BootInstant {
        BootInstant(second * 1_000_000_000)
    }

    /// A lease of 0 ms has no limit.
    fn record(answers: &mut Answers, second: u64, member: &str, epoch: u64, lease_ms: Option<u64>) {
        let lease = lease_ms.map(|valid_ms| HeldLease {
            member: member.into(),
            valid_ms,
            unlimited: valid_ms == 0,
            ..HeldLease::default()
        });
        answers.record(
            member.into(),
            RoutesResponse { epoch, lease, quorum: true, ..RoutesResponse::default() },
            at(second),
        );
    }

    fn leader(answers: &Answers, second: u64) -> String {
        answers.topology(at(second)).leader.map(|leader| leader.name.0).unwrap_or_default()
    }

    #[test]
    fn only_the_holder_extends_a_lease_which_counts_from_the_request() {
        let answers = &mut Answers::default();
        record(answers, 9, "n2", 3, None);
        assert!(answers.why_not_ready(at(9)).is_some());
        record(answers, 10, "n1", 3, Some(4000));
        record(answers, 13, "n2", 3, None);
        assert_eq!([leader(answers, 13), leader(answers, 14)], ["n1", ""]);
        assert_eq!(
            [28, 29].map(|second| answers.why_not_ready(at(second)).is_none()),
            [true, false]
        );
    }

    #[test]
    fn a_higher_epoch_ends_even_a_lease_without_a_limit() {
        let answers = &mut Answers::default();
        record(answers, 10, "n1", 3, Some(0));
        record(answers, 99, "n2", 3, None);
        assert_eq!(leader(answers, 99), "n1");
        record(answers, 100, "n2", 4, None);
        record(answers, 101, "n1", 3, Some(0));
        assert_eq!(leader(answers, 101), "");
    }

    #[test]
    fn a_lease_outlasts_its_agent_but_not_its_revocation_or_the_end_of_a_pause() {
        let answers = &mut Answers::default();
        record(answers, 10, "n1", 3, Some(0));
        record(answers, 11, "n1", 3, None);
        let resumed =
            RoutesResponse { epoch: 3, renewals: 1, ttl_ms: 5000, ..RoutesResponse::default() };
        for second in [20, 23] {
            answers.record("n2".into(), resumed.clone(), at(second));
        }
        assert_eq!([leader(answers, 24), leader(answers, 25)], ["n1", ""]);
        answers.record("n2".into(), RoutesResponse { lease_ended: true, ..resumed }, at(24));
        assert_eq!(leader(answers, 24), "");
    }

    #[test]
    fn clients_get_the_cause_and_the_log_gets_it_once() {
        let answers = &mut Answers::default();
        record(answers, 10, "n1", 3, Some(4000));
        let news = ["no answer", "revoked", "no answer", "revoked"]
            .map(|cause| answers.record_failure("n1", cause));
        assert_eq!(news, [true, true, false, false]);
        assert_eq!(
            answers.topology(at(20)).why_none,
            "the proxy cannot reach any member (n1: revoked)"
        );
    }

    #[test]
    fn a_new_raft_group_replaces_the_answers_of_lost_members() {
        let answers = &mut Answers::default();
        record(answers, 10, "n1", 30, Some(4000));
        record(answers, 100, "n2", 1, Some(4000));
        assert_eq!(leader(answers, 101), "n2");
    }
}
