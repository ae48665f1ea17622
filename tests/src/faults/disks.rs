//! Disks on which `fsync` is slow or fails, or which write only a part of the data. The library of `tests/shim` is
//! preloaded into all processes of the members, and each member has a file that sets the behavior.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::programs::manager;
use crate::seeded_rng::SeededRng;
use crate::test_env::wait_for;

const LIBRARY: &str = "libhowdah_test_shim.so";

#[derive(Clone, Debug)]
pub struct Disks {
    /// For each member, the file that sets the behavior of its disk.
    files: Vec<PathBuf>,
    /// The delay of each `fsync` between the faults.
    usual_delay: Duration,
}

impl Disks {
    /// Configures the members to load the library. They must not run yet. Returns `None` if the library is not
    /// built.
    pub fn prepare(cluster: &mut Cluster) -> Result<Option<Self>> {
        let Some(library) = library() else { return Ok(None) };
        let copy = cluster.test_env.dir.join(LIBRARY);
        fs::copy(&library, &copy).with_context(|| format!("copy {}", library.display()))?;
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o755))?;
        let mut files = Vec::new();
        for member in &mut cluster.members {
            let file = cluster.test_env.dir.join(format!("{}.sync", member.name));
            member.env.insert("LD_PRELOAD".to_owned(), copy.display().to_string());
            member.env.insert("TEST_SYNC_FILE".to_owned(), file.display().to_string());
            files.push(file);
        }
        Ok(Some(Self { files, usual_delay: Duration::ZERO }))
    }

    /// Delays each `fsync` during `length`, always by the same random time between 50 ms and 1.5 s.
    pub async fn slow(&self, index: usize, length: Duration, rng: &mut SeededRng) -> Result<()> {
        let delay = rng.between(Duration::from_millis(50), Duration::from_millis(1500));
        self.set_delay(index, delay)?;
        tokio::time::sleep(length).await;
        self.set_delay(index, self.usual_delay)
    }

    /// A statement after which the clock of its session on this member is an hour ahead. The member needs the variable `TEST_CLOCK`.
    pub fn clock_jump(&self, index: usize) -> String {
        format!("COPY (SELECT 'ahead ' || pg_backend_pid()) TO '{}'", self.files[index].display())
    }

    /// Delays each `fsync` from now on.
    pub fn set_delay(&self, index: usize, delay: Duration) -> Result<()> {
        self.set_behavior(index, &format!("slow {}", delay.as_millis()))
    }

    /// Delays each `fsync` of all members, also after other faults have ended.
    pub fn set_usual_delay(&mut self, delay: Duration) -> Result<()> {
        self.usual_delay = delay;
        (0..self.files.len()).try_for_each(|index| self.set_delay(index, delay))
    }

    /// Lets each `fsync` fail during `length`. A member ends if its Raft store fails; it is then started again.
    pub async fn fail(&self, cluster: &mut Cluster, index: usize, length: Duration) -> Result<()> {
        self.disturb(cluster, index, length, "fail").await
    }

    /// Like [`Self::fail`], until the member has logged this text.
    pub async fn fail_until_logged(
        &self,
        cluster: &mut Cluster,
        index: usize,
        text: &str,
    ) -> Result<()> {
        self.set_behavior(index, "fail")?;
        wait_for(text, || async {
            ensure!(cluster.members[index].log().contains(text), "it is not in the log");
            Ok(())
        })
        .await?;
        // A service manager starts the member again while the disk still fails.
        self.fail(cluster, index, Duration::from_secs(3)).await
    }

    /// Like [`Self::fail`], but each write to a file stores only the first half of the data, and fails.
    pub async fn tear(&self, cluster: &mut Cluster, index: usize, length: Duration) -> Result<()> {
        self.disturb(cluster, index, length, "tear").await
    }

    async fn disturb(
        &self,
        cluster: &mut Cluster,
        index: usize,
        length: Duration,
        behavior: &str,
    ) -> Result<()> {
        self.set_behavior(index, behavior)?;
        manager::keep_running(cluster, index, length).await?;
        self.set_delay(index, self.usual_delay)?;
        manager::wait_until_stable(cluster, index).await
    }

    fn set_behavior(&self, index: usize, behavior: &str) -> Result<()> {
        let file = &self.files[index];
        // Replace the file atomically, because processes read it at any time.
        let fresh = file.with_extension("fresh");
        fs::write(&fresh, behavior)?;
        fs::rename(&fresh, file).with_context(|| format!("write {}", file.display()))
    }
}

/// Finds the library in the directory of this program, or above it.
fn library() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    program.ancestors().map(|dir| dir.join(LIBRARY)).find(|path| path.exists())
}
