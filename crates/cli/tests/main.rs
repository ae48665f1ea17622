//! Tests of the command line. They are one program, because linking takes most of the build time.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod command_line;
mod config_command;
mod docs;
mod golden;
mod init;
mod manual;
mod pki;
mod socket;
mod wrong_usage;

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

/// A command that runs `howdah` in `dir`. It does not inherit the variables `HOWDAH_*`, which would configure it.
fn howdah(dir: &Path, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_howdah"));
    command.args(args).current_dir(dir).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HOWDAH_") {
            command.env_remove(name);
        }
    }
    command
}

/// Runs a command, and returns its exit code, stdout and stderr.
fn output(command: &mut Command) -> (i32, String, String) {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}
