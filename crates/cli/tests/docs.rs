//! Checks that docs/cli.md is up to date.

use std::path::Path;

use clap::CommandFactory;

#[test]
fn command_line_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/cli.md");
    let generated = howdah_cli::docs::markdown();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &generated).unwrap();
    }
    let current = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(generated == current, "docs/cli.md is out of date; run this test with UPDATE_DOCS=1");
}

#[test]
fn every_command_has_an_example() {
    let mut commands = vec![howdah_cli::commands::Cli::command()];
    while let Some(command) = commands.pop() {
        let subcommands: Vec<_> =
            command.get_subcommands().filter(|c| !c.is_hide_set()).cloned().collect();
        if subcommands.is_empty() {
            let text = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
            assert!(text.contains("Examples:"), "{} has no example", command.get_name());
        }
        commands.extend(subcommands);
    }
}
