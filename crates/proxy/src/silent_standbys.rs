//! Ends the sessions with a standby whose machine has failed.
//!
//! A standby has no lease whose end would reset them. That the cluster has lost contact with its agent is not sufficient,
//! because PostgreSQL can run without the agent. The proxy therefore also tries to connect to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::MemberName;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::connect;
use crate::lease_gate::LeaseGate;
use crate::route::Backend;
use crate::threads::Threads;

const PAUSE: Duration = Duration::from_secs(1);

/// A task for each standby that has sessions, although it is not known to serve clients.
#[derive(Debug, Default)]
pub struct SilentStandbys(Mutex<BTreeMap<MemberName, AbortHandle>>);

impl SilentStandbys {
    pub fn update(
        &self,
        members: &[Backend],
        gates: &BTreeMap<MemberName, Arc<LeaseGate>>,
        threads: &Threads,
    ) {
        let mut tasks = self.0.lock();
        let mut before = std::mem::take(&mut *tasks);
        for backend in members.iter().filter(|backend| !backend.serves) {
            let Some(gate) = gates.get(&backend.name).filter(|gate| gate.sessions() > 0) else {
                continue;
            };
            let begin = || threads.spawn(watch(backend.clone(), gate.clone()));
            tasks.insert(backend.name.clone(), before.remove(&backend.name).unwrap_or_else(begin));
        }
        before.values().for_each(AbortHandle::abort);
    }
}

async fn watch(backend: Backend, gate: Arc<LeaseGate>) {
    loop {
        if connect::is_silent(&backend.address).await
            && let count @ 1.. = gate.end_sessions()
        {
            tracing::warn!(
                "{} does not answer, so {count} sessions with it are reset",
                backend.name
            );
        }
        tokio::time::sleep(PAUSE).await;
    }
}
