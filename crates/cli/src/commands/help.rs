//! The list of commands in `howdah --help`, in groups.

use std::fmt::Write as _;

use clap::CommandFactory as _;

use super::Cli;

pub(crate) const GROUPS: [(&str, &str); 8] = [
    ("Every day", "list doctor top ui psql dsn switchover restart"),
    ("What has happened", "explain events history topology logs audit report"),
    ("Settings", "show-config edit-config apply reload config"),
    ("Backups and repairs", "backup restore failover reinit recover promote adopt"),
    ("Maintenance", "member upgrade drill pause resume fence unfence flush"),
    ("Access", "pki token rotate-passwords"),
    ("Installation", "demo init import migrate proxy ready haproxy pgbouncer"),
    ("This program", "version completions help"),
];

/// The service, the Helm chart and the packages call these. Only the manual lists them.
pub(crate) const FOR_PROGRAMS: [&str; 3] = ["run", "chart", "man"];

/// Lets the commands that ask no question accept `--yes`, so that a script need not know which ones do.
fn accepting_yes(command: clap::Command) -> clap::Command {
    if command.has_subcommands() {
        return command.mut_subcommands(accepting_yes);
    }
    if command.get_arguments().any(|arg| arg.get_id() == "yes") {
        return command;
    }
    command.arg(clap::Arg::new("yes").long("yes").hide(true).action(clap::ArgAction::SetTrue))
}

/// The command line, with the grouped list in place of clap's own.
pub fn command_line() -> clap::Command {
    // A width of 0 turns the line breaks off.
    let command =
        accepting_yes(Cli::command()).term_width(crate::output::wrap::columns().unwrap_or(0));
    let mut list = String::new();
    for (heading, names) in GROUPS {
        let _ = writeln!(list, "\n {heading}");
        for name in names.split(' ') {
            let about = command
                .find_subcommand(name)
                .and_then(|command| command.get_about())
                .map(ToString::to_string);
            let about = about.as_deref().unwrap_or("Print this text, or the help of a command");
            crate::output::wrap::push_wrapped(&mut list, &format!("  {name:<17} "), about);
        }
    }
    command.help_template(format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:{list}\nOptions:\n{{options}}{{after-help}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_accepts_yes() {
        command_line().debug_assert();
        for line in
            ["howdah member replace n2 --yes", "howdah pause --yes", "howdah fence n1 --yes"]
        {
            command_line().try_get_matches_from(line.split(' ')).expect(line);
        }
    }

    #[test]
    fn each_command_is_in_one_group() {
        let mut command = Cli::command();
        command.build();
        let mut visible: Vec<&str> = command
            .get_subcommands()
            .filter(|command| !command.is_hide_set())
            .map(clap::Command::get_name)
            .collect();
        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|(_, names)| names.split(' ')).chain(FOR_PROGRAMS).collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
