//! The program `howdah`. Its code is in the library, so that tests can use it.

use std::process::ExitCode;

use clap::Parser;

/// Must not start a thread or a runtime, because `howdah run` forks.
fn main() -> ExitCode {
    match howdah_cli::commands::Cli::try_parse() {
        Ok(cli) => howdah_cli::commands::dispatch(cli),
        Err(error) => howdah_cli::args::report(&error),
    }
}
