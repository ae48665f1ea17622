//! Publishes this member's lines of `pg_hba`, and gives its proxy those of all members, the permitted networks and
//! PostgreSQL's certificate.

use std::sync::Arc;
use std::time::Duration;

use howdah_config::client_rules;
use howdah_core::status::Detector;
use howdah_node::clock;
use howdah_operations::rule_watch::RuleWatch;
use howdah_proxy::{Proxy, ServerRules};

use crate::context::Context;

/// Certificates are renewed, and the addresses of names change, without a reload of the agent.
const INTERVAL: Duration = Duration::from_secs(60);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>, proxy: Option<Arc<Proxy>>) {
    let mut configured = context.node.current_config.subscribe();
    let mut writes = context.postgres.configuration.writes();
    loop {
        let config = configured.borrow_and_update().clone();
        writes.mark_unchanged();
        if let Some(proxy) = &proxy {
            proxy.set_allowlist(&config.proxy.allowlist);
        }
        let input = (context.clone(), proxy.clone());
        // This reads files and resolves names. If it hangs, a reload must still change the networks.
        let read = howdah_os::spawn_blocking(move || read_files(&input.0, input.1.as_deref()));
        let pause = async {
            let _ = read.await;
            let _ = tokio::time::timeout_at(clock::next_tick(INTERVAL), writes.changed()).await;
        };
        tokio::select! {
            Ok(()) = configured.changed() => {}
            () = pause => {}
        }
    }
}

/// Runs until the agent ends.
pub async fn follow_other_members(context: Arc<Context>, proxy: Arc<Proxy>) {
    let node = &context.node;
    let mut rules = RuleWatch::new(proxy, node.access.clone());
    let mut asked = Vec::new();
    loop {
        let others = |view: &howdah_core::status::ClusterView<'_>| {
            let others = view.state.members.iter().filter(|(name, _)| *name != view.me);
            let addresses: Vec<_> =
                others.map(|(_, member)| member.control_address.clone()).collect();
            (addresses != asked).then_some(addresses)
        };
        asked = node.until(others).await;
        rules.ask(&asked);
    }
}

fn read_files(context: &Context, proxy: Option<&Proxy>) {
    // An earlier reading must not overwrite the result of a later one.
    static ONE_AT_A_TIME: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _locked = ONE_AT_A_TIME.lock();
    let (node, configuration) = (&context.node, &context.postgres.configuration);
    if let Some(proxy) = proxy {
        let certificate = configuration.certificate_files().and_then(|files| {
            files
                .load()
                .inspect_err(|why| tracing::debug!(%why, "the proxy has no certificate"))
                .ok()
        });
        proxy.set_certificate(certificate.as_deref());
    }
    let lines = match configuration.lines_for_clients() {
        Ok(lines) => lines,
        Err(why) => return tracing::warn!(%why, "cannot give the proxies the lines of pg_hba"),
    };
    let config = node.configured();
    let rules = client_rules(lines.iter().map(String::as_str), config.members_roles(), true);
    node.problems.set(Detector::ProxyAccess, config.proxy_access_problem(&rules, true));
    if node.statuses.client_rules.borrow().as_ref() != Some(&rules) {
        if let Some(proxy) = proxy {
            proxy.set_rules(node.me.clone(), ServerRules::new(rules.clone(), None));
        }
        node.statuses.client_rules.send_replace(Some(rules));
    }
}
