//! `howdah completions` and `howdah man`.

use std::fs;

use clap::{CommandFactory, ValueHint};

use super::Cli;
use crate::failure::{DONE, Failure};
use crate::output;

#[derive(Debug, clap::Args)]
pub struct ManArgs {
    /// Write one page per command to this directory (default: print the main page)
    #[arg(long)]
    pub dir: Option<std::path::PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct CompletionsArgs {
    /// Name of the shell
    #[arg(value_enum)]
    pub shell: clap_complete::Shell,
}

pub(super) fn completions(args: &CompletionsArgs) -> Result<u8, Failure> {
    let mut text = Vec::new();
    clap_complete::generate(
        args.shell,
        &mut without_file_names(Cli::command()),
        "howdah",
        &mut text,
    );
    output::print(&String::from_utf8_lossy(&text))?;
    Ok(DONE)
}

/// A shell offers the names of files for each value without a hint. Paths already have one.
fn without_file_names(command: clap::Command) -> clap::Command {
    let hint = |arg: clap::Arg| match arg.get_value_hint() {
        ValueHint::Unknown if arg.get_action().takes_values() => arg.value_hint(ValueHint::Other),
        _ => arg,
    };
    command.mut_args(hint).mut_subcommands(without_file_names)
}

pub(super) fn man(args: &ManArgs) -> Result<u8, Failure> {
    if let Some(dir) = &args.dir {
        fs::create_dir_all(dir).map_err(Failure::io(dir.display()))?;
        clap_mangen::generate_to(Cli::command(), dir).map_err(Failure::io(dir.display()))?;
        return Ok(DONE);
    }
    let mut text = Vec::new();
    let rendered = clap_mangen::Man::new(Cli::command()).render(&mut text);
    rendered.map_err(Failure::io("cannot render the manual page"))?;
    output::print(&String::from_utf8_lossy(&text))?;
    Ok(DONE)
}
