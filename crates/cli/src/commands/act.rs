//! Shared by the commands that change something: confirmation, progress, and the exit code.

use std::io::{IsTerminal, Write};

use howdah_core::report::ClusterReport;
use howdah_rpc::control::Progress;
use tonic::Streaming;

use crate::args::Format;
use crate::client::Reached;
use crate::failure::{DONE, Failure, REFUSED};
use crate::follow::LOST_CONNECTION;
use crate::output::{self, progress, status};

/// How the user confirms a command.
pub(super) enum Confirm<'a> {
    /// By answering y or yes.
    Yes,
    /// By typing the cluster's name, because data may be lost.
    Type(&'a str),
}

/// Asks for confirmation on the terminal. Without a terminal, `--yes` is required.
pub(super) fn confirm(question: &str, how: &Confirm<'_>, yes: bool) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::Usage(format!(
            "{question} There is no terminal for an answer; confirm with --yes"
        )));
    }
    let hint = match how {
        Confirm::Yes => "[y/N]".to_owned(),
        Confirm::Type(name) => format!("Type the name of the cluster ({name}) to confirm"),
    };
    let mut stderr = std::io::stderr().lock();
    let asked = write!(stderr, "{} ", output::wrap::fitted(&format!("{question} {hint}:")))
        .and_then(|()| stderr.flush());
    asked.map_err(Failure::io("cannot ask for confirmation"))?;
    drop(stderr);
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).map_err(Failure::io("cannot read the answer"))?;
    if confirms(how, answer.trim()) {
        Ok(())
    } else {
        Err(Failure::Refused("not confirmed; nothing was changed".to_owned()))
    }
}

fn confirms(how: &Confirm<'_>, answer: &str) -> bool {
    match how {
        Confirm::Yes => matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes"),
        Confirm::Type(name) => answer == *name,
    }
}

/// Prints the table of members, unless the output is JSON or YAML.
pub(super) fn show_cluster(format: Format, reached: &Reached) -> Result<(), Failure> {
    match format {
        Format::Table => output::print(&status::list(&reached.status, false)),
        Format::Json | Format::Yaml => Ok(()),
    }
}

/// Fails if a name is unknown. Called before the command asks for confirmation or sends a request that names a member.
pub(super) fn members_exist(status: &ClusterReport, names: &[String]) -> Result<(), Failure> {
    let unknown = |name: &&String| status.member(name).is_none();
    match names.iter().find(unknown) {
        Some(name) if status.any_member(name).is_some() => {
            Err(Failure::Refused(format!("{name} is a witness, and has no PostgreSQL")))
        }
        Some(name) => Err(unknown_member(name)),
        None => Ok(()),
    }
}

pub(super) fn unknown_member(name: &str) -> Failure {
    Failure::Refused(format!("member {name} does not exist; see `howdah list`"))
}

/// Prints a line, unless the output is JSON or YAML.
pub(super) fn say(format: Format, line: &str) -> Result<(), Failure> {
    if format != Format::Table {
        return Ok(());
    }
    let mut text = String::new();
    output::push_line(&mut text, format_args!("{line}"));
    output::print(&text)
}

pub(super) fn say_lines(format: Format, text: &str) -> Result<(), Failure> {
    text.lines().try_for_each(|line| say(format, line))
}

/// Prints the steps until the last one. Returns `REFUSED` if the command was not completed.
pub(super) async fn follow(
    format: Format,
    dry_run: bool,
    stream: Streaming<Progress>,
) -> Result<u8, Failure> {
    Printer::new(format, dry_run).follow(stream).await
}

/// Prints the progress of one operation: a line for each step, or one document at the end.
pub(super) struct Printer {
    format: Format,
    view: progress::OperationView,
    is_finished: bool,
}

impl Printer {
    pub fn new(format: Format, dry_run: bool) -> Self {
        Self { format, view: progress::OperationView::new(dry_run), is_finished: false }
    }

    pub fn add(&mut self, step: &Progress) -> Result<(), Failure> {
        self.view.add(step);
        self.is_finished |= step.finished;
        if !step.text.is_empty() {
            say(self.format, &step.text)?;
        }
        if self.format == Format::Table && !step.checks.is_empty() {
            output::print(&progress::checks(&step.checks))?;
        }
        Ok(())
    }

    /// Adds the steps until the last one, and ends.
    pub async fn follow(mut self, mut stream: Streaming<Progress>) -> Result<u8, Failure> {
        // An error with a source comes from the connection, not from the member.
        let is_lost = |status: &tonic::Status| std::error::Error::source(status).is_some();
        while let Some(step) =
            stream.message().await.or_else(|why| if is_lost(&why) { Ok(None) } else { Err(why) })?
        {
            self.add(&step)?;
        }
        self.end()
    }

    /// Returns `REFUSED` if the operation was not completed.
    pub fn end(self) -> Result<u8, Failure> {
        output::print(&output::render_one_of_several(self.format, &self.view, String::new)?)?;
        if !self.is_finished {
            return Err(Failure::Error(LOST_CONNECTION.to_owned()));
        }
        Ok(if self.view.done() { DONE } else { REFUSED })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_loss_is_confirmed_only_by_the_exact_name() {
        assert!(confirms(&Confirm::Yes, "Y") && confirms(&Confirm::Yes, "yes"));
        assert!(!confirms(&Confirm::Yes, "") && !confirms(&Confirm::Yes, "demo"));
        assert!(confirms(&Confirm::Type("demo"), "demo"));
        assert!(!confirms(&Confirm::Type("demo"), "y"));
    }
}
