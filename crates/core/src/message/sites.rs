//! The texts about sites.

use std::fmt::{Display, Formatter, Result};

use super::duration;
use crate::cluster::operation::SiteRefusal;
use crate::forecast::SiteProspect;
use crate::status::ClusterView;
use crate::text::shell_option;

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

impl Display for SiteProspect {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let active = &self.active;
        match self.is_independent {
            true => write!(
                f,
                "Site {active} continues if it is cut off, or if all other sites are lost. "
            )?,
            false => write!(
                f,
                "Site {active} continues if one other site is lost, but stops if it is cut off from all of them. "
            )?,
        }
        write!(f, "If site {active} is lost, ")?;
        let Some(site) = self.passive.first() else { return f.write_str("no server remains.") };
        match (self.is_independent, self.follows_source) {
            (true, false) => write!(f, "you must run `howdah recover` at {site}."),
            (true, true) => write!(f, "you must run `howdah adopt` at {site}."),
            (false, _) => {
                write!(
                    f,
                    "you must run `howdah failover {} --allow-data-loss`.",
                    shell_option("--site", site)
                )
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
            None => format!("`howdah failover {} --allow-data-loss`", shell_option("--site", site)),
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
