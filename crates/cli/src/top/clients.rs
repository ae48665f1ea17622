//! The clients of the primary in `howdah top`, and the keys that end a blocking session.

use std::io::{Result, Write as _, stdout};

use howdah_api::ui::session_action;
use howdah_core::report::overview::{BlockerRow, ClientFigure, ClientsPart};
use howdah_core::status::HISTORY_POINTS;
use howdah_core::text::plain;
use howdah_rpc::control::ActionRequest;

use super::{confirm, read_line};
use crate::failure::Failure;
use crate::follow::Follower;

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Each character of a graph stands for this many points.
const POINTS_PER_BAR: usize = 5;

/// The name, the value, and a graph of the last hour.
pub(super) fn figure(figure: &ClientFigure) -> String {
    let bars: Vec<_> = figure
        .history
        .rchunks(POINTS_PER_BAR)
        .rev()
        .map(|points| points.iter().copied().max().flatten())
        .collect();
    let scale = bars.iter().flatten().copied().max().unwrap_or(0).max(4) as usize;
    let bar = |value: &Option<u32>| {
        value.map_or(' ', |value| BARS[(value as usize * (BARS.len() - 1)).div_ceil(scale)])
    };
    let graph = bars.iter().map(bar).collect::<String>();
    let width = HISTORY_POINTS / POINTS_PER_BAR;
    let value = figure.value.map_or("-".to_owned(), |value| value.to_string());
    plain(&format!("   {:<18} {value:>6}  {graph:>width$}  {}", figure.name, figure.detail))
}

pub(super) fn blocker(blocker: &BlockerRow) -> String {
    format!("{} for {}, which {}", blocker.waiting, blocker.session, blocker.state)
}

/// Asks which session is meant, and whether to end it or to cancel its statement.
pub(super) async fn end_blocker(
    members: &Follower,
    clients: &ClientsPart,
    only_statement: bool,
) -> Result<()> {
    let is_possible =
        |row: &&BlockerRow| if only_statement { row.can_be_canceled } else { row.can_be_ended };
    let possible: Vec<_> = clients.blockers.iter().filter(is_possible).collect();
    for it in &possible {
        writeln!(stdout(), "\n{}\n  {}", plain(&blocker(it)), plain(&it.query))?;
    }
    let chosen = match possible[..] {
        [] if only_statement => {
            return writeln!(
                stdout(),
                "\nNo statement can be canceled safely; X ends a blocking session."
            );
        }
        [] => return writeln!(stdout(), "\nNo session that can be ended blocks others."),
        [only] => Some(only),
        _ => {
            let answer = read_line("\nNumber of the process: ").await?;
            possible.into_iter().find(|row| answer.trim().parse() == Ok(row.pid))
        }
    };
    let Some(chosen) = chosen else {
        return writeln!(stdout(), "This is not one of these processes.");
    };
    let what = if only_statement {
        "Cancel the statement of"
    } else {
        "Roll back the transaction, and end"
    };
    if !confirm(&format!("{what} process {}?", chosen.pid)).await? {
        return Ok(());
    }
    let run = async {
        let request = ActionRequest { query: session_action(chosen, only_statement) };
        let steps = members.fresh_client().await?.run_action(request).await?.into_inner();
        crate::follow::result(steps).await.map(|last| last.text)
    };
    writeln!(
        stdout(),
        "{}",
        plain(&run.await.unwrap_or_else(|failure: Failure| failure.to_string()))
    )
}
