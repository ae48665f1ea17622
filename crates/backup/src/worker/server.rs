//! Runs the engine's server: on the leader while a standby takes a backup, and always on the member that has the store.

use std::collections::BTreeSet;
use std::time::SystemTime;

use howdah_core::MemberName;
use howdah_core::cluster::backup::StoreTask;
use howdah_core::status::ClusterView;
use howdah_pki::files::{Stamps, stamps};
use howdah_rpc::access::Access;
use tokio::time::sleep;

use super::{TICK, Worker};
use crate::{Engine as _, pgbackrest};

impl Worker {
    pub(super) async fn serve(&self) {
        // The server reads its certificate and its key only when it starts.
        let wanted = |view: &ClusterView<'_>| {
            let members = Some(self.clients(view)).filter(|clients| !clients.is_empty())?;
            Some((
                members,
                self.certificate_expiry(),
                view.state.archive_group(),
                view.state.backups.key.clone(),
            ))
        };
        let mut last_failure = String::new();
        loop {
            let served = self.node.until(wanted).await;
            let server = async {
                // Each client names the configuration file of its store, so any of them suits the server.
                let of_second = self.second.as_ref().map(|second| second.engine());
                match self.engine().or_else(|why| of_second.unwrap_or(Err(why))) {
                    Ok(engine) => engine.serve(&served.0).await,
                    Err(why) => why,
                }
            };
            tokio::select! {
                () = self.node.until(|view| (wanted(view).as_ref() != Some(&served)).then_some(())) => {}
                () = self.until_server_is_outdated() => tracing::info!("pgBackRest was replaced; restarting its server"),
                why = server => {
                    if std::mem::replace(&mut last_failure, why.0) != last_failure {
                        tracing::warn!(why = last_failure, "cannot serve backups to other members");
                    }
                    sleep(TICK).await;
                }
            }
        }
    }

    /// pgBackRest refuses a client of another version. A backup that is running keeps the processes that it has.
    async fn until_server_is_outdated(&self) {
        self.until_program_is_replaced(self.program_stamp().await).await;
        self.node.until(|view| view.state.backups.running.is_none().then_some(())).await;
    }

    /// Tells the other members which version of pgBackRest this one has.
    pub(super) async fn publish_version(&self) {
        loop {
            let stamp = self.program_stamp().await;
            let version = pgbackrest::version(&self.config.program).await;
            self.publish(|facts| facts.version = version);
            self.until_program_is_replaced(stamp).await;
        }
    }

    async fn until_program_is_replaced(&self, stamp: Option<Stamps>) {
        while self.program_stamp().await == stamp {
            sleep(TICK * 5).await;
        }
    }

    async fn program_stamp(&self) -> Option<Stamps> {
        let program = self.config.program.clone();
        let read = move || {
            // A name without a directory is searched in `PATH`. Joining leaves an absolute path as it is.
            let dirs = std::env::var_os("PATH").unwrap_or_default();
            stamps(std::env::split_paths(&dirs).map(|dir| dir.join(&program)))
        };
        howdah_os::spawn_blocking(read).await.ok()
    }

    fn certificate_expiry(&self) -> Option<[SystemTime; 2]> {
        let Access::Tls(store) = &self.node.access else { return None };
        let loaded = store.current();
        Some([loaded.cert.not_after, loaded.ca.not_after])
    }

    /// pgBackRest knows a client by this name. A CA is free to choose it, or to leave it out.
    pub(super) fn certificate_name(&self) -> String {
        let Access::Tls(store) = &self.node.access else { return String::new() };
        store
            .current()
            .cert
            .common_name
            .clone()
            .filter(|name| !name.contains('='))
            .unwrap_or_default()
    }

    /// The common names of the members that need the server.
    fn clients(&self, view: &ClusterView<'_>) -> BTreeSet<String> {
        let run = view
            .state
            .backups
            .running
            .as_ref()
            .filter(|run| matches!(run.task, StoreTask::Backup { .. }));
        let runner = run.filter(|_| view.leader() == Some(view.me)).map(|run| &run.runner);
        let is_host = self.config.stores().any(|store| store.host() == Some(view.me));
        let members = view
            .state
            .members
            .keys()
            .filter(|name| *name != view.me && (is_host || runner == Some(name)));
        let common_name = |name: &MemberName| {
            let facts = view.status_of(name).and_then(|(status, _)| status.backups.clone());
            facts.and_then(|facts| facts.certificate_name).unwrap_or_else(|| name.0.clone())
        };
        members.map(common_name).filter(|name| !name.is_empty()).collect()
    }
}
