//! The texts about sites.

use std::fmt::{Display, Formatter, Result};

use super::duration;
use crate::cluster::operation::SiteRefusal;
use crate::status::ClusterView;

impl Display for SiteRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Unknown(known) if known.is_empty() => {
                f.write_str("the cluster has only one site; see docs/sites.md")
            }
            Self::Unknown(known) => {
                write!(f, "no server is at this site; name one of {}", known.join(", "))
            }
            Self::CandidateIsElsewhere(member) => write!(f, "{member} is not at this site"),
            Self::VotersAreMoving => {
                f.write_str("not all voters are at the active site yet; see `howdah member list`")
            }
            Self::TooFewStandbys(needed) => write!(
                f,
                "with synchronous_mode_strict, commits wait for {needed} of the standbys at the leader's site, and too few stream there"
            ),
            Self::MayLoseCommits => {
                f.write_str("the site may lack the last commits; --allow-data-loss accepts this")
            }
        }
    }
}

/// For each site without the leader: how far it is behind, and how it takes over.
pub(crate) fn lags(view: &ClusterView<'_>) -> Vec<String> {
    let active = view.state.active_site().unwrap_or_default();
    let describe = |site| {
        let command = match view.state.voting_site() {
            Some(_) => format!("`howdah recover` at {site}"),
            None => format!("`howdah failover --site {site} --allow-data-loss`"),
        };
        let (state, loss) = match view.site_lag(site) {
            None => ("gets no WAL".to_owned(), "an unknown number of commits".to_owned()),
            // The leader does not publish shorter delays.
            Some(lag) if lag.as_secs() < 2 => {
                ("is less than 2 s behind".to_owned(), "the commits of that time".to_owned())
            }
            Some(lag) => {
                (format!("is {} behind", duration(lag)), "the commits of that time".to_owned())
            }
        };
        format!(
            "Site {site} {state}. If site {active} is lost, {command} continues there, and can lose {loss}."
        )
    };
    view.passive_sites().map(describe).collect()
}
