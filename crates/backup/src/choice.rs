//! Plans a restore in each store, chooses one of them, and makes sure that the other one has no further commits (rule R2). A
//! restore never mixes two stores.

use std::path::Path;

use futures::future::join_all;
use howdah_config::sections::backup::BackupConfig;
use howdah_core::cluster::backup::Target;
use howdah_core::safety_rules::safety_rules;
use howdah_core::{Lsn, Timeline};
use howdah_pgdata::install::Install;

use crate::forecast::{Forecast, forecast};
use crate::pgbackrest::PgBackRest;
use crate::plan::{Plan, Planning, Reader, Request};
use crate::progress::Meter;
use crate::recovery::Site;
use crate::{BackupError, Contents, Result, file_name};

/// A restore that one store can provide.
pub struct Offer<'a> {
    pub store: &'a BackupConfig,
    pub engine: PgBackRest,
    pub contents: Contents,
    pub plan: Plan,
    pub forecast: Forecast,
}

/// What is known about a store. A store that cannot be read can have anything.
#[derive(Clone)]
pub enum Opened {
    Archive(Box<(PgBackRest, Contents)>),
    /// It is known not to have this archive, for this reason.
    Nothing(String),
    Unreadable(String),
}

impl From<Result<(PgBackRest, Contents)>> for Opened {
    fn from(read: Result<(PgBackRest, Contents)>) -> Self {
        read.map_or_else(|why| Self::Unreadable(why.0), |archive| Self::Archive(Box::new(archive)))
    }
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
    /// The restore from the store with this `name`, or from the best one if the name is empty.
    pub async fn choose<'s, F: Future<Output = Opened>>(
        &self,
        (backup, name): (&'s BackupConfig, &str),
        open: impl Fn(&'s BackupConfig) -> F,
    ) -> Result<Offer<'s>> {
        let stores = named(backup, name)?;
        let pending: Vec<_> = stores.iter().map(|store| self.ask(store, open(store))).collect();
        let mut offers = Vec::new();
        let mut failures = Vec::new();
        let mut answers = Vec::new();
        for ((opened, offer), store) in join_all(pending).await.into_iter().zip(&stores) {
            let failure = offer.as_ref().err().map(ToString::to_string);
            failures.extend(failure.iter().map(|why| match stores.len() {
                1 => why.clone(),
                _ => format!("{} store: {why}", store.name.as_str()),
            }));
            answers.push((store.name, opened, failure));
            offers.extend(offer);
        }
        // Among equal offers, this is the first one.
        let best =
            offers.into_iter().min_by_key(|offer| std::cmp::Reverse(offer.rank(self.request)));
        let best = best.ok_or_else(|| BackupError(failures.join("; ")))?;
        let is_accepted = self.request.accept_gap || !safety_rules().all_stores_count;
        let other = backup.stores().find(|store| store.name != best.store.name);
        if let Some(other) = other.filter(|_| !is_accepted && !best.plan.open_ends.is_empty()) {
            let (opened, failure) = match answers.into_iter().find(|(name, ..)| *name == other.name)
            {
                Some((_, opened, failure)) => (opened, failure),
                None => (open(other).await, None),
            };
            self.refuse_if_other_has_more(&best, (other, &opened), failure)?;
        }
        Ok(best)
    }

    async fn ask<'s>(
        &self,
        store: &'s BackupConfig,
        opening: impl Future<Output = Opened>,
    ) -> (Opened, Result<Offer<'s>>) {
        let opened = opening.await;
        let offer = match opened.clone() {
            Opened::Archive(archive) => Box::pin(self.offer(store, archive.0, archive.1)).await,
            Opened::Nothing(why) | Opened::Unreadable(why) => Err(BackupError(why)),
        };
        (opened, offer)
    }

    pub async fn offer<'s>(
        &self,
        store: &'s BackupConfig,
        engine: PgBackRest,
        contents: Contents,
    ) -> Result<Offer<'s>> {
        let Self { install, data_dir, request, accept_gap } = *self;
        let meter = &Meter::new(|_| ());
        let site = Site { engine: &engine, install, data_dir, jobs: store.jobs, meter };
        let reader = Reader::new(&site, &contents).await?;
        let plan =
            Planning { reader: &reader, contents: &contents, request, accept_gap }.plan().await?;
        if !request.replaces_nothing {
            site.check(&plan.backup).await?;
        }
        let forecast = forecast(&reader, (&plan, request), &contents.catalog).await?;
        drop(reader);
        Ok(Offer { store, engine, contents, plan, forecast })
    }

    /// `failure` says why the other store has made no offer.
    fn refuse_if_other_has_more(
        &self,
        chosen: &Offer<'_>,
        (other, opened): (&BackupConfig, &Opened),
        failure: Option<String>,
    ) -> Result<()> {
        let own = chosen.store.name.as_str();
        let other = other.name.as_str();
        let what = match opened {
            Opened::Nothing(_) => return Ok(()),
            Opened::Unreadable(why) => format!(
                "the {other} store cannot be read ({why}), and may have commits that the {own} store lacks; repair it"
            ),
            Opened::Archive(archive) => {
                let theirs = &archive.1.catalog.segments;
                let ours = &chosen.contents.catalog.segments;
                let mut ends = chosen.plan.open_ends.iter();
                let Some(segment) = ends.find_map(|range| theirs.first_missing_in(ours, range))
                else {
                    return Ok(());
                };
                let name = file_name(segment, chosen.contents.segment_size);
                let has = format!(
                    "the {other} store has WAL from {name} on, which the {own} store lacks"
                );
                match failure {
                    Some(why) => {
                        format!("{has}, but cannot provide this restore ({why}); repair it")
                    }
                    None => format!("{has}; restore from the {other} store"),
                }
            }
        };
        Err(BackupError(format!(
            "{what}, or accept the loss of these commits with {}",
            self.accept_gap
        )))
    }
}

impl Offer<'_> {
    /// For a time, a restore that is known to be complete is better, and then one with a later commit. Otherwise, a newer
    /// timeline is better and, unless the WAL reaches the target, more WAL.
    fn rank(&self, request: &Request) -> impl Ord + use<> {
        let plan = &self.plan;
        let flawless = self.plan.backup.flaw.is_none();
        let end = if plan.target == Target::Latest { plan.reach.end } else { Lsn(u64::MAX) };
        if let Target::Time(_) = request.target {
            let is_complete = plan.open_ends.is_empty() && plan.end.stop.is_some();
            return (Timeline(0), is_complete, self.forecast.last_commit, end, flawless);
        }
        (self.contents.newest_timeline(), true, None, end, flawless)
    }
}

/// The store with this name, or all stores if the name is empty.
pub fn named<'a>(backup: &'a BackupConfig, name: &str) -> Result<Vec<&'a BackupConfig>> {
    let stores: Vec<_> =
        backup.stores().filter(|store| name.is_empty() || store.name.as_str() == name).collect();
    let unknown = || BackupError("there is no such store; see `howdah backup list`".to_owned());
    (!stores.is_empty()).then_some(stores).ok_or_else(unknown)
}
