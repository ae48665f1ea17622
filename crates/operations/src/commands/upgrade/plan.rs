//! Checks whether the cluster can be upgraded, predicts the pause, and chooses the keeper.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::upgrade::UpgradePlan;
use howdah_core::forecast::{Check, Precondition, first_unmet};
use howdah_core::message::{duration, precise_duration, size};
use howdah_core::status::ClusterView;
use howdah_core::text::list;
use howdah_core::{ClusterState, MemberName, millis};
use howdah_postgres::upgrade::{Findings, Rehearsal, Survey};
use howdah_rpc::control::UpgradeRequest;

use super::questions::{Question, ask};
use super::{Upgrade, verdict};
use crate::local::Local;

/// The value of `--keep-old` for an upgrade without a keeper.
const NO_KEEPER: &str = "none";
/// A larger copy takes so long that an operator must decide whether the cluster can do without the standby.
const MAX_DEFAULT_COPY_BYTES: u64 = 10 << 30;
/// The limit if the proxy does not hold connections.
const DEFAULT_PAUSE: Duration = Duration::from_secs(30);
const LONGEST_PAUSE: Duration = Duration::from_secs(7 * 86_400);
/// With more segments to archive, the store does not keep up.
const MAX_WAITING_SEGMENTS: u64 = 16;

type AllFindings = BTreeMap<MemberName, Findings>;

/// The result of the checks. The plan is complete only if all of them are met.
#[derive(Default)]
pub(super) struct Examined {
    pub checks: Vec<Check>,
    pub plan: UpgradePlan,
    /// For each database, the extensions that can be updated afterwards.
    pub updates: BTreeMap<String, Vec<String>>,
}

impl Examined {
    /// Returns `None` if a check is not met, because the next ones would then be pointless.
    fn add(&mut self, checks: impl IntoIterator<Item = Check>) -> Option<()> {
        self.checks.extend(checks);
        first_unmet(&self.checks).is_none().then_some(())
    }

    fn answered<T>(&mut self, precondition: Precondition, answer: Result<T, String>) -> Option<T> {
        answer.map_err(|why| self.checks.push(verdict(precondition, Err(why)))).ok()
    }

    async fn run(&mut self, local: &Local, request: &UpgradeRequest) -> Option<()> {
        let state = local.node.state();
        let to = self.plan.to;
        self.add(local.node.with_view(|view| view.health_checks(ActivityRequest::Upgrade)))?;
        let leader = &state.held()?.holder;
        let survey: Survey = self.answered(
            Precondition::AllIsCarriedOver,
            ask(local, leader, Question::Survey { to }).await,
        )?;
        let question = Question::Findings { to, needs: survey.needs.clone() };
        let of_member = async |name: &MemberName| {
            Ok::<_, String>((name.clone(), ask(local, name, question.clone()).await?))
        };
        let all = futures::future::join_all(state.members.keys().map(of_member)).await;
        let all: AllFindings =
            self.answered(Precondition::NewVersionInstalled, all.into_iter().collect())?;
        self.updates = all.get(leader).map(|findings| findings.updates.clone()).unwrap_or_default();

        let mut obstacles = survey.obstacles.clone();
        obstacles.extend(local.node.with_view(archive_obstacle));
        obstacles.extend(by_member(&all, |findings| &findings.obstacles));
        let notes = [survey.notes.clone(), local.node.with_view(stores_behind)].concat();
        let keeper = keeper(&state, &all, &request.keep_old);
        self.plan.keeper = keeper.clone().ok().flatten();
        self.add([
            verdict(
                Precondition::NewVersionInstalled,
                unless_any(
                    [by_member(&all, |findings| &findings.missing), other_formats(&all, leader)]
                        .concat(),
                    installed(&all, &survey),
                ),
            ),
            verdict(
                Precondition::ParametersAccepted,
                unless_any(by_member(&all, |findings| &findings.refused), String::new()),
            ),
            verdict(Precondition::AllIsCarriedOver, unless_any(obstacles, notes.join("\n"))),
            verdict(
                Precondition::WayBack,
                keeper.map(|keeper| way_back(&state, &all, keeper.as_ref())),
            ),
        ])?;
        if request.skip_rehearsal {
            return Some(());
        }
        let rehearsal = self.answered(
            Precondition::SchemaUpgrades,
            ask(local, leader, Question::Rehearsal { to }).await,
        )?;
        let limits = (
            Duration::from_millis(self.plan.max_pause_ms),
            local.node.config.proxy.limits.hold_timeout,
        );
        self.add([
            verdict(Precondition::SchemaUpgrades, Ok(rehearsed(&survey, &rehearsal))),
            verdict(
                Precondition::PauseWithinLimit,
                judge_pause(predicted_pause(&survey, &rehearsal), limits),
            ),
        ])
    }
}

/// As long as the proxies let a new connection wait.
pub(in crate::commands) fn default_pause(node: &howdah_node::NodeHandle) -> Duration {
    let hold_timeout = node.config.proxy.limits.hold_timeout;
    if hold_timeout.is_zero() { DEFAULT_PAUSE } else { hold_timeout }
}

impl Upgrade {
    pub(super) async fn examine(&self) -> Examined {
        let max_pause_ms = Some(self.request.max_pause_ms).filter(|ms| *ms > 0);
        let max_pause_ms = max_pause_ms
            .unwrap_or(millis(default_pause(&self.local.node)))
            .min(millis(LONGEST_PAUSE));
        let plan = UpgradePlan { from: self.from, to: self.to, keeper: None, max_pause_ms };
        let mut examined = Examined { plan, ..Examined::default() };
        Box::pin(examined.run(&self.local, &self.request)).await;
        examined
    }
}

fn unless_any(obstacles: Vec<String>, found: String) -> Result<String, String> {
    if obstacles.is_empty() { Ok(found) } else { Err(obstacles.join("\n")) }
}

/// Each text once, after the members that have reported it.
fn by_member(all: &AllFindings, texts: impl Fn(&Findings) -> &Vec<String>) -> Vec<String> {
    let mut members: BTreeMap<&String, Vec<&MemberName>> = BTreeMap::new();
    for (name, findings) in all {
        texts(findings).iter().for_each(|text| members.entry(text).or_default().push(name));
    }
    members.into_iter().map(|(text, names)| format!("{}: {text}", list(names))).collect()
}

/// The members whose new programs could not read the leader's catalogs, for example those of a beta release.
fn other_formats(all: &AllFindings, leader: &MemberName) -> Vec<String> {
    let difference = |(name, findings): (&MemberName, &Findings)| {
        all.get(leader)?.format.iter().find_map(|(label, wanted)| {
            let found = findings.format.get(label).filter(|found| *found != wanted)?;
            Some(format!("{name}: its new programs use another format ({label}: {found}, not {wanted}); install the same build as on {leader}"))
        })
    };
    all.iter().filter_map(difference).collect()
}

fn installed(all: &AllFindings, survey: &Survey) -> String {
    let versions: std::collections::BTreeSet<&str> =
        all.values().map(|findings| &*findings.version).collect();
    let versions = Vec::from_iter(versions).join(" or ");
    let extensions = survey.needs.extensions.len();
    format!("PostgreSQL {versions} on {}; extensions: {extensions}", list(all.keys()))
}

/// The last WAL is archived while clients wait.
fn archive_obstacle(view: &ClusterView<'_>) -> Option<String> {
    let fails = view
        .backup_facts()
        .values()
        .any(|facts| facts.stores().all(|store| store.archive_error.is_some()));
    (fails || view.waiting_segments() > MAX_WAITING_SEGMENTS).then(|| {
        "the WAL archive is not current; see `howdah doctor` and `howdah backup list`".to_owned()
    })
}

/// An upgrade needs the last WAL in only one of two stores.
fn stores_behind(view: &ClusterView<'_>) -> Vec<String> {
    let backups = &view.state.backups;
    let behind = backups.archives().filter(|archive| {
        backups.has_two_stores()
            && (!view.store_works(archive)
                || view.segments_waiting_for(archive) > MAX_WAITING_SEGMENTS)
    });
    behind
        .map(|archive| {
            format!(
                "the store {} is behind, so the old archive there will stay incomplete",
                archive.destination
            )
        })
        .collect()
}

fn keeper(
    state: &ClusterState,
    all: &AllFindings,
    wanted: &str,
) -> Result<Option<MemberName>, String> {
    let able: Vec<(&MemberName, &Findings)> = state
        .linking_standbys(None)
        .filter(|name| state.is_at_leaders_site(name))
        .filter_map(|name| all.get_key_value(name))
        .collect();
    let fits = |findings: &Findings| findings.can_clone || findings.has_room_for_copy;
    let keeper = match able.iter().find(|(name, _)| name.0 == wanted) {
        Some((name, findings)) if fits(findings) => Some(*name),
        Some((name, findings)) => {
            let needed = size(findings.data_bytes);
            let free = size(findings.free_bytes);
            return Err(format!(
                "{name} lacks room for a second copy of the data ({needed}; {free} are free); make room, or use --keep-old {NO_KEEPER}"
            ));
        }
        None if wanted == NO_KEEPER => None,
        None if !wanted.is_empty() => {
            return Err(format!("{wanted} cannot keep the old data; {}", choices(&able)));
        }
        None => {
            let is_quick = |findings: &Findings| {
                findings.can_clone
                    || findings.has_room_for_copy && findings.data_bytes < MAX_DEFAULT_COPY_BYTES
            };
            let quick = able
                .iter()
                .filter(|(_, findings)| able.len() > 1 && is_quick(findings))
                .map(|(name, _)| *name);
            // The cluster can best do without the standby that is least likely to lead.
            let rank = |name: &&MemberName| {
                state.members.get(*name).map(|member| {
                    (
                        member.tags.nofailover || member.tags.nosync,
                        -i64::from(member.tags.failover_priority),
                    )
                })
            };
            let cause = if able.len() > 1 {
                "no standby can copy its data quickly"
            } else {
                "the cluster has no standby to spare"
            };
            Some(
                quick
                    .max_by_key(rank)
                    .ok_or_else(|| format!("{cause} for a way back; {}", choices(&able)))?,
            )
        }
    };
    let is_synchronous = |name: &&MemberName| {
        state.is_at_leaders_site(name)
            && state.members.get(*name).is_some_and(|member| !member.tags.nosync)
    };
    let has_too_few = state.linking_standbys(keeper).filter(is_synchronous).count()
        < state.settings.sync_policy().count;
    match keeper.filter(|name| {
        state.settings.is_always_strict()
            && has_too_few
            && all.get(*name).is_some_and(|findings| !findings.can_clone)
    }) {
        Some(name) => Err(format!(
            "with synchronous_mode_strict, commits would wait until {name} has copied its data; use --keep-old {NO_KEEPER}, or add a standby"
        )),
        None => Ok(keeper.cloned()),
    }
}

fn choices(able: &[(&MemberName, &Findings)]) -> String {
    match able {
        [] => format!("repeat with --keep-old {NO_KEEPER}"),
        _ => format!(
            "repeat with --keep-old {NO_KEEPER}, or with --keep-old and one of {}",
            list(able.iter().map(|(name, _)| *name))
        ),
    }
}

fn way_back(state: &ClusterState, all: &AllFindings, keeper: Option<&MemberName>) -> String {
    match keeper.and_then(|name| all.get_key_value(name)) {
        Some((name, it)) if it.can_clone => {
            format!("{name} keeps the old data for --undo; its file system shares the blocks")
        }
        Some((name, it)) => format!(
            "{name} keeps the old data for --undo; it needs {}, and has {}",
            size(it.data_bytes),
            size(it.free_bytes)
        ),
        None if state.backups.archive.is_some() => {
            "no member keeps the old data; only the old archive has it".to_owned()
        }
        None => "none: no member keeps the old data, and Howdah has no backups".to_owned(),
    }
}

fn rehearsed(survey: &Survey, rehearsal: &Rehearsal) -> String {
    let Survey { databases, relations, .. } = survey;
    let took = precise_duration(rehearsal.pg_upgrade_ms);
    let warnings: String = rehearsal.warnings.iter().flat_map(|warning| ["\n", warning]).collect();
    let left_out = rehearsal
        .left_out
        .as_ref()
        .map(|error| format!("\nnot all objects could be copied: {error}"));
    format!(
        "{took} for {databases} databases with {relations} relations{}{warnings}",
        left_out.unwrap_or_default()
    )
}

/// The members link a file for each relation. The rehearsal has neither large objects nor bloated catalogs.
fn predicted_pause(survey: &Survey, rehearsal: &Rehearsal) -> Duration {
    const STOP_AND_START_MS: u64 = 1500;
    const LARGE_OBJECTS_PER_MS: u64 = 5;
    const CATALOG_BYTES_PER_MS: u64 = 100_000;
    let rest_ms =
        survey.large_objects / LARGE_OBJECTS_PER_MS + survey.catalog_bytes / CATALOG_BYTES_PER_MS;
    Duration::from_millis(STOP_AND_START_MS + rehearsal.pg_upgrade_ms / 4 * 5 + rest_ms)
}

fn judge_pause(
    predicted: Duration,
    (limit, hold_timeout): (Duration, Duration),
) -> Result<String, String> {
    let seconds = millis(predicted).div_ceil(1000);
    let about = duration(Duration::from_secs(seconds));
    if predicted > UpgradePlan::time_for_work(limit) {
        let enough = if seconds < 60 {
            format!("{}s", seconds * 2)
        } else {
            format!("{}min", seconds.div_ceil(30))
        };
        return Err(format!("the pause would be about {about}; repeat with --max-pause {enough}"));
    }
    let refusal = (limit > hold_timeout)
        .then(|| format!("; the proxy holds a connection for {}", duration(hold_timeout)));
    Ok(format!(
        "about {about}, and at most {} (--max-pause){}",
        duration(limit),
        refusal.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests;
