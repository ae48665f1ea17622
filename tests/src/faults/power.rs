//! Simulates a power failure: data that was written but not synced is lost.
//!
//! The data and the replicated log of each member are on their own volumes. After the processes have been
//! killed, ext4 is shut down without flushing its journal or any other pending writes. When the volume
//! is mounted again, it contains only what had reached the disk. The loss of a disk's own write cache is not
//! simulated.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::volume::Volume;
use crate::cluster::Cluster;

/// Size of the volume for the replicated log in megabytes.
const LOG_MEGABYTES: u64 = 128;
/// The ioctl of ext4 that shuts a file system down, and its flag for not flushing the journal.
const EXT4_IOC_SHUTDOWN: nix::libc::c_ulong = 0x8004_587d;
const NO_LOG_FLUSH: u32 = 2;

pub struct Machine {
    /// For the data directory and the files next to it.
    pub data: Volume,
    pub log: Volume,
}

impl Machine {
    /// Creates the volumes of all members, which must not run yet. Returns an empty list if this host does not
    /// support loop mounts.
    pub fn prepare(cluster: &mut Cluster, data_megabytes: u64) -> Result<Vec<Self>> {
        let mut machines = Vec::new();
        for member in &mut cluster.members {
            let user = cluster.test_env.user;
            let (data, log) = (member.dir.join("volume"), member.dir.join("log"));
            let volumes = (
                Volume::new(&data, data_megabytes, user)?,
                Volume::with_queue(&log, LOG_MEGABYTES, user)?,
            );
            let (Some(data), Some(log)) = volumes else { return Ok(Vec::new()) };
            member.data = data.mount_point.join("data");
            member.raft = log.mount_point.join("raft");
            machines.push(Self { data, log });
        }
        cluster.configure()?;
        Ok(machines)
    }

    /// Keeps the disks of all replicated logs so busy for `length` that a sync takes longer than a lease lasts.
    pub async fn saturate_logs(machines: &[Self], length: Duration) -> Result<()> {
        let _limits =
            machines.iter().map(|machine| machine.log.limit(2)).collect::<Result<Vec<_>>>()?;
        let mut loads = Vec::new();
        for machine in machines {
            let (file, end) = (machine.log.mount_point.join("load"), Instant::now() + length);
            loads.push(tokio::task::spawn_blocking(move || -> io::Result<()> {
                while Instant::now() < end {
                    let mut load = File::create(&file)?;
                    load.write_all(&vec![1; 12 << 20])?;
                    load.sync_all()?;
                    std::fs::remove_file(&file)?;
                }
                Ok(())
            }));
        }
        for load in loads {
            load.await??;
        }
        Ok(())
    }

    /// Simulates a power failure of these members' machines, and mounts their volumes again. Starts no member.
    pub fn lose_power(cluster: &mut Cluster, machines: &[Self], which: &[usize]) -> Result<()> {
        for index in which {
            cluster.members[*index].kill_processes();
        }
        let volumes =
            || which.iter().flat_map(|index| [&machines[*index].data, &machines[*index].log]);
        for volume in volumes() {
            drop_unwritten(volume)?;
        }
        volumes().try_for_each(Volume::remount)
    }
}

/// Shuts the file system down without writing pending data.
#[allow(unsafe_code)]
fn drop_unwritten(volume: &Volume) -> Result<()> {
    let root = File::open(&volume.mount_point)?;
    // SAFETY: the request reads one u32 and keeps no reference to it; the descriptor is open.
    let done = unsafe {
        nix::libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN, std::ptr::from_ref(&NO_LOG_FLUSH))
    };
    nix::errno::Errno::result(done).map(|_| ()).with_context(|| {
        format!("cannot shut down the file system {}", volume.mount_point.display())
    })
}
