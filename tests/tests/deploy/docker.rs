//! The containers, volumes and networks of one test.

use std::ops::Deref;

use anyhow::Result;

use super::Shell;

const FUNCTIONS: &str = r#"
compose() { if docker compose version >/dev/null 2>&1; then docker compose "$@"; else docker-compose "$@"; fi; }
own() { docker "$1" ls --quiet --filter "name=^$P[-_]" "${@:2}"; }
"#;

/// A shell in which `$P` begins all names, `$HOST` is a loopback address for published ports, and `$HOWDAH_IMAGE` is the
/// image under test.
pub(super) struct Docker(Shell);

impl Docker {
    /// `None` if the test is skipped.
    pub fn new(test: &str) -> Result<Option<Self>> {
        let mut shell = Shell::new(test)?;
        let Some(image) = shell.system("image \"$PROGRAM\"")? else {
            return shell.passed().map(|()| None);
        };
        let ([high, low], prefix) =
            (shell.test_env.port.to_be_bytes(), format!("howdah{}", shell.test_env.port));
        shell.prelude += FUNCTIONS;
        shell.variables.extend([
            ("HOWDAH_IMAGE", image),
            ("HOST", format!("127.{high}.{low}.1")),
            ("COMPOSE_PROJECT_NAME", prefix.clone()),
            ("COMPOSE_HTTP_TIMEOUT", "300".to_owned()),
            ("P", prefix),
        ]);
        Ok(Some(Self(shell)))
    }

    pub fn use_image(&mut self, name: &str) {
        self.0.variables.insert("HOWDAH_IMAGE", name.to_owned());
    }

    /// Waits until Docker reports this number of healthy containers.
    pub async fn healthy(&self, count: usize) -> Result<()> {
        self.eventually("own container --filter health=healthy | wc -l", &count.to_string()).await
    }
}

impl Deref for Docker {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.0
    }
}

impl Drop for Docker {
    fn drop(&mut self) {
        // The directory of a failed test remains.
        let logs = "for id in $(own container --all); do docker logs $id >$id.log 2>&1; tail -v -n 8 $id.log | cut -c -250; done";
        eprintln!("{}", self.run(logs).unwrap_or_default());
        let remove = "own container --all | xargs -r docker rm --force --volumes
            for kind in volume network; do own $kind | xargs -r docker $kind rm; done";
        let _ = self.command(remove).current_dir("/").output();
    }
}
