//! Names the work of clients that a command would end, and lets the operator wait for it.

use std::io::IsTerminal as _;
use std::time::Duration;

use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberReport, MemberState};

use super::act::{self, Confirm, say};
use crate::args::Global;
use crate::client;
use crate::failure::Failure;

const POLL: Duration = Duration::from_secs(2);

/// One sentence for each piece of work on the members whose sessions end.
pub(super) fn of(
    status: &ClusterReport,
    is_concerned: impl Fn(&MemberReport) -> bool,
) -> Vec<String> {
    let reachable = status.members.iter().filter(|member| member.state != MemberState::Unreachable);
    let mut sentences = Vec::new();
    for member in reachable.filter(|member| is_concerned(member)) {
        let work = member.facts.long_work.iter();
        sentences.extend(work.map(|work| format!("on {}, this ends {work}", member.name)));
    }
    sentences
}

/// Returns whether there is such work.
pub(super) fn name(status: &ClusterReport, is_concerned: impl Fn(&MemberReport) -> bool) -> bool {
    let sentences = of(status, is_concerned);
    sentences.iter().for_each(|sentence| crate::output::warn(sentence));
    !sentences.is_empty()
}

/// The confirmation of a command that ends sessions. With `--yes`, the work is only named.
pub(super) async fn confirm(
    global: &Global,
    (question, how, yes): (&str, &Confirm<'_>, bool),
    is_concerned: impl Fn(&MemberReport) -> bool,
) -> Result<(), Failure> {
    let endpoints = client::endpoints(global)?;
    let status = async || client::reach(&endpoints).await.map(|reached| reached.status);
    let has_work = name(&status().await?, &is_concerned);
    act::confirm(question, how, yes)?;
    if yes || !has_work || !std::io::stdin().is_terminal() {
        return Ok(());
    }
    if act::confirm("End this work now? Otherwise the command waits for it.", &Confirm::Yes, false)
        .is_ok()
    {
        return Ok(());
    }
    say(global.output, "Waiting until that work has ended. Ctrl-C cancels the command.")?;
    while !of(&status().await?, &is_concerned).is_empty() {
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
