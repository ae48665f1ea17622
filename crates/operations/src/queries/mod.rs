//! The methods of the control API that only read the state of the cluster.

pub mod client_rules;
pub(crate) mod lost;
pub mod overview;
pub mod routes;

use std::sync::Arc;
use std::time::Duration;

use howdah_core::report::ClusterReport;
use howdah_core::status::ClusterView;
use howdah_core::{ClusterState, Epoch, message};
use howdah_node::{NodeHandle, clock};
use howdah_rpc::control::{Event, ExplainResponse, HistoryResponse, LogResponse, Timeline};
use howdah_rpc::convert;
use howdah_rpc::error_reason::ErrorReason;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The shortest time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// The present report and, with `watch`, each changed one.
pub(crate) fn reports(node: Arc<NodeHandle>, watch: bool) -> ReceiverStream<ClusterReport> {
    let (sender, receiver) = mpsc::channel(4);
    tokio::spawn(async move {
        let mut changes = node.changes();
        let mut last = None;
        while !sender.is_closed() {
            let report = node.report();
            if last.as_ref() != Some(&report) {
                if sender.send(report.clone()).await.is_err() || !watch {
                    return;
                }
                last = Some(report);
            }
            changes.next().await;
            tokio::time::sleep(REPORT_INTERVAL).await;
        }
    });
    ReceiverStream::new(receiver)
}

/// The events that are kept and, with `follow`, each new one.
pub(crate) fn events(node: &NodeHandle, follow: bool) -> ReceiverStream<Event> {
    let (sender, receiver) = mpsc::channel(64);
    let mut applied = node.log.applied();
    tokio::spawn(async move {
        // The index of the last event that the client has received.
        let mut sent = 0;
        while !sender.is_closed() {
            let state = applied.borrow_and_update().state.clone();
            for event in state.events.iter().filter(|event| event.index > sent) {
                if sender.send(event.into()).await.is_err() {
                    return;
                }
            }
            sent = state.events.back().map_or(sent, |event| event.index.max(sent));
            if !follow || applied.changed().await.is_err() {
                return;
            }
        }
    });
    ReceiverStream::new(receiver)
}

pub(crate) fn history(state: &ClusterState) -> HistoryResponse {
    HistoryResponse {
        changes: state.changes.iter().map(|recorded| convert::change(state, recorded)).collect(),
        outages: state.journal.outages.iter().map(Into::into).collect(),
        drills: state.journal.drills.iter().map(Into::into).collect(),
    }
}

/// Epoch 0 means the present one.
pub(crate) fn explain(view: &ClusterView<'_>, epoch: Epoch) -> Result<ExplainResponse, Status> {
    let unknown = || {
        let text = format!("epoch {epoch} is not in the history; see `howdah history`");
        ErrorReason::NoSuchEpoch.status(text)
    };
    let explained = message::explain::explain_view(view, epoch, clock::rfc3339);
    let (change, mut lines) = explained.ok_or_else(unknown)?;
    let not_writable = view.why_not_writable().filter(|_| epoch == Epoch(0));
    lines.extend(not_writable.map(|why| format!("The cluster accepts no writes: {why}.")));
    Ok(ExplainResponse {
        change: change.map(|recorded| convert::change(view.state, recorded)),
        lines,
    })
}

/// How far this member has applied the replicated log, a checksum of its state, and the recorded timelines. `howdah
/// doctor` compares the members with it.
pub(crate) fn log(node: &NodeHandle) -> Result<LogResponse, Status> {
    let applied = node.log.applied().borrow().clone();
    let timelines = applied.state.timelines.recorded.iter().map(|(timeline, record)| {
        let parent = record.parent.unwrap_or_default();
        let timeline = timeline.0;
        let epoch = record.epoch.0;
        Timeline { timeline, epoch, parent: parent.timeline.0, fork_lsn: parent.end.0 }
    });
    Ok(LogResponse {
        member: node.me.0.clone(),
        applied_index: applied.index,
        state_checksum: applied.checksum().map_err(|why| Status::internal(why.to_string()))?,
        timelines: timelines.collect(),
    })
}
