//! `howdah apply` with a file that preloads a library, and creates an extension that needs it.

use howdah_core::cluster::activity::applying::{Applying, Changes, Stage};
use howdah_core::cluster::command::BeginApply;
use howdah_core::cluster::operation::Operation;
use howdah_core::procedure::Provision;
use howdah_core::provision::Database;
use howdah_core::text::Diagnostic;
use howdah_core::{Audit, MemberName, OperationError};

use crate::sim::Sim;
use crate::sim::machine::procedures::{Runners, Running, Simulated};

pub(crate) const LIBRARIES: &str = "shared_preload_libraries";
const CREATED: &str = "it creates the extension";

impl Simulated for Applying {
    fn due(sim: &Sim, name: &MemberName) -> Option<Self> {
        sim.applied_by(name)?.running_apply().cloned()
    }

    fn slot(runners: &mut Runners) -> &mut Option<Running<Self>> {
        &mut runners.apply
    }

    fn perform(
        sim: &mut Sim,
        _: &MemberName,
        Provision(objects): Provision,
    ) -> Option<Self::Answer> {
        let leader = sim.state.held().map(|record| record.holder.clone());
        let Some(member) = leader.filter(|name| sim.machines[name].is_primary()) else {
            return Some(Err(OperationError::NoLeader));
        };
        if objects.databases.values().any(|database| !database.extensions.is_empty()) {
            if sim.needs_restart(&member) {
                let cause = Diagnostic("the library is not loaded".to_owned());
                return Some(Err(OperationError::FailedOn { member, cause }));
            }
            sim.note_situation(&member, CREATED);
        }
        Some(Ok(()))
    }
}

impl Sim {
    pub(crate) fn begin_apply(&mut self) {
        let (id, mut settings) = (self.next_index() as u64, self.state.settings.clone());
        settings.parameters.insert(LIBRARIES.to_owned(), format!("library{id}"));
        let settings = Some(self.change_to(settings));
        let mut changes = Box::new(Changes { settings, restart: true, ..Changes::default() });
        let database = Database { extensions: ["pg_cron".to_owned()].into(), ..Default::default() };
        changes.objects.databases.insert("app".to_owned(), database);
        let (at, who, from, through) = Default::default();
        let audit = Audit { id, at, who, from, through, operation: Operation::Apply, end: None };
        self.commit(BeginApply { audit: Box::new(audit), changes }.into());
    }

    /// The value that the settings have on this member.
    pub(crate) fn libraries_for(&self, name: &MemberName) -> Option<&String> {
        self.applied_by(name)?.settings.parameters.get(LIBRARIES)
    }

    pub(crate) fn needs_restart(&self, name: &MemberName) -> bool {
        let machine = &self.machines[name];
        machine.server.is_some() && machine.libraries.as_ref() != self.libraries_for(name)
    }

    /// Whether the last `howdah apply` has succeeded. It is an error if that result is not true.
    pub(crate) fn has_applied(&self) -> Result<bool, String> {
        let is_done =
            self.state.applying.as_ref().is_some_and(|it| it.stage == Stage::Ended(Ok(())));
        let is_true = self.report.situations.contains_key(CREATED)
            && !self.names.iter().any(|name| self.needs_restart(name));
        if is_done && !is_true {
            Err(self.error_report("the file is not in force"))
        } else {
            Ok(is_done)
        }
    }
}
