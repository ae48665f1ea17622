//! The program that this agent runs, and the one that is installed.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::status::{AgentFacts, Detector};
use howdah_core::text::Diagnostic;
use howdah_node::{NodeHandle, clock};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Program {
    pub(crate) facts: AgentFacts,
    /// The file from which the guard was started; `None` if the guard starts no further agent.
    installed: Option<PathBuf>,
}

impl Program {
    pub fn new(installed: Option<PathBuf>) -> Self {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Self { facts: AgentFacts { version, started_at: clock::wall() }, installed }
    }

    /// Prepares the end of this agent, if the installed program runs here and accepts the configuration.
    pub(crate) async fn prepare_replacement(&self, node: &NodeHandle) -> Result<(), Diagnostic> {
        let no_restart = || {
            Diagnostic("Howdah runs with --no-agent-restart; restart the service instead".into())
        };
        let program = self.installed.clone().ok_or_else(no_restart)?;
        let mut check = Command::new(&program);
        check
            .args(["config", "check", "--static", "-c"])
            .arg(&node.config.file)
            .stdin(Stdio::null());
        let output = howdah_os::spawn_blocking(move || check.output()).await;
        let output = output.map_err(std::io::Error::other).flatten();
        let output =
            output.map_err(|why| Diagnostic(format!("cannot run {}: {why}", program.display())))?;
        if !output.status.success() {
            return Err(Diagnostic(format!(
                "`{} config check --static` has failed ({}), so the agent was not restarted; run that command there",
                program.display(),
                output.status
            )));
        }
        node.log.transfer_leadership().await;
        Ok(())
    }
}

/// Reports that the file of the running program was replaced. Runs until the agent ends.
pub(crate) async fn watch(node: Arc<NodeHandle>) {
    loop {
        let running = std::fs::read_link("/proc/self/exe").unwrap_or_default();
        let replaced = running.to_str().and_then(|path| path.strip_suffix(" (deleted)"));
        let has_successor = replaced.is_some_and(|path| std::path::Path::new(path).exists());
        node.problems.set(Detector::NewHowdah, has_successor.then_some(Problem::NewHowdah));
        tokio::time::sleep_until(howdah_node::clock::next_tick(CHECK_INTERVAL)).await;
    }
}
