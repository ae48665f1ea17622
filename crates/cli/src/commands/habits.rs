//! Tips for command lines that users bring from other programs, such as `patronictl` and `psql`.

use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use howdah_core::text::{plain, shell_word};

use crate::failure;

/// The beginning of a command line, and what to run instead.
const COMMANDS: &[(&str, &str)] = &[
    ("config show", "howdah show-config"),
    ("config get", "howdah show-config"),
    ("config edit", "howdah edit-config"),
    ("config set", "howdah edit-config -s KEY=VALUE"),
    ("config reload", "howdah reload"),
    ("backup create", "howdah backup run"),
    ("backup now", "howdah backup run"),
    ("backup start", "howdah backup run"),
    ("backup full", "howdah backup run --full"),
    ("backup info", "howdah backup list"),
    ("backup status", "howdah backup list"),
    ("backup restore", "howdah restore"),
    ("member status", "howdah list"),
    ("member reinit", "howdah reinit MEMBER"),
    ("member restart", "howdah restart MEMBER"),
    ("members", "howdah list"),
    ("add", "howdah member add NAME=HOST"),
    ("remove", "howdah member remove MEMBER"),
    ("replace", "howdah member replace MEMBER"),
    ("query", "howdah psql -- -c SQL"),
    ("start", "systemctl start howdah"),
    ("stop", "systemctl stop howdah"),
    ("maintenance", "howdah pause"),
    ("logs -f", "journalctl -fu howdah"),
    ("logs --follow", "journalctl -fu howdah"),
];

/// A command that takes no such argument, and the command line that takes it as an option.
const OPTIONS: &[(&str, &str)] = &[
    ("switchover", "switchover --candidate"),
    ("failover", "failover --candidate"),
    ("promote", "switchover --candidate"),
    ("restore", "restore --at"),
    ("upgrade", "upgrade --to"),
    ("recover", "recover --lost"),
    ("dsn", "dsn -d"),
    ("psql", "psql -d"),
    ("edit-config", "edit-config -s"),
];

const NO_CLUSTER_NAME: &str =
    "unlike patronictl, howdah does not take the name of a cluster; use --endpoint or -c";

/// Prints clap's message: a usage error with its tip, or the text that `--help` or `--version` requests.
pub fn report(error: &clap::Error) -> ExitCode {
    let code = if error.use_stderr() { failure::USAGE } else { failure::DONE };
    // If printing fails, there is no other place to report it.
    let _ = error.print();
    let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    if let Some(tip) = tip(&words.collect::<Vec<_>>(), error) {
        eprintln!("\n  tip: {tip}");
    }
    ExitCode::from(code)
}

/// `words` is the command line that clap has refused, without the program.
fn tip(words: &[String], error: &clap::Error) -> Option<String> {
    let line = without_global_options(words);
    let is_unknown =
        matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument);
    let is_typed = |habit: &str| {
        let mut habit = habit.split(' ');
        line.first() == habit.next().as_ref() && habit.all(|word| line[1..].contains(&word))
    };
    if let Some((_, meant)) = COMMANDS.iter().find(|(habit, _)| is_unknown && is_typed(habit)) {
        return Some(format!("you may mean `{meant}`"));
    }
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidArg) else { return None };
    if error.kind() != ErrorKind::UnknownArgument {
        return None;
    }
    let command = *line.first()?;
    if word.starts_with('-') {
        return (command == "psql")
            .then(|| format!("options of psql follow two hyphens: `howdah psql -- {word}`"));
    }
    let Some((_, meant)) = OPTIONS.iter().find(|(name, _)| *name == command) else {
        return Some(NO_CLUSTER_NAME.to_owned());
    };
    let is_parameter =
        command == "edit-config" && word.split_once('=').is_some_and(|(key, _)| !is_setting(key));
    let meant = if is_parameter { "edit-config -p" } else { meant };
    Some(format!(
        "you may mean `howdah {meant} {}`;\n       {NO_CLUSTER_NAME}",
        shell_word(&plain(word))
    ))
}

fn without_global_options(words: &[String]) -> Vec<&str> {
    let mut rest = words.iter().map(String::as_str).peekable();
    while let Some(option) = rest.next_if(|word| word.starts_with('-')) {
        if !option.contains('=') {
            rest.next();
        }
    }
    rest.collect()
}

/// Whether this is a key of the cluster-wide settings, rather than a parameter of PostgreSQL.
fn is_setting(key: &str) -> bool {
    let prefixes = [
        "ttl",
        "synchronous_mode",
        "synchronous_node",
        "failover_",
        "failback_",
        "maximum_lag",
        "postgresql.",
        "backup.",
        "slots.",
    ];
    prefixes.iter().any(|prefix| key.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tip_for(line: &str) -> String {
        let words: Vec<String> = line.split(' ').map(|word| word.replace('~', " ")).collect();
        let all = std::iter::once("howdah".to_owned()).chain(words.clone());
        let error =
            crate::commands::help::command_line().try_get_matches_from(all).expect_err(line);
        tip(&words, &error).unwrap_or_default()
    }

    #[test]
    fn a_habit_gets_the_command_that_was_meant() {
        for (line, expected) in [
            ("switchover n2", "`howdah switchover --candidate n2`"),
            ("--endpoint db:7432 failover n3 --yes", "`howdah failover --candidate n3`"),
            ("restore 2030-05-01~14:30+02", "`howdah restore --at '2030-05-01 14:30+02'`"),
            ("edit-config work_mem=16MB", "`howdah edit-config -p 'work_mem=16MB'`"),
            ("edit-config ttl=10", "`howdah edit-config -s 'ttl=10'`"),
            ("logs n2 -f", "`journalctl -fu howdah`"),
            ("psql -X", "`howdah psql -- -X`"),
            ("list main", "the name of a cluster"),
        ] {
            assert!(tip_for(line).contains(expected), "{line}: {}", tip_for(line));
        }
        for (habit, meant) in COMMANDS {
            assert_eq!(tip_for(habit), format!("you may mean `{meant}`"));
        }
        assert_eq!(tip_for("list -w soon"), "");
    }
}
