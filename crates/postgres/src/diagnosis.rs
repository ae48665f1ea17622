//! What PostgreSQL's log says about the end of a server, and about a standby that does not stream.

use std::sync::Arc;

use howdah_core::member::view::Replay;
use howdah_core::text::Diagnostic;
use howdah_pgdata::server::server_log::{Cause, LogEnd};
use parking_lot::Mutex;

use crate::context::Context;

/// The data counts as damaged when this number of servers has ended because of it.
const DAMAGED_AFTER: u32 = 2;

#[derive(Debug, Default)]
struct Findings {
    /// The end of the log before the last start.
    before_start: LogEnd,
    was_ready: bool,
    /// The end of the last server was counted.
    counted: bool,
    /// How many servers have ended because of the data, and the last cause.
    damage: Option<(u32, Diagnostic)>,
    /// Why the data cannot be continued by streaming.
    dead_end: Option<Replay>,
}

pub struct Diagnosis {
    context: Arc<Context>,
    findings: Mutex<Findings>,
}

impl Diagnosis {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { context, findings: Mutex::default() }
    }

    pub(super) fn dead_end(&self) -> Option<Replay> {
        self.findings.lock().dead_end.clone()
    }

    /// Called before a start, and for a server of an earlier agent.
    pub(super) fn begin_diagnosis(&self) {
        let before_start = LogEnd::now(&self.context.config.postgresql.data_dir);
        let mut diagnosis = self.findings.lock();
        *diagnosis =
            Findings { before_start, damage: diagnosis.damage.take(), ..Findings::default() };
    }

    pub(super) fn server_is_ready(&self) {
        self.findings.lock().was_ready = true;
    }

    /// Why the last server has ended, if its log says so.
    pub async fn cause_of_end(&self) -> Option<Cause> {
        let (data_dir, since, was_ready) = {
            let diagnosis = self.findings.lock();
            (self.context.data_dir(), diagnosis.before_start.clone(), diagnosis.was_ready)
        };
        let read = move || since.later_messages(&data_dir).cause_of_end(was_ready);
        howdah_os::spawn_blocking(read).await.ok()?
    }

    /// The evidence that the data is damaged. No server may be running.
    pub(super) async fn damage(&self) -> Option<Diagnostic> {
        let is_new = !std::mem::replace(&mut self.findings.lock().counted, true);
        let cause = if is_new { self.cause_of_end().await } else { None };
        let damage = &mut self.findings.lock().damage;
        if let Some(cause) = cause.filter(|cause| cause.is_in_data) {
            *damage =
                Some((damage.as_ref().map_or(1, |(count, _)| count + 1), Diagnostic(cause.text)));
        }
        damage.clone().filter(|(count, _)| *count >= DAMAGED_AFTER).map(|(_, cause)| cause)
    }

    /// Whether a server has ended because of its data.
    pub(crate) fn suspects_damage(&self) -> bool {
        self.findings.lock().damage.is_some()
    }

    /// Called when the data was replaced, or an operator may have repaired it.
    pub fn forget_damage(&self) {
        let mut diagnosis = self.findings.lock();
        (diagnosis.damage, diagnosis.dead_end) = (None, None);
    }

    pub(crate) fn set_dead_end(&self, cause: Option<Replay>) {
        self.findings.lock().dead_end = cause;
    }
}
