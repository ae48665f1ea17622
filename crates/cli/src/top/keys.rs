//! The keys of `howdah top` that run commands.

use ratatui::crossterm::event::KeyCode;

use super::screen::Screen;

/// The keys and their meanings, for the help.
pub const HELP: [(&str, &str); 19] = [
    ("↑ ↓", "select a member"),
    ("enter", "explain who leads, and why"),
    ("h", "history and outages"),
    ("d", "problems and remedies"),
    ("l", "logs of the member"),
    ("c", "connect to the member with psql"),
    ("s", "switch over to the member"),
    ("F", "fail over to the member"),
    ("r", "restart the member's PostgreSQL"),
    ("f", "fence or unfence the member"),
    ("R", "copy the member's data again"),
    ("p", "pause or resume"),
    ("x", "cancel the statement of a blocking session"),
    ("X", "end a blocking session"),
    ("b", "incremental backup"),
    ("B", "full backup"),
    ("L", "list the backups"),
    ("?", "show or hide this help"),
    ("q", "quit"),
];

/// What precedes a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caution {
    /// It changes nothing, or asks for confirmation.
    None,
    /// Its preconditions are shown.
    DryRun,
    Question,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Command {
    pub args: Vec<String>,
    pub caution: Caution,
}

pub fn command(key: KeyCode, screen: &Screen) -> Option<Command> {
    let member = screen.member();
    let name = member.map(|row| row.name.as_str());
    // If the leader is selected, the best candidate takes over.
    let to = |command| match member.filter(|row| !row.leads) {
        Some(member) => vec![command, "--candidate", &member.name],
        None => vec![command],
    };
    let key = if key == KeyCode::Enter { '\n' } else { key.as_char()? };
    let (args, caution) = match key {
        '\n' => (vec!["explain"], Caution::None),
        'h' => (vec!["history", "--extended"], Caution::None),
        'd' => (vec!["doctor"], Caution::None),
        'l' => (vec!["logs", name?], Caution::None),
        'c' => (vec!["psql", "--member", name?], Caution::None),
        's' => (to("switchover"), Caution::DryRun),
        'F' => (to("failover"), Caution::DryRun),
        'r' => (vec!["restart", name?], Caution::None),
        'f' if member?.fenced => (vec!["unfence", name?], Caution::Question),
        'f' => (vec!["fence", name?], Caution::None),
        'R' => (vec!["reinit", name?], Caution::None),
        'p' => (vec![if screen.overview.paused { "resume" } else { "pause" }], Caution::Question),
        'b' => (vec!["backup", "run"], Caution::Question),
        'B' => (vec!["backup", "run", "--full"], Caution::Question),
        'L' => (vec!["backup", "list"], Caution::None),
        _ => return None,
    };
    Some(Command { args: args.into_iter().map(str::to_owned).collect(), caution })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn each_key_in_the_help_runs_a_valid_command() {
        let mut screen = Screen::default();
        screen.show(howdah_testkit::situations::named("healthy").overview());
        for _ in 0..2 {
            let keys = HELP
                .iter()
                .filter_map(|(key, _)| key.parse().ok())
                .filter(|key| !"?qxX".contains(*key));
            for key in keys.map(KeyCode::Char).chain([KeyCode::Enter]) {
                let args = command(key, &screen).unwrap().args;
                crate::commands::Cli::try_parse_from(["howdah".to_owned()].iter().chain(&args))
                    .unwrap();
            }
            screen.select(1);
        }
    }
}
