//! Starts the tasks that work for the whole cluster. A witness runs them, too, and has no `postgres`.

use std::sync::Arc;

use howdah_apply_file::kubernetes;
use howdah_node::NodeHandle;
use howdah_operations::local::Local;
use howdah_operations::scheduler;
use howdah_postgres::local::LocalPostgres;

pub(crate) fn start(node: &Arc<NodeHandle>, postgres: Option<Arc<LocalPostgres>>) {
    node.spawn_work("scheduled operations", node.clone(), scheduler::run);
    keep_in_force(node, postgres.clone());
    if let Some(postgres) = postgres {
        node.spawn_work("migrations", (node.clone(), postgres.clone()), howdah_migration::run);
        node.spawn_work("failback", node.clone(), scheduler::run_failbacks);
        node.spawn_work("scheduled drills", (node.clone(), postgres), scheduler::run_drills);
    }
    if let Some(webhook) = node.config.webhook.clone() {
        node.tasks.spawn("notifications", (node.clone(), webhook), howdah_notifications::run);
    }
}

/// Starts the tasks for `apply_file` and for Kubernetes.
fn keep_in_force(node: &Arc<NodeHandle>, postgres: Option<Arc<LocalPostgres>>) {
    let config = &node.config;
    let tasks = &node.tasks;
    if config.finds_zone() {
        tasks.spawn("zone of the pod", node.clone(), kubernetes::pod::find_zone);
    }
    if config.labels_pods {
        tasks.spawn("placement of the pod", node.clone(), kubernetes::placement::run);
    }
    if config.labels_pods && !config.is_witness {
        tasks.spawn("labels of the pods", node.clone(), kubernetes::labels::run);
    }
    if let Some(file) = config.apply_file.clone() {
        node.spawn_work(
            "apply_file",
            (Local { node: node.clone(), postgres }, file),
            howdah_apply_file::run,
        );
        if !config.pgbouncer.addresses.is_empty() && !config.is_witness {
            tasks.spawn("poolers of the pod", node.clone(), kubernetes::pod::watch_poolers);
        }
    }
}
