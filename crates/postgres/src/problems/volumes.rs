//! Checks the volumes and the data directory.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::status::problem::{Volume, VolumeState};
use howdah_core::status::{Detector, Usage};
use howdah_core::text::Diagnostic;
use howdah_os::disk::DiskCounters;
use howdah_os::volume::Space;
use howdah_pgdata::data::SideFile;
use howdah_pgdata::data::layout::{missing_tablespace, room_in, tablespace_links};
use howdah_pgdata::data::mounts::{self, Storage};
use howdah_pgdata::data::swap::any_kept_data;
use howdah_pgdata::wal::saved_wal;
use nix::sys::stat::{futimens, major, minor};
use nix::sys::time::TimeSpec;
use nix::unistd::AccessFlags;

use super::consumers::ConsumerWatch;
use crate::local::LocalPostgres;

/// A volume counts as stalled if a small write takes longer than this, and its disk is not busy with other writes.
const WRITE_LIMIT: Duration = Duration::from_secs(3);
/// Minimum free space in bytes: four WAL segments. On a very small volume, a fifth of it is
/// sufficient.
const MIN_FREE: u64 = 64 << 20;
/// Minimum free space on a large volume, in percent. 1 GiB is always sufficient.
const MIN_FREE_PERCENT: u64 = 5;
const MUCH_LOST_WAL_BYTES: u64 = 256 << 20;

pub(super) async fn check(postgres: &LocalPostgres, consumers: &mut ConsumerWatch) {
    let data = postgres.data_dir();
    let raft = postgres.context.config.raft.data_dir.clone();
    let major = postgres.install().major;
    let find = move || {
        howdah_pgdata::data::modes::repair(&data);
        // During a copy from another version, the programs are no longer those of the data.
        let major = howdah_pgdata::install::data_major(&data).unwrap_or(major);
        (VolumeProblems::find(&data, &raft), missing_tablespace(&data, major))
    };
    if let Ok((mut found, missing)) = howdah_os::spawn_blocking(find).await {
        match &mut found.data {
            Some(Problem::Volume { state: VolumeState::NearlyFull { largest, .. }, .. }) => {
                *largest = consumers.largest(postgres).await;
            }
            _ => *consumers = ConsumerWatch::default(),
        }
        if let Ok(location) = missing {
            let problem =
                location.map(|path| Problem::MissingTablespace(path.display().to_string()));
            postgres.context.problems.set(Detector::MissingTablespace, problem);
        }
        postgres.context.problems.set_all(Detector::TablespaceVolume, found.tablespaces);
        postgres.context.problems.set(Detector::DataVolume, found.data);
        postgres.context.problems.set(Detector::WalVolume, found.wal);
        postgres.context.problems.set(Detector::RaftVolume, found.raft);
        postgres.context.problems.set(Detector::Permissions, found.permissions);
        postgres.context.problems.set(Detector::OldData, found.old_data);
        postgres.context.problems.set(Detector::LostWal, found.lost_wal);
        let data_bytes: u64 = postgres.checks.with_statistics(|statistics| {
            statistics.databases.iter().map(|(_, bytes)| bytes).sum()
        });
        let lacks_room = found.room_bytes.is_some_and(|room| room < data_bytes);
        postgres
            .context
            .problems
            .set(Detector::RoomForCopy, lacks_room.then_some(Problem::NoRoomForCopy));
        postgres.checks.statistics.send_modify(|statistics| statistics.volumes = found.usage);
    }
}

/// Writes to each volume of the data, and reports a problem for as long as a write hangs. Probes do not notice this,
/// because they need no disk.
pub(super) async fn check_writes(postgres: &LocalPostgres) {
    let data_dir = postgres.data_dir();
    let tablespaces =
        tablespace_links(&data_dir).unwrap_or_default().into_iter().map(|(_, dir)| dir);
    let own = [(Volume::Data, data_dir.clone()), (Volume::Wal, data_dir.join("pg_wal"))];
    let mut dirs: Vec<(Volume, PathBuf)> =
        own.into_iter().chain(tablespaces.map(|dir| (Volume::Tablespace, dir))).collect();
    dirs.dedup_by_key(|(_, dir)| device(dir));
    for (volume, dir) in dirs {
        let path = dir.display().to_string();
        // Errors have checks of their own.
        let (disk, began) = (device(&dir), tokio::time::Instant::now());
        let mut before = disk.and_then(DiskCounters::of);
        let mut write = howdah_os::spawn_blocking(move || touch(&dir));
        while howdah_os::time_limit::while_running(WRITE_LIMIT, &mut write).await.is_err() {
            // The write is only queued behind others, as during a bulk load.
            let now = disk.and_then(DiskCounters::of);
            let is_busy =
                now.zip(before).is_some_and(|(now, then)| now.is_busy_writing(then, WRITE_LIMIT));
            before = now;
            let is_stalled = !is_busy || began.elapsed() > postgres.context.timings().longest_grace;
            let problem =
                Problem::Volume { volume, path: path.clone(), state: VolumeState::Stalled };
            postgres.context.problems.set(Detector::Stalled, is_stalled.then_some(problem));
        }
        postgres.context.problems.set(Detector::Stalled, None);
    }
}

/// Whether the replicated log would stop together with the WAL.
pub(super) fn shares_volume_with_log(postgres: &LocalPostgres) -> bool {
    device(&postgres.data_dir().join("pg_wal")) == device(&postgres.context.config.raft.data_dir)
}

fn device(path: &Path) -> Option<u64> {
    std::fs::metadata(path).map(|meta| meta.dev()).ok()
}

/// Changes the time of a directory durably, which needs neither a file nor free space.
fn touch(dir: &Path) -> std::io::Result<()> {
    let dir = File::open(dir)?;
    futimens(&dir, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW)?;
    dir.sync_all()
}

struct VolumeProblems {
    data: Option<Problem>,
    wal: Option<Problem>,
    raft: Option<Problem>,
    tablespaces: Vec<Problem>,
    permissions: Option<Problem>,
    old_data: Option<Problem>,
    lost_wal: Option<Problem>,
    usage: Vec<(Volume, Usage)>,
    /// The space that a copy of the data could use.
    room_bytes: Option<u64>,
}

impl VolumeProblems {
    fn find(data_dir: &Path, raft_dir: &Path) -> Self {
        // Before initdb or the first copy, the directory may not exist. Its parent is on the same
        // volume.
        let existing = data_dir.ancestors().find(|path| path.exists()).unwrap_or(data_dir);
        let wal = std::fs::canonicalize(data_dir.join("pg_wal"));
        let own_wal = wal.ok().filter(|wal| device(wal) != device(existing));
        let kept = any_kept_data(data_dir).ok().flatten();
        let own_raft = Some(raft_dir).filter(|dir| device(dir) != device(existing));
        let paths = [
            (Volume::Data, Some(existing)),
            (Volume::Wal, own_wal.as_deref()),
            (Volume::RaftLog, own_raft),
        ];
        let [data, wal, raft] = paths.map(|(kind, path)| volume(kind, path?));
        let links = tablespace_links(data_dir).unwrap_or_default().into_iter();
        let mut tablespaces: Vec<_> =
            links.filter_map(|(link, _)| link.canonicalize().ok()).collect();
        tablespaces.retain(|dir| device(dir) != device(existing));
        let fullest =
            tablespaces.iter().filter_map(|dir| usage(dir)).max_by_key(|usage| usage.percent());
        let own = paths.into_iter().filter_map(|(kind, path)| Some((kind, usage(path?)?)));
        Self {
            data,
            wal,
            raft,
            tablespaces: tablespaces.iter().filter_map(|dir| tablespace_volume(dir)).collect(),
            usage: own.chain(fullest.map(|usage| (Volume::Tablespace, usage))).collect(),
            room_bytes: room_in(tablespaces.into_iter().chain([existing.to_owned()])),
            permissions: permissions(data_dir),
            lost_wal: (saved_wal::total_size(data_dir) > MUCH_LOST_WAL_BYTES).then(|| {
                Problem::LostWalKept(SideFile::LostWal.path(data_dir).display().to_string())
            }),
            old_data: kept.map(|kept| Problem::OldDataKept(kept.display().to_string())),
        }
    }
}

/// A tablespace in memory is not reported, because it may be meant for temporary files.
fn tablespace_volume(dir: &Path) -> Option<Problem> {
    if matches!(mounts::storage(dir), Ok(Storage::ContainerLayer)) {
        let volume = Volume::Tablespace;
        let path = dir.display().to_string();
        return Some(Problem::Volume { volume, path, state: VolumeState::NotPersistent });
    }
    volume(Volume::Tablespace, dir)
}

/// As in `df`, the space that is reserved for root does not count.
fn usage(path: &Path) -> Option<Usage> {
    let space = Space::of(path).ok()?;
    Some(Usage { used: space.used_bytes, limit: space.used_bytes.saturating_add(space.free_bytes) })
}

/// The problem of the volume that contains `path`, if any.
fn volume(volume: Volume, path: &Path) -> Option<Problem> {
    let problem = |state| Problem::Volume { volume, path: path.display().to_string(), state };
    let space = match Space::of(path) {
        Ok(space) => space,
        Err(error) => {
            let errno = nix::errno::Errno::from_raw(error.raw_os_error().unwrap_or_default());
            let cause = Diagnostic(errno.desc().to_owned());
            return Some(problem(VolumeState::Inaccessible(cause)));
        }
    };
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    let has_failed = |device| is_read_only_after_error(&String::from_utf8_lossy(&mounts), device);
    if space.is_read_only || device(path).is_some_and(has_failed) {
        return Some(problem(VolumeState::ReadOnly));
    }
    let Space { total_bytes: total, free_bytes: free, .. } = space;
    let needed = (total / 100 * MIN_FREE_PERCENT).min(1 << 30).max(MIN_FREE.min(total / 5));
    (free < needed).then(|| {
        problem(VolumeState::NearlyFull {
            free_mb: free >> 20,
            total_mb: total >> 20,
            largest: None,
        })
    })
}

/// After an error, ext4 in recent kernels refuses writes without marking the mount as read-only. Only the last field of
/// its line in `mountinfo` shows this.
fn is_read_only_after_error(mountinfo: &str, device: u64) -> bool {
    let number = format!("{}:{}", major(device), minor(device));
    let of_device = mountinfo.lines().filter(|line| line.split(' ').nth(2) == Some(&number));
    let mut options =
        of_device.filter_map(|line| line.rsplit(' ').next()).flat_map(|options| options.split(','));
    options.any(|option| option == "emergency_ro")
}

/// The problem of the data directory's owner or mode, if any. PostgreSQL does not start if the
/// directory belongs to another user, or if its mode permits more than 0750.
fn permissions(data_dir: &Path) -> Option<Problem> {
    let meta = std::fs::metadata(data_dir).ok()?;
    // On an idle cluster, no attempt to save the promise would show this.
    let parent = howdah_os::files::parent(data_dir);
    if nix::unistd::access(parent, AccessFlags::W_OK) == Err(nix::errno::Errno::EACCES) {
        return Some(Problem::CannotVote(Diagnostic(format!(
            "{} is not writable",
            parent.display()
        ))));
    }
    let path = data_dir.display().to_string();
    let required = nix::unistd::geteuid().as_raw();
    if meta.uid() != required {
        return Some(Problem::WrongOwner { path, owner: meta.uid(), required });
    }
    (meta.mode() & 0o027 != 0).then(|| Problem::WrongMode { path, mode: meta.mode() & 0o7777 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_volume_that_had_an_error_is_read_only() {
        let mounts = "25 1 254:0 / /emergency_ro rw,relatime - ext4 /dev/vda rw,errors=remount-ro\n\
                      90 25 7:1 / /data rw,relatime shared:5 - ext4 /dev/loop1 rw,errors=remount-ro,emergency_ro\n";
        for (major, minor, expected) in [(7, 1, true), (254, 0, false), (7, 10, false)] {
            let device = nix::sys::stat::makedev(major, minor);
            assert_eq!(is_read_only_after_error(mounts, device), expected, "{major}:{minor}");
        }
    }

    #[test]
    fn missing_volume_is_reported() {
        let problem = volume(Volume::Data, Path::new("/nonexistent/place")).unwrap();
        assert!(problem.to_string().contains("is not accessible"), "{problem}");
    }
}
