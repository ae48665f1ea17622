//! Runs the installed PostgreSQL programs, to let them judge a configuration. No server is started, and no file is
//! created.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::unistd::{Uid, User};

/// Returns a command that runs as the user that PostgreSQL runs as, because root must not run programs that another
/// user may have replaced.
pub(super) fn command(program: &Path, user: &User) -> Command {
    let mut command = Command::new(program);
    command.env("LC_ALL", "C").stdin(Stdio::null());
    if Uid::effective().is_root() {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).current_dir("/");
    }
    command
}

fn stdout(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The installed `postgres`.
pub(super) struct Server<'a> {
    pub(super) bin_dir: &'a Path,
    pub(super) user: &'a User,
}

/// Returns the names of the parameters that the installed server has, in lower case. `None` if it cannot be run.
pub(super) fn parameter_names(bin_dir: &Path, user_name: &str) -> Option<BTreeSet<String>> {
    let user = match Uid::effective() {
        uid if uid.is_root() => User::from_name(user_name),
        uid => User::from_uid(uid),
    };
    let user = user.ok().flatten().filter(|user| !user.uid.is_root() && bin_dir.is_absolute())?;
    let described = stdout(command(&bin_dir.join("postgres"), &user).arg("--describe-config"))?;
    let names = described.lines().filter_map(|line| line.split_once('\t'));
    Some(names.map(|(name, _)| name.to_ascii_lowercase()).collect())
}

impl Server<'_> {
    /// Lets the server read these parameters. Returns its message if it refuses them.
    pub(super) fn refusal(&self, parameters: &[(&str, &str)]) -> io::Result<Option<String>> {
        // A file in memory, because values can contain secrets, and arguments are visible to all users. A pipe is not
        // sufficient: the server reads the file twice.
        let mut file = File::from(memfd_create("postgresql.conf", MFdFlags::MFD_CLOEXEC)?);
        for (name, value) in parameters {
            let value = howdah_postgres::settings::quote(name, value).map_err(io::Error::other)?;
            writeln!(file, "{name} = {value}")?;
        }
        // With -C, the server prints a parameter and exits before it uses the data directory.
        let output = command(&self.bin_dir.join("postgres"), self.user)
            .args(["-C", "port", "--config-file=/proc/self/fd/0", "-D", "/"])
            .stdin(file)
            .output()?;
        let log = String::from_utf8_lossy(&output.stderr);
        Ok((!output.status.success()).then(|| messages(&log)))
    }

    /// The directory that `$libdir` stands for, if it can be found.
    pub(super) fn library_dir(&self) -> Option<PathBuf> {
        // Some distributions have pg_config only in a package for developers.
        let pg_config = self.bin_dir.join("pg_config");
        let printed = stdout(command(&pg_config, self.user).arg("--pkglibdir"));
        let program = self.bin_dir.join("postgres").canonicalize().ok()?;
        let prefix = program.parent()?.parent()?;
        let usual =
            ["lib", "lib/postgresql", "lib64/pgsql", "lib/pgsql"].map(|dir| prefix.join(dir));
        let mut candidates =
            usual.into_iter().chain(printed.map(|dir| PathBuf::from(dir.trim_end())));
        // Every installation has this library.
        candidates.find(|dir| dir.join("plpgsql.so").is_file())
    }
}

/// Returns the messages in the server's log, without their prefixes and without those about the temporary file.
fn messages(log: &str) -> String {
    let texts = log.lines().map(|line| line.split_once(":  ").map_or(line, |(_, text)| text));
    let texts = texts.filter(|text| {
        !text.contains("postgresql.auto.conf") && !text.ends_with("contains errors")
    });
    let texts = texts.map(|text| text.split(" in file \"/proc/").next().unwrap_or(text));
    texts.map(|text| text.trim_end_matches('.')).collect::<Vec<_>>().join(": ")
}
