//! Limits how often a fault that occurs again and again is recorded in the log.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::BootInstant;
use howdah_core::cluster::history::incident::Incident;
use parking_lot::Mutex;

/// A fault that occurs again and again is recorded only this often in `REPEAT_AFTER`, because the log keeps a limited
/// number of events.
const REPETITIONS: usize = 5;

pub(crate) const REPEAT_AFTER: Duration = Duration::from_secs(300);

/// When each kind of fault was last recorded.
#[derive(Debug, Default)]
pub(crate) struct Recorded(Mutex<BTreeMap<String, Vec<BootInstant>>>);

impl Recorded {
    pub(crate) fn is_repeated(&self, incident: &Incident, now: BootInstant) -> bool {
        let kind = match incident {
            Incident::ServerEnded(_) => "end".to_owned(),
            Incident::Killed(_) | Incident::LeaseExpired => "kill".to_owned(),
            Incident::ScriptFailed { script, .. } => format!("script {script}"),
            _ => return false,
        };
        let mut recorded = self.0.lock();
        // The guard and the agent can both report one kill.
        let pause = if kind == "kill" { REPEAT_AFTER / REPETITIONS as u32 } else { Duration::ZERO };
        let times = recorded.entry(kind).or_default();
        times.retain(|at| now.since(*at) < REPEAT_AFTER);
        let is_repeated =
            times.len() >= REPETITIONS || times.last().is_some_and(|at| now.since(*at) < pause);
        if !is_repeated {
            times.push(now);
        }
        is_repeated
    }
}
