//! Members whose data, WAL, log and tablespace are on four volumes. The replicated log is on none of them.

use std::fs;
use std::os::unix::fs::chown;

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::faults::volume::Volume;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    Data,
    Wal,
    Log,
    Tablespace,
}

impl Contents {
    pub const ALL: [Self; 4] = [Self::Data, Self::Wal, Self::Log, Self::Tablespace];

    fn name_and_megabytes(self) -> (&'static str, u64) {
        match self {
            Self::Data => ("data", 2048),
            Self::Wal => ("wal", 4096),
            Self::Log => ("log", 1024),
            Self::Tablespace => ("tablespace", 1024),
        }
    }
}

/// The volumes of one member, in the order of [`Contents::ALL`].
pub struct Volumes(Vec<Volume>);

impl Volumes {
    /// Creates the volumes of all members, which must not run yet. Each member sees its own at the same paths.
    pub fn prepare(cluster: &mut Cluster) -> Result<Vec<Self>> {
        let (seen_at, user) = (cluster.test_env.dir.join("volumes"), cluster.test_env.user);
        fs::create_dir_all(&seen_at)?;
        let mut all = Vec::new();
        for member in &mut cluster.members {
            let dir = member.dir.join("volumes");
            let mut volumes = Vec::new();
            for contents in Contents::ALL {
                let (name, megabytes) = contents.name_and_megabytes();
                volumes.push(
                    Volume::new(&dir.join(name), megabytes, user)?
                        .context("loop mounts do not work")?,
                );
            }
            // pg_rewind could not read the directory `lost+found` at the root of the volume.
            fs::create_dir(dir.join("tablespace/other"))?;
            chown(
                dir.join("tablespace/other"),
                user.map(|(uid, _)| uid),
                user.map(|(_, gid)| gid),
            )?;
            member.data = dir.join("data/data");
            member.parameters += &format!("    log_directory: {}/log\n", seen_at.display());
            member.private_mount = Some((dir, seen_at.clone()));
            all.push(Self(volumes));
        }
        let initdb =
            format!("  initdb: [data-checksums, {{ waldir: {}/wal/pg_wal }}]\n", seen_at.display());
        cluster.options.extra.insert_str(0, &initdb);
        cluster.configure()?;
        Ok(all)
    }

    /// Creates the tablespace, and moves the clients' table there.
    pub async fn create_tablespace(cluster: &Cluster) -> Result<()> {
        let primary = &cluster.members[cluster.leader().await?];
        let location = cluster.test_env.dir.join("volumes/tablespace/other");
        primary.psql(&format!("CREATE TABLESPACE other LOCATION '{}'", location.display()))?;
        primary.psql("ALTER TABLE gray SET TABLESPACE other").map(drop)
    }

    pub fn of(&self, contents: Contents) -> &Volume {
        &self.0[contents as usize]
    }
}
