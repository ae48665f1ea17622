//! Starts and controls Howdah's demo, on which the benchmarks run.

use std::io::Read;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use howdah_tests::process::{Process, process_tree};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Deserializer, Value};

use crate::binary;

/// A running demo. Dropping it stops all members.
pub struct Demo {
    child: Child,
    /// The document that the demo prints when the cluster is ready.
    pub access: Value,
    /// Path of the program.
    pub binary: PathBuf,
}

impl Drop for Demo {
    fn drop(&mut self) {
        if let Ok(pid) = i32::try_from(self.child.id()) {
            // The demo may have ended already.
            let _ = kill(Pid::from_raw(pid), Signal::SIGINT);
        }
        let _ = self.child.wait();
    }
}

/// The processes of one member, and its log.
pub struct Member {
    pub name: String,
    pub log: PathBuf,
    pub guard: i32,
    pub agent: i32,
    pub postmaster: i32,
}

impl Demo {
    /// Runs `howdah demo` with additional arguments, and waits until the cluster is ready.
    ///
    /// # Errors
    /// If the cluster does not start.
    pub fn start(arguments: &[&str]) -> Result<Self> {
        let binary = binary()?;
        let mut child = Command::new(&binary)
            .args(["demo", "-o", "json"])
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("start {}", binary.display()))?;
        let out = child.stdout.take().context("the demo's output")?;
        let mut demo = Self { child, access: Value::Null, binary };
        // If this fails, `demo` is dropped, which stops the members.
        demo.access = first_document(out)?;
        Ok(demo)
    }

    /// The addresses of the members, for `--endpoint`.
    ///
    /// # Errors
    /// If the demo did not print them.
    pub fn endpoint(&self) -> Result<&str> {
        self.access["endpoint"].as_str().context("the demo printed no endpoint")
    }

    /// Finds the processes of all members.
    ///
    /// # Errors
    /// If a process is missing.
    pub fn members(&self) -> Result<Vec<Member>> {
        let demo = i32::try_from(self.child.id())?;
        let processes = process_tree(demo);
        let members = self.access["members"].as_array().context("the demo printed no members")?;
        members.iter().map(|member| find_member(&processes, demo, member)).collect()
    }

    /// Runs a command of Howdah, and returns its output.
    ///
    /// # Errors
    /// If the command fails.
    pub fn command(&self, arguments: &[&str]) -> Result<Value> {
        let output = Command::new(&self.binary)
            .args(arguments)
            .args(["-o", "json", "--endpoint", self.endpoint()?])
            .args(["--keys", self.access["keys"].as_str().context("the demo printed no keys")?])
            .output()
            .context("run howdah")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "howdah {}: {errors}", arguments.join(" "));
        serde_json::from_slice(&output.stdout).with_context(|| format!("howdah {arguments:?}"))
    }
}

/// Finds the processes of a member. `demo` is the process id of the demo, which starts the guards.
fn find_member(processes: &[Process], demo: i32, member: &Value) -> Result<Member> {
    let name = member["name"].as_str().context("a member has no name")?.to_owned();
    let config = member["config"].as_str().with_context(|| format!("{name} has no config"))?;
    let log = member["log"].as_str().with_context(|| format!("{name} has no log"))?.into();
    let child = |parent: i32, what: &str, fits: &dyn Fn(&Process) -> bool| {
        let found = processes.iter().find(|process| process.parent == parent && fits(process));
        found.map(|process| process.pid).with_context(|| format!("{name} has no {what}"))
    };
    let guard = child(demo, "guard", &|process| process.has_argument(config))?;
    let agent = child(guard, "agent", &|process| process.has_argument("agent"))?;
    let postmaster = child(guard, "postmaster", &Process::is_postmaster)?;
    Ok(Member { name, log, guard, agent, postmaster })
}

fn first_document(out: impl Read) -> Result<Value> {
    let mut documents = Deserializer::from_reader(out).into_iter::<Value>();
    match documents.next() {
        Some(document) => document.context("the output of the demo is not valid JSON"),
        None => bail!("the demo ended without output; run `howdah demo` to see the error"),
    }
}
