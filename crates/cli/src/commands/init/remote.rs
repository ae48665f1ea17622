//! The option `--install`: checks machines and installs members through ssh, and waits until they are ready.
//!
//! A machine gets one script for `sh`, which contains the member's files. Its login shell, which can be any, sees only a few words.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use howdah_core::text::shell_word;
use tokio::time::Instant;

use super::MemberArg;
use super::install::{HOME, Installation, set_owners};
use crate::client::Endpoints;
use crate::commands::ready::ask_member;
use crate::failure::Failure;
use crate::wait::{Seen, until};

const ON_MACHINE: &str = include_str!("on_machine.sh");
/// A copy of existing data can take longer, and continues without this command.
const READY_LIMIT: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Not all members of this cluster have been installed yet.
    NewCluster,
    /// The cluster may be in use, so a member keeps the files that it has.
    Repetition,
    NewMachine,
}

/// It no longer needs the member's files.
pub struct MachineCheck<'a> {
    member: &'a MemberArg,
    script: String,
}

impl<'a> MachineCheck<'a> {
    pub fn of(machine: &'a Installation, purpose: Purpose) -> Result<Self, Failure> {
        Ok(Self { member: &machine.member, script: machine.script("check_machine", purpose)? })
    }
}

/// Checks all machines, and changes none.
pub fn check(all: &[Installation], purpose: Purpose) -> Result<(), Failure> {
    let checks = all.iter().map(|machine| MachineCheck::of(machine, purpose));
    run_checks(&checks.collect::<Result<Vec<_>, _>>()?)
}

pub fn run_checks(all: &[MachineCheck<'_>]) -> Result<(), Failure> {
    let mut unfit = Vec::new();
    for MachineCheck { member, script } in all {
        say(&format!("Checking {} on {}", member.name, member.host));
        if !member.run_as_root(script, io::stderr())? {
            unfit.push(&*member.name);
        }
    }
    if unfit.is_empty() {
        return Ok(());
    }
    Err(Failure::Error(format!(
        "{} cannot be installed, and no machine was changed; correct the error above, and repeat the command",
        unfit.join(", ")
    )))
}

pub fn install(all: &[Installation], purpose: Purpose) -> Result<(), Failure> {
    for machine in all {
        let name = &machine.member.name;
        say(&format!("Installing {name} on {}", machine.member.host));
        let script = machine.script("install_member", purpose)?;
        // The standard output is for the result, which a program may read.
        if !machine.member.run_as_root(&script, io::stderr())? {
            return Err(Failure::Error(format!(
                "the installation of {name} is not complete; correct the error above, and repeat the command, which continues there"
            )));
        }
    }
    Ok(())
}

/// Waits for the member at each address.
pub async fn wait_until_ready(members: &Endpoints) -> Result<(), Failure> {
    let began = Instant::now();
    for address in &members.addresses {
        say(&format!("Waiting until {address} is ready"));
        let endpoint = Endpoints { addresses: vec![address.clone()], ..members.clone() };
        until(READY_LIMIT.saturating_sub(began.elapsed()), async || {
let Some(why) = ask_member(&endpoint).await else { return Ok(Seen::Done(())) };
Ok(Seen::Stuck(Failure::Error(format!(
                "the installation is complete, but {address} is not ready yet: {why}; run `howdah doctor` as root on that \
                 machine, or repeat the command to wait longer"
)))) }).await?;
    }
    Ok(())
}

impl MemberArg {
    /// Returns whether the script has succeeded.
    pub fn run_as_root(&self, script: &str, output: impl Into<Stdio>) -> Result<bool, Failure> {
        if self.login == "root" {
            return self.ssh("sh", Some(script), output);
        }
        // sudo may ask for a password, so the script cannot arrive on the input of the same session.
        let file = format!("/tmp/howdah-install-{:032x}", rand::random::<u128>());
        Ok(self.ssh(
            &format!("sh -c 'umask 077; set -C; cat >{file}'"),
            Some(script),
            io::stderr(),
        )? && self.ssh(
            &format!("sh -c 'trap \"rm -f {file}\" EXIT HUP INT TERM; sudo /bin/sh {file}'"),
            None,
            output,
        )?)
    }

    /// Without `input`, the command gets the terminal.
    fn ssh(
        &self,
        command: &str,
        input: Option<&str>,
        output: impl Into<Stdio>,
    ) -> Result<bool, Failure> {
        let mut ssh = Command::new("ssh");
        ssh.args([
            if input.is_some() { "-T" } else { "-tt" },
            "-oRemoteCommand=none",
            "-oConnectTimeout=30",
            "-oLogLevel=error",
        ])
        .args([&format!("{}@{}", self.login, self.host), command])
        .stdin(if input.is_some() { Stdio::piped() } else { Stdio::inherit() })
        .stdout(output);
        let mut ssh = ssh.spawn().map_err(Failure::io("cannot run ssh"))?;
        let is_sent = ssh
            .stdin
            .take()
            .zip(input)
            .is_none_or(|(mut to, text)| to.write_all(text.as_bytes()).is_ok());
        Ok(ssh.wait().map_err(Failure::io("cannot wait for ssh"))?.success() && is_sent)
    }
}

impl Installation {
    /// The call comes last, so a script that arrives incomplete does nothing.
    fn script(&self, function: &str, purpose: Purpose) -> Result<String, Failure> {
        let files = self.dir.join(&self.member.name);
        let path = |path: &Path| path.components().as_path().display().to_string();
        let variables = [
            ("name", self.member.name.clone()),
            ("home", HOME.to_owned()),
            ("raft_dir", path(&self.raft_dir)),
            ("data_dir", self.data_dir.as_deref().map(path).unwrap_or_default()),
            ("port", self.postgres_port.map(|port| port.to_string()).unwrap_or_default()),
            ("is_new_cluster", (purpose == Purpose::NewCluster).to_string()),
            ("may_replace", (purpose != Purpose::Repetition).to_string()),
        ];
        let functions = [
            (
                "write_files",
                write_files(&files, Path::new(".")).map_err(Failure::io(files.display()))?,
            ),
            ("set_owners", set_owners(".").into()),
            ("prepare_and_start", self.prepare_and_start()),
        ];
        let variables =
            variables.map(|(name, value)| format!("{name}={}\n", shell_word(&value))).concat();
        let functions = functions
            .map(|(name, lines)| format!("{name}() {{\n{}\n}}\n", lines.join("\n")))
            .concat();
        Ok(format!("{ON_MACHINE}{variables}{functions}{function} </dev/null\n"))
    }
}

/// The commands that create the contents of `root.join(dir)`. `echo` is a part of the shell, so no key is an argument of a process.
pub fn write_files(root: &Path, dir: &Path) -> io::Result<Vec<String>> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(root.join(dir))? {
        let path = dir.join(entry?.file_name());
        let source = root.join(&path);
        let name = shell_word(&path.display().to_string());
        if source.is_dir() {
            lines.push(format!("mkdir {name}"));
            lines.extend(write_files(root, &path)?);
        } else {
            lines.push(format!("echo {} | base64 -d >{name}", STANDARD.encode(fs::read(&source)?)));
        }
        let mode = std::os::unix::fs::MetadataExt::mode(&source.metadata()?) & 0o755;
        lines.push(format!("chmod {mode:o} {name}; chown postgres: {name}"));
    }
    Ok(lines)
}

fn say(text: &str) {
    // If stderr is closed, the text is lost.
    let _ = writeln!(io::stderr(), "{text}");
}
