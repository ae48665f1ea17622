//! Begins a sequence in the cluster, and prints its steps. The members carry them out, also if this program ends.

use std::time::Duration;

use howdah_core::cluster::activity::sequence::{Sequence, SequenceStep};
use howdah_core::progress::{Ending, Progress};
use howdah_core::report::ClusterReport;
use howdah_core::text::list;
use howdah_rpc::control::BeginProcedureRequest;

use super::act::{Printer, say};
use crate::args::Format;
use crate::client::{self, Endpoints};
use crate::failure::{DONE, Failure};
use crate::follow::{LOST_CONNECTION, result};
use crate::wait::{Seen, until};

/// How long the client waits for a member that knows the progress.
const SILENCE_LIMIT: Duration = Duration::from_secs(120);

/// Returns `REFUSED` if the sequence was not begun, or if a step has failed. `status` names the members to ask.
pub(super) async fn run(
    format: Format,
    endpoints: &Endpoints,
    status: &ClusterReport,
    sequence: &Sequence,
) -> Result<u8, Failure> {
    let json = serde_json::to_string(sequence).map_err(|why| Failure::Error(why.to_string()))?;
    let first = sequence.steps.first().map_or("", |step| step.member.as_str());
    let mut client = client::reach_other(endpoints, status, first).await?.client;
    let begun =
        result(client.begin_procedure(BeginProcedureRequest { json }).await?.into_inner()).await?;
    if !begun.done {
        let mut printer = Printer::new(format, false);
        printer.add(&begun)?;
        return printer.end();
    }
    let mut watch = Watch { endpoints, status: status.clone(), sequence: sequence.clone() };
    let mut worst = DONE;
    for index in 0..sequence.steps.len() {
        worst = worst.max(watch.print_step(format, index).await?);
        if watch.sequence.stopped_at() == Some(index) {
            say_what_is_left_out(format, sequence, index)?;
            break;
        }
    }
    Ok(worst)
}

pub(super) fn say_what_is_left_out(
    format: Format,
    sequence: &Sequence,
    index: usize,
) -> Result<(), Failure> {
    let member = &sequence.steps[index].member;
    let rest = list(sequence.restarts_after(index));
    if rest.is_empty() {
        return Ok(());
    }
    say(format, &format!("Not restarted, because the step of {member} was not completed: {rest}"))
}

struct Watch<'a> {
    endpoints: &'a Endpoints,
    status: ClusterReport,
    /// The last known progress.
    sequence: Sequence,
}

impl Watch<'_> {
    async fn print_step(&mut self, format: Format, index: usize) -> Result<u8, Failure> {
        let mut printer = Printer::new(format, false);
        let has_begun = |step: &SequenceStep| step.start.is_some() || step.result.is_some();
        if let Some(announcement) = self.wait_for(index, has_begun).await?.announcement() {
            printer.add(&Progress::Step(announcement).into())?;
        }
        let ended = self.wait_for(index, |step| step.result.is_some()).await?;
        let Some(result) = ended.result.and_then(Result::transpose) else { return Ok(DONE) };
        printer
            .add(&Progress::Ended(Ending { result, leader: self.status.leader.clone() }).into())?;
        printer.end()
    }

    /// Asks any member for the progress, until the step with this index meets the condition.
    async fn wait_for(
        &mut self,
        index: usize,
        condition: impl Fn(&SequenceStep) -> bool,
    ) -> Result<SequenceStep, Failure> {
        let lost = || Seen::Stuck(Failure::Error(LOST_CONNECTION.to_owned()));
        let wanted =
            |sequence: &Sequence| sequence.steps.get(index).filter(|step| condition(step)).cloned();
        if let Some(step) = wanted(&self.sequence) {
            return Ok(step);
        }
        until(SILENCE_LIMIT, async || {
let Ok(reached) = client::reach_other(self.endpoints, &self.status, "").await else { return Ok(lost()); };
match reached.status.sequence.clone().filter(|_| reached.status.voters.has_quorum) {
    Some(found) if found.id == self.sequence.id => {
        (self.sequence, self.status) = (found, reached.status);
        Ok(wanted(&self.sequence).map_or(Seen::Working, Seen::Done))
    }
    Some(found) if found.id > self.sequence.id => {
                    let text = "the restart has ended, and another has begun; `howdah audit` shows the results";
        Err(Failure::Error(text.to_owned()))
    }
    _ => Ok(lost()),
} }).await
    }
}
