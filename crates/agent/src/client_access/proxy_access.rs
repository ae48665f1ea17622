//! Gives the proxy its permitted networks and PostgreSQL's certificate, and reports if it widens the access of clients.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_core::text::Diagnostic;
use howdah_node::clock;
use howdah_pgdata::conf::hba::{HBA_FILE, HbaMode};
use howdah_proxy::Proxy;

use crate::context::Context;

/// Certificates are renewed, and the lines of adopted data are edited, without a reload of the agent.
const INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>, proxy: Arc<Proxy>) {
    let mut configured = context.node.current_config.subscribe();
    let mut status = context.node.statuses.own_changes();
    loop {
        let config = configured.borrow_and_update().clone();
        proxy.set_allowlist(&config.proxy.allowlist);
        let admitted = status.borrow().admits_clients;
        let input = (context.clone(), proxy.clone());
        // This reads files and resolves a name. If it hangs, a reload must still change the networks.
        let read = howdah_os::spawn_blocking(move || read_files(&input.0, &input.1));
        let pause = async {
            let _ = read.await;
            tokio::time::sleep_until(clock::next_tick(INTERVAL)).await;
        };
        tokio::select! {
            Ok(()) = configured.changed() => {}
            () = async { drop(status.wait_for(|status| status.admits_clients != admitted).await) } => {}
            () = pause => {}
        }
    }
}

fn read_files(context: &Context, proxy: &Proxy) {
    let certificate = context.postgres.configuration.certificate_files().and_then(|files| {
        files.load().inspect_err(|why| tracing::debug!(%why, "the proxy has no certificate")).ok()
    });
    proxy.set_certificate(certificate.as_deref());
    let config = context.node.configured();
    let text = std::fs::read_to_string(config.postgresql.data_dir.join(HBA_FILE));
    if let Some(text) = text.ok().filter(|text| HbaMode::of(text).lets_clients_in()) {
        let line = config.line_that_proxy_widens(text.lines(), true);
        let problem = line.map(|line| Problem::ProxyWidensAccess(Diagnostic(line)));
        context.node.problems.set(Detector::ProxyAccess, problem);
    }
}
