//! Output of `history` and `drill`: changes of leader, outages and drills in one list.

use howdah_core::message::precise_duration;
use howdah_rpc::control::{Change, DrillResult, HistoryResponse, Outage};
use serde::Serialize;

use super::changes::{ChangeView, EventView};
use super::{aligned_time, lsn, push_line, table, time, wrap};

/// An outage without a change of leader, and a drill, have the fields of a change too.
pub struct Entry<'a> {
    change: Change,
    outage: Option<&'a Outage>,
    drill: Option<&'a DrillResult>,
}

impl Entry<'_> {
    pub fn is_change(&self) -> bool {
        !matches!(&*self.change.kind, "outage" | "drill")
    }
}

/// Oldest first. An outage belongs to the change of leader that has ended it.
pub fn entries(history: &HistoryResponse) -> Vec<Entry<'_>> {
    let ends = |change: &Change, outage: &Outage| {
        outage.from_epoch < change.epoch && change.epoch == outage.to_epoch
    };
    let changes = history.changes.iter().map(|change| Entry {
        change: change.clone(),
        outage: history.outages.iter().find(|outage| ends(change, outage)),
        drill: None,
    });
    let other = |kind: &str, (from, to): (&String, &String), epoch, at_ms, reason: &String| {
        let kind = kind.to_owned();
        let from = from.clone();
        let to = to.clone();
        let reason = reason.clone();
        Change { kind, from, to, epoch, at_ms, reason, ..Change::default() }
    };
    let alone = history
        .outages
        .iter()
        .filter(|outage| !history.changes.iter().any(|change| ends(change, outage)));
    let outages = alone.map(|lone| {
        let change =
            other("outage", (&lone.from, &lone.to), lone.to_epoch, lone.began_ms, &lone.cause);
        Entry {
            change: Change { loss: lone.loss.clone(), ..change },
            outage: Some(lone),
            drill: None,
        }
    });
    let drills = history.drills.iter().map(|result| {
        let ended_ms = result.began_ms.saturating_add(result.rejoin_ms);
        Entry {
            change: other(
                "drill",
                (&result.from, &result.to),
                result.epoch,
                ended_ms,
                &result.text,
            ),
            outage: None,
            drill: Some(result),
        }
    });
    let mut entries: Vec<_> = changes.chain(outages).chain(drills).collect();
    // The clocks of the members can differ, but epochs are in order.
    entries.sort_by_key(|entry| (entry.change.epoch, !entry.is_change(), entry.change.at_ms));
    entries
}

#[derive(Debug, Serialize)]
pub struct EntryView {
    #[serde(flatten)]
    change: ChangeView,
    outage: Option<OutageView>,
    drill: Option<DrillView>,
}

#[derive(Debug, Serialize)]
struct OutageView {
    began: String,
    duration_ms: u64,
    /// It can have been shorter.
    estimate: bool,
    cause: String,
    loss: String,
    steps: Vec<EventView>,
}

/// [`DrillResult`] describes the fields.
#[derive(Debug, Serialize)]
pub struct DrillView {
    kind: String,
    passed: bool,
    failure: Option<String>,
    began: String,
    from: String,
    to: Option<String>,
    outage_ms: u64,
    commits: u64,
    lost: u64,
    rejoin_ms: Option<u64>,
}

impl From<&Entry<'_>> for EntryView {
    fn from(entry: &Entry<'_>) -> Self {
        let outage = entry.outage.map(|outage| OutageView {
            began: time(outage.began_ms),
            duration_ms: outage.duration_ms,
            estimate: outage.estimate,
            cause: outage.cause.clone(),
            loss: outage.loss.clone(),
            steps: outage.steps.iter().map(EventView::from).collect(),
        });
        Self {
            change: ChangeView::from(&entry.change),
            outage,
            drill: entry.drill.map(DrillView::from),
        }
    }
}

impl From<&DrillResult> for DrillView {
    fn from(drill: &DrillResult) -> Self {
        let present = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        Self {
            kind: drill.kind.clone(),
            passed: drill.failure.is_empty(),
            failure: present(&drill.failure),
            began: time(drill.began_ms),
            from: drill.from.clone(),
            to: present(&drill.to),
            outage_ms: drill.outage_ms,
            commits: drill.commits,
            lost: drill.lost,
            rejoin_ms: Some(drill.rejoin_ms).filter(|ms| *ms > 0),
        }
    }
}

impl DrillView {
    pub fn text(&self) -> String {
        let mut text = "\n".to_owned();
        let never = || "no".to_owned();
        for (name, value) in [
            ("Drill", format!("{}, {}", self.kind, self.began)),
            (
                "Result",
                self.failure.as_ref().map_or("PASSED".to_owned(), |why| format!("FAILED: {why}")),
            ),
            ("Former leader", self.from.clone()),
            ("New leader", self.to.clone().unwrap_or("none".to_owned())),
            ("Without writes", precise_duration(self.outage_ms)),
            ("Commits", format!("{} acknowledged, {} lost", self.commits, self.lost)),
            (
                "Rejoined",
                self.rejoin_ms.map_or_else(never, |ms| format!("after {}", precise_duration(ms))),
            ),
        ] {
            push_line(&mut text, format_args!("{:16}{value}", format!("{name}:")));
        }
        text
    }
}

fn duration(outage: &Outage) -> String {
    format!(
        "{}{}",
        if outage.estimate { "at most " } else { "" },
        precise_duration(outage.duration_ms)
    )
}

/// What has happened, and what was lost. `howdah explain` says how the new leader was chosen.
fn reason(Entry { change, outage, .. }: &Entry<'_>) -> String {
    match outage {
        Some(outage) if !outage.loss.is_empty() => format!("{}; {}", outage.cause, outage.loss),
        Some(outage) => outage.cause.clone(),
        None => change.reason.clone(),
    }
}

/// The table has Patroni's columns, and more. With `extended`, the steps of each outage follow.
pub fn text(entries: &[Entry<'_>], extended: bool) -> String {
    let row = |entry: &Entry<'_>| {
        let change = &entry.change;
        let is_failover = change.kind == "election" && change.from != change.to;
        vec![
            if entry.is_change() { change.epoch.to_string() } else { String::new() },
            if change.timeline == 0 { String::new() } else { change.timeline.to_string() },
            lsn(change.fork_lsn),
            if is_failover { "failover".to_owned() } else { change.kind.clone() },
            time(change.at_ms / 1000 * 1000),
            change.to.clone(),
            entry.outage.map(duration).unwrap_or_default(),
            reason(entry),
        ]
    };
    let header = ["No.", "TL", "LSN", "Kind", "Timestamp", "New Leader", "Outage", "Reason"];
    let rows: Vec<_> = entries.iter().map(row).collect();
    let mut text = table(&header, &rows, &[0, 1, 2, 6]);
    for outage in entries.iter().filter_map(|entry| entry.outage).filter(|_| extended) {
        text.push('\n');
        push_line(&mut text, format_args!("Outage of {}: {}", duration(outage), outage.cause));
        let ended = (
            outage.began_ms.saturating_add(outage.duration_ms),
            format!("{} accepts writes; {}", outage.to, outage.loss),
        );
        let events = outage.steps.iter().map(|step| (step.at_ms, step.text.clone()));
        let mut steps: Vec<_> =
            events.chain([(outage.began_ms, "writes stopped".to_owned()), ended]).collect();
        steps.sort_by_key(|(at_ms, _)| *at_ms);
        steps.iter().for_each(|(at_ms, step)| {
            wrap::push_wrapped(&mut text, &format!("  {}  ", aligned_time(*at_ms)), step)
        });
    }
    text
}
