//! The image, the Compose files, the Helm chart and the packages, used with the command lines that users type.

// tier: deploy

mod compose;
mod docker;
mod image;
mod kubernetes;
mod package;
mod tutorial;
mod ways;

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::{TestEnv, skip, wait_up_to};

const CHECKOUT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const SETTLE: Duration = Duration::from_secs(180);

/// Runs command lines in the directory of a test.
#[derive(Clone)]
struct Shell {
    test_env: TestEnv,
    variables: BTreeMap<&'static str, String>,
    /// Definitions of functions.
    prelude: String,
}

impl Shell {
    fn new(test: &str) -> Result<Self> {
        let test_env = TestEnv::new(test)?;
        let variables =
            [("CHECKOUT", CHECKOUT.to_owned()), ("PROGRAM", test_env.howdah.display().to_string())];
        Ok(Self {
            test_env,
            variables: variables.into(),
            prelude: "howdah() { \"$PROGRAM\" \"$@\"; }\n".to_owned(),
        })
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["-eo", "pipefail", "-c", &format!("{}{line}", self.prelude)]);
        command.envs(&self.variables).current_dir(&self.test_env.dir).stdin(Stdio::null());
        command
    }

    fn run(&self, line: &str) -> Result<String> {
        printed(&mut self.command(line))
    }

    /// The output must contain `part`.
    fn expect(&self, line: &str, part: &str) -> Result<()> {
        let output = self.run(line)?;
        ensure!(output.contains(part), "`{line}` does not print `{part}`: {output}");
        Ok(())
    }

    async fn eventually(&self, line: &str, part: &str) -> Result<()> {
        wait_up_to(line, SETTLE, || async {
            let result = self.expect(line, part);
            // Each attempt starts several programs.
            if result.is_err() {
                tokio::time::sleep(Duration::from_millis(800)).await;
            }
            result
        })
        .await
    }

    /// The output of `tools/test-systems`. Calls [`skip`] and returns `None` if this machine lacks something.
    fn system(&self, arguments: &str) -> Result<Option<String>> {
        let output = self
            .command(&format!("\"$CHECKOUT/tools/test-systems\" {arguments}"))
            .stderr(Stdio::inherit())
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        if output.status.code() == Some(2) {
            return skip(text).map(|()| None);
        }
        ensure!(output.status.success(), "tools/test-systems: {}", output.status);
        Ok(Some(text))
    }

    fn passed(&self) -> Result<()> {
        Ok(std::fs::remove_dir_all(&self.test_env.dir)?)
    }
}
