//! The program `howdah`. Its code is in the library, so that tests can use it.

use std::process::ExitCode;

use clap::FromArgMatches as _;
use howdah_cli::commands::{Cli, habits, help};

/// Must not start a thread or a runtime, because `howdah run` forks.
fn main() -> ExitCode {
    howdah_cli::output::wrap::fit_terminal();
    let parsed =
        help::command_line().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches));
    match parsed {
        Ok(cli) => howdah_cli::commands::dispatch(cli),
        Err(error) => habits::report(&error),
    }
}
