//! Checks "If n1 fails now, ..." by letting n1 fail in a copy of the world.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::forecast::Takeover;

use crate::sim::trial::FOR_GOOD;
use crate::sim::{Fault, Sim};

/// Longer than any `ttl` and `failover_delay` of a settled cluster, with an election.
const LIMIT: Duration = Duration::from_secs(40);

impl Sim {
    /// Returns the members that the summary names. One of them must take over, and no member may if it names none.
    pub fn check_takeover(&self) -> Result<Vec<MemberName>, String> {
        let record = self.state.held().ok_or("there is no leader")?;
        // Statuses travel at random moments, and a cluster is settled only if those of the leader are recent.
        let mut copy = self.clone();
        copy.run_until(|sim| {
            let mut peers =
                sim.machines[&record.holder].agent.iter().flat_map(|it| it.peers.values());
            peers.any(|report| report.received_at == sim.now)
                || sim.now > self.now + sim.timings.ttl
        })?;
        let report =
            copy.with_view(&record.holder, |view| view.report()).ok_or("no agent leads")?;
        let named = report.candidates.clone().unwrap_or_default();
        // The forecast is about this one failure. A stray group that came in reach would make the operator recover the cluster.
        copy.careless = None;
        copy.inject(&record.holder, Fault::MachineCrash, FOR_GOOD);
        let successor = |sim: &Self| {
            Some(sim.state.followable().filter(|it| it.epoch > record.epoch)?.holder.clone())
        };
        copy.run_until(|sim| successor(sim).is_some() || sim.now > self.now + LIMIT)?;
        let mut forecasts = vec![named.clone()];
        // The commands that change the members assume that all are healthy, and that the voters are chosen by the rules.
        if self.group.is_some() && report.members.iter().all(|it| it.leads() || it.gets_wal()) {
            forecasts.push(match report.prospect(None, &[]).takeover {
                Takeover::By { standbys, .. } => standbys,
                Takeover::NoStandby | Takeover::NoMajority { .. } => Vec::new(),
            });
        }
        let winner = successor(&copy);
        if forecasts
            .iter()
            .all(|it| winner.as_ref().map_or(it.is_empty(), |name| it.contains(name)))
        {
            return Ok(named);
        }
        Err(copy.error_report(&format!(
            "{winner:?} has taken over, but the forecasts were {forecasts:?}"
        )))
    }
}
