//! Kills an agent at a point of `howdah_pgdata::failpoint`, or holds it there.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::{Cluster, wait_for};

/// The file that names the point. The agent that reaches the point removes the file and is killed.
pub struct Failpoint(PathBuf);

impl Failpoint {
    pub fn new(cluster: &mut Cluster) -> Result<Self> {
        let dir = cluster.test_env.dir.join("failpoint");
        fs::create_dir_all(&dir)?;
        // Members run as another user.
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o777))?;
        let file = dir.join("point");
        for member in &mut cluster.members {
            member.env.insert("HOWDAH_TEST_DIE_AT".to_owned(), file.display().to_string());
        }
        Ok(Self(file))
    }

    pub fn set(&self, point: &str) -> Result<()> {
        let fresh = self.0.with_extension("fresh");
        fs::write(&fresh, point)?;
        Ok(fs::rename(&fresh, &self.0)?)
    }

    /// The agent that reaches the point waits for [`Self::release`], and is not killed.
    pub fn hold_at(&self, point: &str) -> Result<()> {
        self.set(&format!("{point} wait"))
    }

    pub fn release(&self) -> Result<()> {
        Ok(fs::remove_file(self.0.with_extension("reached"))?)
    }

    pub async fn wait_until_reached(&self) -> Result<()> {
        wait_for("an agent reaches the point", || async {
            ensure!(!self.0.exists(), "no agent has reached it");
            Ok(())
        })
        .await
    }
}
