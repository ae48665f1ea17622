//! Plans a restore in each store, and chooses one of them. A restore never mixes two stores.

use std::path::Path;

use futures::future::join_all;
use howdah_config::backup::BackupConfig;
use howdah_core::cluster::backup::Target;
use howdah_core::{Lsn, Timeline};
use howdah_postgres::install::Install;

use crate::forecast::{Forecast, forecast};
use crate::pgbackrest::PgBackRest;
use crate::plan::{self, Plan, Request};
use crate::progress::Meter;
use crate::recovery::Site;
use crate::{BackupError, Contents, Result};

/// A restore that one store can provide.
pub struct Offer<'a> {
    pub store: &'a BackupConfig,
    pub engine: PgBackRest,
    pub plan: Plan,
    pub forecast: Forecast,
    newest_timeline: Timeline,
}

/// The member on which a restore is planned.
pub struct Planner<'a> {
    pub install: &'a Install,
    pub data_dir: &'a Path,
    pub request: &'a Request,
    /// How the user sets `Request::accept_gap`.
    pub accept_gap: &'a str,
}

impl Planner<'_> {
    pub async fn offer<'s>(
        &self,
        store: &'s BackupConfig,
        engine: PgBackRest,
        contents: &Contents,
    ) -> Result<Offer<'s>> {
        let plan = plan::plan(&engine, contents, self.request.clone(), self.accept_gap).await?;
        let (install, data_dir, meter) = (self.install, self.data_dir, &Meter::new(|_| ()));
        let site = Site { engine: &engine, install, data_dir, jobs: store.jobs, meter };
        if !self.request.replaces_nothing {
            site.check(&plan.backup).await?;
        }
        let forecast = forecast(&site, &plan, &contents.catalog).await?;
        Ok(Offer { store, engine, plan, forecast, newest_timeline: contents.newest_timeline() })
    }

    /// The refusal of a restore that could omit archived commits. `why` says what is known about the other store.
    pub fn refuse_loss(&self, chosen: &Offer<'_>, why: &str) -> Result<()> {
        if self.request.accept_gap || self.request.target != Target::Latest {
            return Ok(());
        }
        Err(BackupError(format!(
            "the WAL in the {} store ends at {}, and {why}; restore from the other store, or accept the loss of the later \
             commits with {}",
            chosen.store.name.as_str(),
            chosen.plan.reach.end,
            self.accept_gap
        )))
    }

    /// Positions cannot be compared across a restore, which moves them back.
    pub fn require_timeline(&self, chosen: &Offer<'_>, present: Timeline) -> Result<()> {
        if chosen.newest_timeline >= present {
            return Ok(());
        }
        self.refuse_loss(chosen, &format!("the cluster has continued on timeline {present}"))
    }

    /// Fails if the cluster's log says that the other store has WAL up to a later position.
    pub fn require_wal_until(&self, chosen: &Offer<'_>, archived: Lsn) -> Result<()> {
        if self.request.undo || chosen.plan.reach.end >= archived {
            return Ok(());
        }
        self.refuse_loss(chosen, &format!("the other store has WAL up to {archived}"))
    }
}

impl Offer<'_> {
    /// A newer timeline is better, and then a later commit before a target time. Unless the WAL is known to reach the target,
    /// more WAL is better, too.
    fn rank(&self) -> impl Ord + use<> {
        let (plan, flawless) = (&self.plan, self.plan.backup.flaw.is_none());
        let unless_reached = |is_reached, end| if is_reached { Lsn(u64::MAX) } else { end };
        let Target::Time(_) = plan.target else {
            let is_reached = matches!(plan.target, Target::Lsn(lsn) if lsn < plan.reach.end);
            return (
                self.newest_timeline,
                None,
                unless_reached(is_reached, plan.reach.end),
                flawless,
            );
        };
        // WAL from after a recovery passes the target, even if the store lacks the last commits of the lost leader.
        let (timeline, end) = match plan.later_recovery {
            Some(fork) => (fork.timeline, fork.end.min(plan.reach.end)),
            None => (plan.path.timeline, plan.reach.end),
        };
        let last_commit = self.forecast.last_commit;
        (timeline, last_commit, unless_reached(last_commit.is_some(), end), flawless)
    }
}

/// The offers of these stores, the best one first; among equal ones, that of the first store. Fails if there is none.
pub async fn offers<'s, F: Future<Output = Result<Offer<'s>>>>(
    stores: &[&'s BackupConfig],
    offer: impl Fn(&'s BackupConfig) -> F,
) -> Result<Vec<Offer<'s>>> {
    let pending: Vec<F> = stores.iter().copied().map(offer).collect();
    let (mut offers, mut failures) = (Vec::new(), Vec::new());
    for (result, store) in join_all(pending).await.into_iter().zip(stores) {
        match result {
            Ok(offer) => offers.push(offer),
            Err(why) if stores.len() == 1 => return Err(why),
            Err(why) => failures.push(format!("{} store: {why}", store.name.as_str())),
        }
    }
    offers.sort_by_key(|offer| std::cmp::Reverse(offer.rank()));
    if offers.is_empty() { Err(BackupError(failures.join("; "))) } else { Ok(offers) }
}

/// The store with this name, or all stores if the name is empty.
pub fn named<'a>(backup: &'a BackupConfig, name: &str) -> Result<Vec<&'a BackupConfig>> {
    let stores: Vec<_> =
        backup.stores().filter(|store| name.is_empty() || store.name.as_str() == name).collect();
    let unknown = || BackupError("there is no such store; see `howdah backup list`".to_owned());
    (!stores.is_empty()).then_some(stores).ok_or_else(unknown)
}
