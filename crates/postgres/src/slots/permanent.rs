//! Makes the permanent slots of this server equal to the settings, and records in the replicated log which ones have
//! existed. The physical ones are created and advanced in `slot_upkeep`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_core::cluster::command::{RecordFoundSlot, RecordSlot};
use howdah_core::cluster::settings::PermanentSlot;
use howdah_core::cluster::settings_history::{FoundSlot, SlotState};
use howdah_core::status::Detector;
use howdah_core::status::problem::SlotProblem;
use howdah_core::text::{Diagnostic, clip};
use howdah_core::{ClusterState, Problem};
use howdah_pgdata::conf::settings::conninfo_value;
use howdah_pgdata::session::{self, Probe, Session, Slot};
use howdah_pgdata::versions;
use tokio::time::{sleep, timeout};

use super::Slots;
use super::logical::{Definition, LIMIT, find};
use crate::error::RequestError;

/// The creation of a logical slot waits for the transactions that are running. After this time, it begins again.
const CREATION_LIMIT: Duration = Duration::from_secs(24 * 3600);
/// The transaction for which it waits is looked up at this interval.
const WAIT_INTERVAL: Duration = Duration::from_secs(5);
const AWAITED: &str = "SELECT coalesce(
    (SELECT 'the transaction of process ' || pid FROM pg_stat_activity WHERE backend_xid = l.transactionid LIMIT 1),
    (SELECT 'the prepared transaction ' || gid FROM pg_prepared_xacts WHERE transaction = l.transactionid),
    'the transaction ' || l.transactionid)
  FROM pg_locks l JOIN pg_replication_slots s ON s.active_pid = l.pid
  WHERE s.slot_name = $1 AND NOT l.granted AND l.locktype = 'transactionid'";

fn diagnostic(mut text: String) -> Diagnostic {
    clip(&mut text);
    Diagnostic(text)
}

/// What the slot is, if it is not what its definition says.
pub(super) fn difference(slot: &Slot, defined: &PermanentSlot) -> Option<String> {
    let Some((database, plugin)) = slot.source.clone() else {
        return defined.is_logical().then(|| "a physical slot".to_owned());
    };
    let text = format!("a logical slot in database {database} with the plugin {plugin}");
    (*defined != PermanentSlot::Logical { database, plugin }).then_some(text)
}

impl Slots {
    fn record_slot(&self, state: &ClusterState, slot: &str, exists: bool) {
        let seen = state.settings_history.version();
        let member = self.context.config.name.clone();
        let command = RecordSlot { seen, member, slot: slot.to_owned(), exists };
        if command.is_news(state) {
            self.context.cluster.record_slot(command.into());
        }
    }

    /// The steps that take no time.
    pub(crate) async fn check_permanent_slots(
        &self,
        session: &Session,
        probe: &Probe,
    ) -> Result<(), RequestError> {
        let mut problems = self.drop_removed_slots(session).await?;
        if !probe.in_recovery {
            self.record_found_slots(probe);
            problems.extend(self.adjust_slots(session, probe).await);
        } else if self.context.state().is_standby_cluster() {
            self.drop_slots_of_source(session, probe).await?;
        } else if versions::has_slot_sync(self.context.install().major) {
            self.make_way_for_copies(session, probe).await?;
        }
        self.context.problems.set_all(Detector::SlotDefinition, problems);
        Ok(())
    }

    /// On a primary, records the logical slots that the settings do not declare, so that the standbys copy them.
    fn record_found_slots(&self, probe: &Probe) {
        let state = self.context.state();
        let Some(record) = state.held().filter(|record| record.holder == self.context.config.name)
        else {
            return;
        };
        let epoch = record.epoch;
        let known = &state.settings_history.found_slots;
        let mut present = BTreeMap::new();
        for slot in probe
            .slots
            .iter()
            .filter(|slot| slot.confirmed.is_some() && !state.is_or_was_declared(&slot.name))
        {
            // A subscriber has such a slot only while it copies a table.
            let is_for_first_copy = slot.name.starts_with("pg_") && slot.name.contains("_sync_");
            if let Some((database, plugin)) = slot.source.clone()
                && !is_for_first_copy
            {
                present.insert(
                    slot.name.clone(),
                    FoundSlot { definition: PermanentSlot::Logical { database, plugin }, epoch },
                );
            }
        }
        let names: BTreeSet<&String> = known.keys().chain(present.keys()).collect();
        for name in names.into_iter().filter(|name| known.get(*name) != present.get(*name)) {
            let definition = present.get(name).map(|slot| slot.definition.clone());
            self.context
                .cluster
                .record_slot(RecordFoundSlot { epoch, slot: name.clone(), definition }.into());
        }
    }

    async fn drop_removed_slots(&self, session: &Session) -> Result<Vec<Problem>, RequestError> {
        let state = self.context.state();
        let mut problems = Vec::new();
        for name in state.settings_history.slots_to_drop(&self.context.config.name) {
            if find(&session.probe().await?, name)
                .is_some_and(|slot| self.is_another_slot(&state, slot))
            {
                self.record_slot(&state, name, false);
                continue;
            }
            // Fails for a copy that PostgreSQL synchronizes, which disappears after the leader's slot.
            let dropped = self.drop_slot(name).await;
            match find(&session.probe().await?, name) {
                None if dropped.is_ok() => self.record_slot(&state, name, false),
                // It retains nothing, and stays until PostgreSQL synchronizes slots again.
                Some(slot) if slot.synced && slot.is_lost() => {
                    self.record_slot(&state, name, false)
                }
                Some(slot) if slot.active && slot.is_usable() && dropped.is_ok() => {
                    problems
                        .push(Problem::Slot { slot: name.clone(), what: SlotProblem::NotDropped });
                }
                _ => {}
            }
        }
        // Forgets the members that have left the cluster since.
        for (name, slot) in &state.settings_history.slots {
            if matches!(slot, SlotState::Removed { .. }) {
                self.record_slot(&state, name, true);
            }
        }
        Ok(problems)
    }

    /// Whether the slot only has the name of a removed one: it differs from that definition, or is the copy of a slot
    /// that was created after the leader had dropped the removed one.
    fn is_another_slot(&self, state: &ClusterState, slot: &Slot) -> bool {
        let Some(SlotState::Removed { definition, left_on }) =
            state.settings_history.slots.get(&slot.name)
        else {
            return true;
        };
        let leader =
            state.held().map(|record| &record.holder).filter(|name| !left_on.contains(*name));
        let of_leader =
            leader.and_then(|name| self.context.cluster.copied_slots(name)).unwrap_or_default();
        difference(slot, definition).is_some() || slot.synced && of_leader.contains(&slot.name)
    }

    /// On a primary, compares each slot with its definition, and sets the option `failover` where it is missing.
    async fn adjust_slots(&self, session: &Session, probe: &Probe) -> Vec<Problem> {
        let state = self.context.state();
        let mut problems = Vec::new();
        for slot in probe.slots.iter().filter(|slot| slot.is_usable()) {
            let Some(defined) = state.kept_slot(&slot.name) else { continue };
            let what = if let Some(found) = difference(slot, defined) {
                SlotProblem::Differs(diagnostic(found))
            } else if !slot.physical
                && !slot.failover
                && versions::has_slot_sync(self.context.install().major)
                && let Err(why) = self.set_failover(session, &slot.name).await
            {
                SlotProblem::NoFailover(diagnostic(why.to_string()))
            } else {
                continue;
            };
            problems.push(Problem::Slot { slot: slot.name.clone(), what });
        }
        problems
    }

    /// Called before a primary admits clients, because no consumer must be disconnected then.
    pub(crate) async fn adopt_slots(&self, left_behind: &[String]) -> Result<(), RequestError> {
        let state = self.context.state();
        if left_behind.iter().any(|name| state.kept_slot(name).is_some()) {
            let session = self.sessions.session(LIMIT).await?;
            let probe = session.probe().await?;
            if !probe.in_recovery {
                self.adjust_slots(&session, &probe).await;
            }
        }
        Ok(())
    }

    /// Only a command of the replication protocol can set the option, and it waits until no consumer uses the slot.
    async fn set_failover(&self, session: &Session, name: &str) -> Result<(), RequestError> {
        let config = &self.context.config;
        let dir = conninfo_value(&config.socket_dir().to_string_lossy());
        let user = conninfo_value(&config.postgresql.authentication.superuser.username);
        let target = format!(
            "host={dir} port={} user={user} dbname={}",
            config.postgresql.port, session.database
        );
        let psql = self
            .context
            .install()
            .tool("psql")
            .arg("-Xw")
            .arg(format!("--dbname={target} replication=database application_name=howdah"))
            .arg(format!(
                "--command=ALTER_REPLICATION_SLOT {} (FAILOVER true)",
                session::identifier(name)
            ))
            .env("PGOPTIONS", session::options_for_program(self.context.install().major));
        // The consumer is disconnected only when the command waits for it.
        let disconnect = "SELECT pg_terminate_backend(pid) FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid
            WHERE slot_name = $1 AND NOT failover AND application_name <> 'howdah' AND EXISTS
              (SELECT FROM pg_stat_activity WHERE application_name = 'howdah' AND wait_event = 'ReplicationSlotDrop')";
        let mut altering = std::pin::pin!(timeout(LIMIT, psql.run(|_| ())));
        let result = loop {
            match timeout(Duration::from_millis(100), &mut altering).await {
                Ok(result) => break result,
                Err(_) => drop(session.query(disconnect, &[&name]).await?),
            }
        };
        let Ok(result) = result else {
            let end = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                WHERE application_name = 'howdah' AND wait_event = 'ReplicationSlotDrop'";
            session.execute(end).await?;
            return Err(RequestError::Failed("the slot is in use".into()));
        };
        result.map_err(|why| RequestError::Failed(why.to_string()))?;
        tracing::info!(slot = name, "set the option failover, so that the standbys copy the slot");
        Ok(())
    }

    /// The steps that can take long: a primary creates the logical slots, and a standby copies them.
    pub(crate) async fn provide_logical_slots(&self) -> Result<(), RequestError> {
        let state = self.context.state();
        let mut slots = self.definitions();
        slots.retain(|slot| state.settings.slots.contains_key(&slot.name));
        let leads = state.held().is_some_and(|record| record.holder == self.context.config.name);
        let mut problems = Vec::new();
        if leads && !slots.is_empty() {
            let probe = self.sessions.session(LIMIT).await?.probe().await?;
            for slot in slots.iter().filter(|_| !probe.in_recovery) {
                problems.extend(self.provide(&state, slot, &probe).await?);
            }
        }
        self.context.problems.set_all(Detector::PermanentSlot, problems);
        if !leads && !versions::has_slot_sync(self.context.install().major) {
            self.follow_logical_slots().await?;
        }
        Ok(())
    }

    /// A slot that was lost is only reported: with a new one, its consumer would not notice that it misses changes.
    async fn provide(
        &self,
        state: &ClusterState,
        slot: &Definition,
        probe: &Probe,
    ) -> Result<Option<Problem>, RequestError> {
        let name = &slot.name;
        if let Some(found) = find(probe, name) {
            let fits = state
                .settings
                .slots
                .get(name)
                .is_some_and(|slot| difference(found, slot).is_none());
            self.record_slot(state, name, fits && found.confirmed.is_some());
            return Ok(None);
        }
        self.record_slot(state, name, false);
        // This server may have been promoted before it could load its copy.
        self.remove_if_unloaded(name, probe)?;
        let missing = |cause| Ok(Some(Problem::PermanentSlotMissing { slot: name.clone(), cause }));
        if !state.settings_history.slot_is_new(name, state.epoch()) {
            return missing(None);
        }
        tokio::select! {
            created = self.create_logical_slot(slot) => match created {
                Ok(()) => self.record_slot(state, name, true),
                Err(why) => return missing(Some(diagnostic(why.to_string()))),
            },
            () = self.report_wait_while_defined(slot) => {}
        }
        self.context.probe_soon();
        Ok(None)
    }

    async fn create_logical_slot(&self, slot: &Definition) -> Result<(), RequestError> {
        let has_sync = versions::has_slot_sync(self.context.install().major);
        let failover = if has_sync { ", failover => true" } else { "" };
        let sql = format!(
            "SELECT pg_create_logical_replication_slot($1::text::name, $2::text::name{failover})::text"
        );
        let session = self.sessions.session_in(&slot.database, CREATION_LIMIT).await?;
        // With the check of the connection, the statement ends when the session is dropped.
        session
            .execute("SET lock_timeout = 0; SET client_connection_check_interval = 1000")
            .await?;
        Ok(session.query(&sql, &[&slot.name, &slot.plugin]).await.map(drop)?)
    }

    async fn report_wait_while_defined(&self, slot: &Definition) {
        while self.definitions().contains(slot) {
            sleep(WAIT_INTERVAL).await;
            let rows =
                async { self.sessions.session(LIMIT).await?.query(AWAITED, &[&slot.name]).await }
                    .await;
            if let Some(text) = rows.ok().and_then(|rows| rows.first()?.try_get(0).ok()) {
                let what = SlotProblem::AwaitsTransaction(diagnostic(text));
                let problem = Problem::Slot { slot: slot.name.clone(), what };
                self.context.problems.set(Detector::PermanentSlot, Some(problem));
            }
        }
    }
}
