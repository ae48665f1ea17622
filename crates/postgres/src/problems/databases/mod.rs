//! Shows regularly that each database works on this member (docs/fitness.md). Each has its own result: good, bad or unknown.

mod libraries;
pub(super) mod visit;

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::cluster::Unfit;
use howdah_core::status::Detector;
use howdah_core::text::{Diagnostic, clip, plain};
use howdah_os::clock::next_tick;
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::session::{SessionError, get};
use tokio::time::{Instant, sleep, sleep_until};

use crate::local::LocalPostgres;
use libraries::Libraries;
use visit::{Database, Failure, visit};

const TICK: Duration = Duration::from_secs(5);
/// Until the first result for a server, its member would serve readers whatever it lacks.
const FIRST_TICK: Duration = Duration::from_millis(500);
/// The time from the beginning of one round to the next. It grows with the number of databases, so that the cost does not.
const PERIOD_PER_DATABASE: Duration = Duration::from_millis(550);
const MIN_PERIOD: Duration = Duration::from_secs(45);
const MAX_PERIOD: Duration = Duration::from_secs(550);
/// While a member has a fault, its repair should be noticed soon.
const REPAIR_PERIOD: Duration = Duration::from_secs(10);
/// A period is at least this many times as long as its round, up to `MAX_PERIOD`.
const PERIOD_PER_ROUND: u32 = 20;
/// A new failure counts only if it recurs after this time.
const CONFIRMATION_PAUSE: Duration = Duration::from_millis(500);
/// How often a visit that lasts looks whether it delays others. `DROP DATABASE` waits 5 s for other sessions.
const YIELD_INTERVAL: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The names of this many extensions are shown.
const MAX_EXTENSIONS: usize = 20;

/// Each database, and whether one of its catalogs is locked. A login would wait for that lock, and keep its connection even after
/// the visit was given up. The agent's sessions use UTF-8, which has no conversion to `MULE_INTERNAL`.
const DATABASES: &str = "SELECT datname::text, oid IN (SELECT database FROM pg_locks WHERE database IS NOT NULL \
      AND relation < 16384 AND mode = 'AccessExclusiveLock') \
    FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 \
      AND pg_encoding_to_char(encoding) <> 'MULE_INTERNAL'";
/// Whether the replay waits for any session, or a statement has locked the database to drop, rename or copy it.
const OTHERS_WAIT: &str = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup' \
      AND (wait_event LIKE 'RecoveryConflict%' OR wait_event_type IN ('Lock', 'BufferPin'))) \
    OR EXISTS (SELECT FROM pg_locks l JOIN pg_database d ON l.objid = d.oid WHERE d.datname = $1::text \
      AND l.classid = 'pg_database'::regclass AND l.mode IN ('ShareLock', 'AccessExclusiveLock'))";

#[derive(Default)]
struct Databases {
    known: BTreeMap<String, Database>,
    /// Those whose last visit had no complete result, with the cause.
    unknown: BTreeMap<String, String>,
    libraries: Libraries,
    /// The postmaster of the last round, when this began, and how long it took.
    last_round: Option<(i32, Instant, Duration)>,
}

/// Runs until the agent ends.
pub(super) async fn watch(postgres: &LocalPostgres) {
    let mut databases = Databases::default();
    let mut woken = postgres.context.check_now.subscribe();
    let mut is_urgent = true;
    loop {
        let is_woken = tokio::select! {
            () = sleep_until(next_tick(if is_urgent { FIRST_TICK } else { TICK }).into()) => false,
            _ = woken.changed() => true,
            () = postgres.checks.server_started.notified() => {
                is_urgent = true;
                continue;
            }
        };
        if is_woken {
            databases.libraries = Libraries::default();
        }
        let Ok(postmaster) = postgres.server.postmaster().await else { continue };
        // While clients are blocked, the agent can open only its own databases.
        let is_blocked = postgres.configuration.last_written().1 == HbaMode::ClientsBlocked;
        let started_ms = postgres.probes.details().started_ms;
        if is_blocked || started_ms == 0 {
            continue;
        }
        is_urgent = false;
        if databases.is_due(postgres, postmaster, is_woken) {
            let began = Instant::now();
            let result = databases.round(postgres).await;
            if result.is_ok() {
                databases.last_round = Some((postmaster, began, began.elapsed()));
                databases.report(postgres);
                databases.close(postgres).await;
                postgres.checks.databases_checked.send_replace(started_ms);
                // The start time can have been that of the previous server.
                is_urgent = postgres.has_unchecked_databases();
            }
            let first_unknown = databases.unknown.iter().next();
            let of_one = first_unknown.map(|(name, why)| format!("database {name}: {why}"));
            let result = result.map_err(|why| why.to_string()).and(of_one.map_or(Ok(()), Err));
            postgres.checks.outcomes.note("whether each database works", result);
        } else if databases.last_round.is_some() {
            // The leader may have found the same fault by now.
            databases.report(postgres);
        }
    }
}

impl Databases {
    /// `is_woken`: the configuration was reloaded, perhaps after a repair.
    fn is_due(&self, postgres: &LocalPostgres, postmaster: i32, is_woken: bool) -> bool {
        let Some((_, began, took)) = self.last_round.filter(|(pid, ..)| *pid == postmaster) else {
            return true;
        };
        let count = u32::try_from(self.known.len()).unwrap_or(u32::MAX);
        let state = postgres.state();
        let me = &postgres.context.config.name;
        // When the indexes are rebuilt for another member's libraries, this member is the one that differs.
        let differs =
            state.members.values().any(|member| member.tags.has_fault(Unfit::OtherCollation));
        let has_fault =
            |kind| state.members.get(me).is_some_and(|member| member.tags.has_fault(kind));
        let period =
            match differs || has_fault(Unfit::MissingExtension) || has_fault(Unfit::BrokenDatabase)
            {
                _ if is_woken => Duration::ZERO,
                true => REPAIR_PERIOD,
                false => PERIOD_PER_DATABASE.saturating_mul(count).max(MIN_PERIOD),
            };
        postgres.has_unchecked_databases()
            || began.elapsed() >= period.max(took * PERIOD_PER_ROUND).min(MAX_PERIOD)
    }

    /// Fails only if the databases cannot be listed.
    async fn round(&mut self, postgres: &LocalPostgres) -> Result<(), SessionError> {
        postgres.report_refused_settings();
        self.libraries.begin_round();
        let mut suspects = Vec::new();
        for (name, is_locked) in self.list(postgres).await? {
            let failure = self.try_one(postgres, &name, is_locked).await;
            let known = self.known.entry(name.clone()).or_default();
            match failure {
                Some(_) if known.failure.is_some() => known.failure = failure,
                None if !is_locked => {}
                _ => suspects.push(name),
            }
        }
        if suspects.is_empty() {
            return Ok(());
        }
        sleep(CONFIRMATION_PAUSE).await;
        // A database that was dropped or closed meanwhile has no fault.
        let remaining = self.list(postgres).await?;
        for (name, is_locked) in suspects.iter().filter_map(|name| remaining.get_key_value(name)) {
            if let Some(failure) = self.try_one(postgres, name, *is_locked).await {
                self.known.entry(name.clone()).or_default().failure = Some(failure);
            }
        }
        Ok(())
    }

    /// The databases, and whether a catalog is locked in each. Also forgets those that are gone.
    async fn list(
        &mut self,
        postgres: &LocalPostgres,
    ) -> Result<BTreeMap<String, bool>, SessionError> {
        let rows = postgres.sessions.for_checks(QUERY_TIMEOUT).await?.query(DATABASES, &[]).await?;
        // No session can name a database whose name is not valid UTF-8.
        let all: BTreeMap<String, bool> =
            rows.iter().filter_map(|row| row.try_get(0).ok().zip(row.try_get(1).ok())).collect();
        self.known.retain(|name, _| all.contains_key(name));
        self.unknown.retain(|name, _| all.contains_key(name));
        Ok(all)
    }

    /// Returns PostgreSQL's message if the database cannot be used.
    async fn try_one(
        &mut self,
        postgres: &LocalPostgres,
        name: &str,
        is_locked: bool,
    ) -> Option<String> {
        self.unknown.remove(name);
        let known = self.known.entry(name.to_owned()).or_default();
        let result = if is_locked {
            Err(Failure::Unknown("one of its catalogs is locked".to_owned()))
        } else {
            tokio::select! {
                result = visit(postgres, name, known, &mut self.libraries) => result,
                () = until_others_wait(postgres, name) => {
                    Err(Failure::Unknown("the check would delay the replay or a statement".to_owned()))
                }
            }
        };
        match result {
            Ok(()) => known.failure = None,
            Err(Failure::Unknown(why)) => drop(self.unknown.insert(name.to_owned(), why)),
            Err(Failure::Broken(why)) => return Some(why),
        }
        None
    }

    async fn close(&self, postgres: &LocalPostgres) {
        let differing = self.known.iter().filter(|(_, database)| database.collation.is_some());
        let closed = super::rebuild::after_check(
            postgres,
            differing.map(|(name, _)| name.clone()).collect(),
        )
        .await;
        postgres.checks.outcomes.note("which databases must be closed", closed);
    }

    fn report(&self, postgres: &LocalPostgres) {
        let all = || self.known.iter();
        let broken: Vec<(String, &String)> = all()
            .filter_map(|(name, database)| Some((plain(name), database.failure.as_ref()?)))
            .collect();
        let collation = all().find_map(|(_, database)| database.collation.clone());
        let missing: BTreeMap<&String, &String> = all()
            .rev()
            .flat_map(|(name, database)| {
                database.missing_extensions.iter().map(move |one| (one, name))
            })
            .collect();
        postgres.checks.update_findings(|findings| {
            // An earlier agent may have found a fault in a database of which this one knows nothing yet.
            let is_complete = self.unknown.is_empty() || findings.is_known(Unfit::BrokenDatabase);
            if is_complete || collation.is_some() {
                findings.set(Unfit::OtherCollation, collation.is_some());
            }
            if is_complete || !missing.is_empty() {
                findings.set_names(Unfit::MissingExtension, missing.keys().copied());
            }
            if is_complete || !broken.is_empty() {
                findings.set_names(Unfit::BrokenDatabase, broken.iter().map(|(name, _)| name));
            }
        });
        let extensions = missing.values().next().map(|database| Problem::MissingExtensions {
            names: missing.keys().take(MAX_EXTENSIONS).map(|name| plain(name)).collect(),
            database: plain(database),
        });
        let problems = &postgres.context.problems;
        problems.set(Detector::Collation, collation);
        problems.set(Detector::Extensions, extensions);
        problems.set(Detector::Databases, problem_of(postgres, &broken));
    }
}

/// Names a database that works on the leader, if there is one.
fn problem_of(postgres: &LocalPostgres, broken: &[(String, &String)]) -> Option<Problem> {
    let state = postgres.state();
    let me = &postgres.context.config.name;
    let of_leader = state.leader_fault_names(Unfit::BrokenDatabase);
    let leads = state.first_upstream() == Some(me);
    let is_own = |name: &String| !leads && !of_leader.contains(&name.replace(',', " ").as_str());
    let own =
        broken.iter().take(howdah_core::cluster::fitness::MAX_NAMES).find(|(name, _)| is_own(name));
    let (first, cause) = own.or(broken.first())?;
    let mut cause = (*cause).clone();
    clip(&mut cause);
    Some(Problem::DatabasesFail {
        first: first.clone(),
        cause: Diagnostic(cause),
        others: broken.len() - 1,
        is_only_here: own.is_some(),
    })
}

/// A question without an answer counts as answered with yes, so that the check makes way.
async fn until_others_wait(postgres: &LocalPostgres, database: &str) {
    let others_wait = async || {
        let session = postgres.sessions.for_checks(QUERY_TIMEOUT).await?;
        let rows = session.query(OTHERS_WAIT, &[&database]).await?;
        rows.first().map_or(Ok(true), |row| get(row, 0, "the locks"))
    };
    sleep(YIELD_INTERVAL).await;
    while matches!(others_wait().await, Ok(false)) {
        sleep(YIELD_INTERVAL).await;
    }
}

impl LocalPostgres {
    /// Whether the databases of the running server have not been tried yet.
    pub fn has_unchecked_databases(&self) -> bool {
        let started_ms = self.probes.details().started_ms;
        started_ms != 0 && *self.checks.databases_checked.borrow() != started_ms
    }
}
