//! Small file systems, to test what happens if one is full, read-only or missing.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;

use crate::test_env::skip;

/// An ext4 file system on a loop device. It is unmounted when the value is dropped.
pub struct Volume {
    pub mount_point: PathBuf,
    image: PathBuf,
    /// A second loop device is in front of the first, so that [`Volume::limit`] makes requests queue up as before a real disk.
    has_queue: bool,
}

/// Only version 1 of the control groups can limit a device for all processes.
const THROTTLE: &str = "/sys/fs/cgroup/blkio/blkio.throttle.write_bps_device";
const READ_REQUESTS: &str = "/sys/fs/cgroup/blkio/blkio.throttle.read_iops_device";
const READ_BYTES: &str = "/sys/fs/cgroup/blkio/blkio.throttle.read_bps_device";

fn run(program: &str, args: &[&str]) -> Result<()> {
    let output = Command::new(program).args(args).output().with_context(|| program.to_owned())?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        bail!("{program} {}: {stderr}", args.join(" "));
    }
    Ok(())
}

impl Volume {
    /// Creates and mounts a file system that belongs to `user`. If this host does not support loop mounts,
    /// calls [`skip`] and returns `None`.
    pub fn new(
        mount_point: &Path,
        megabytes: u64,
        user: Option<(u32, u32)>,
    ) -> Result<Option<Self>> {
        Self::create(mount_point, megabytes, user, false)
    }

    /// Like [`Volume::new`], but [`Volume::limit`] can slow it down.
    pub fn with_queue(
        mount_point: &Path,
        megabytes: u64,
        user: Option<(u32, u32)>,
    ) -> Result<Option<Self>> {
        Self::create(mount_point, megabytes, user, true)
    }

    fn create(
        mount_point: &Path,
        megabytes: u64,
        user: Option<(u32, u32)>,
        has_queue: bool,
    ) -> Result<Option<Self>> {
        if !nix::unistd::geteuid().is_root() {
            return skip("loop mounts need root").map(|()| None);
        }
        fs::create_dir_all(mount_point)?;
        let image = mount_point.with_extension("img");
        fs::File::create(&image)?.set_len(megabytes << 20)?;
        let volume = Self { mount_point: mount_point.to_owned(), image, has_queue };
        let made = run("mkfs.ext4", &["-q", "-F", "-m", "0", &volume.image.to_string_lossy()]);
        if let Err(why) = made.and_then(|()| volume.mount()) {
            return skip(format!("loop mounts do not work on this host: {why}")).map(|()| None);
        }
        if let Some((uid, gid)) = user {
            std::os::unix::fs::chown(mount_point, Some(uid), Some(gid))?;
        }
        Ok(Some(volume))
    }

    pub fn mount(&self) -> Result<()> {
        let (image, mount_point) =
            (self.image.to_string_lossy(), self.mount_point.to_string_lossy());
        let mount =
            |source: &str| run("mount", &["-o", "loop,errors=remount-ro", source, &mount_point]);
        if !self.has_queue {
            return mount(&image);
        }
        run("losetup", &["--find", &image])?;
        let inner =
            format!("/dev/{}", self.loop_device()?.context("the image has no loop device")?);
        let mounted = mount(&inner);
        // The kernel postpones this until the outer device is gone.
        run("losetup", &["--detach", &inner])?;
        mounted?;
        let outer = nix::libc::minor(fs::metadata(&self.mount_point)?.dev());
        run("losetup", &["--direct-io=on", &format!("/dev/loop{outer}")])
    }

    pub fn can_be_limited() -> bool {
        fs::File::options().write(true).open(THROTTLE).is_ok()
    }

    /// Limits the writes to a volume [with a queue](Volume::with_queue), until the returned value is dropped.
    pub fn limit(&self, megabytes_per_second: u64) -> Result<Limited> {
        let inner = self.loop_device()?.context("the volume is not mounted")?;
        let device = fs::read_to_string(format!("/sys/block/{inner}/dev"))?.trim().to_owned();
        Limited::set(device, &[(THROTTLE, megabytes_per_second << 20)])
    }

    /// Limits the reads, until the returned value is dropped.
    pub fn limit_reads(&self, per_second: u64, megabytes_per_second: u64) -> Result<Limited> {
        let device = fs::metadata(&self.mount_point)?.dev();
        let device = format!("{}:{}", nix::libc::major(device), nix::libc::minor(device));
        let limits = [(READ_REQUESTS, per_second), (READ_BYTES, megabytes_per_second << 20)];
        Limited::set(device, &limits)
    }

    /// Lets all writes hang until the returned value is dropped, as on a disk that does not respond.
    pub fn freeze(&self) -> Result<Frozen<'_>> {
        run("fsfreeze", &["-f", &self.mount_point.to_string_lossy()])?;
        Ok(Frozen(self))
    }

    /// Unmounts the volume lazily: processes can still use the files that they have open.
    pub fn detach(&self) -> Result<()> {
        run("umount", &["-l", &self.mount_point.to_string_lossy()])
    }

    /// Fills the volume completely with one file, which [`Volume::free`] removes.
    pub fn fill(&self) -> Result<()> {
        use std::io::{Seek, SeekFrom, Write};
        let mut file = fs::File::create(self.filler())?;
        // Allocate most of the space without writing to it.
        let free = statvfs(&self.mount_point)?;
        let size =
            free.blocks_available().saturating_mul(free.fragment_size()).saturating_sub(8 << 20);
        let _ = posix_fallocate(&file, 0, i64::try_from(size)?);
        file.seek(SeekFrom::End(0))?;
        for chunk in [1 << 20, 4096] {
            let zeros = vec![0u8; chunk];
            while file.write_all(&zeros).is_ok() {}
        }
        Ok(())
    }

    /// Like [`Volume::fill`], but leaves this much free at all times.
    pub fn fill_except(&self, megabytes: u64) -> Result<()> {
        let file = fs::File::options().create(true).append(true).open(self.filler())?;
        let space = statvfs(&self.mount_point)?;
        let added =
            (space.blocks_available() * space.fragment_size()).saturating_sub(megabytes << 20);
        Ok(posix_fallocate(&file, 0, i64::try_from(file.metadata()?.len() + added)?)?)
    }

    /// Removes the file of [`Volume::fill`], and syncs the removal, so that it survives a power failure.
    pub fn free(&self) -> Result<()> {
        fs::remove_file(self.filler())?;
        Ok(fs::File::open(&self.mount_point)?.sync_all()?)
    }

    fn filler(&self) -> PathBuf {
        self.mount_point.join("filler")
    }

    /// Lets the kernel report an error in the file system, after which it is read-only.
    pub fn cause_error(&self) -> Result<()> {
        let device = nix::libc::dev_t::from(fs::metadata(&self.mount_point)?.dev());
        let minor = nix::libc::minor(device);
        let path = format!("/sys/fs/ext4/loop{minor}/trigger_fs_error");
        fs::write(&path, "requested by a test").with_context(|| format!("write {path}"))
    }

    /// Prevents other users from creating files in the directory that the volume hides while it is mounted. Call
    /// this only while the volume is not mounted.
    pub fn protect_mount_point(&self) -> Result<()> {
        Ok(fs::set_permissions(&self.mount_point, fs::Permissions::from_mode(0o755))?)
    }

    /// Waits until no process uses the file system. As long as a process has a file open, the file system
    /// remains active. If it has an error, another mount would show the same error.
    fn wait_until_unused(&self) -> Result<()> {
        let deadline = Instant::now() + Duration::from_secs(30);
        while self.loop_device()?.is_some() {
            ensure!(Instant::now() < deadline, "{} is still in use", self.mount_point.display());
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }

    /// The name of the loop device that uses the image. The kernel detaches it when no process uses the file system.
    fn loop_device(&self) -> Result<Option<String>> {
        for entry in fs::read_dir("/sys/block")? {
            let entry = entry?;
            let backing = entry.path().join("loop/backing_file");
            if fs::read_to_string(backing).is_ok_and(|file| Path::new(file.trim()) == self.image) {
                return Ok(Some(entry.file_name().to_string_lossy().into_owned()));
            }
        }
        Ok(None)
    }

    /// Unmounts the volume and mounts it again from the image. Fails if a process keeps files open for too long.
    pub fn remount(&self) -> Result<()> {
        self.detach()?;
        self.wait_until_unused()?;
        self.mount()
    }

    /// Repairs the volume with e2fsck, as an administrator would after an error.
    pub fn repair(&self) -> Result<()> {
        self.detach()?;
        // This also unmounts it in the mount namespaces of other members.
        fs::remove_dir(&self.mount_point).and_then(|()| fs::create_dir(&self.mount_point))?;
        self.wait_until_unused()?;
        // Exit code 1 means that errors were corrected.
        let status = Command::new("e2fsck").args(["-fy"]).arg(&self.image).output()?.status;
        ensure!(status.code().is_some_and(|code| code <= 1), "e2fsck: {status}");
        self.mount()
    }
}

pub struct Limited {
    /// Its major and minor number.
    device: String,
    files: Vec<&'static str>,
}

impl Limited {
    fn set(device: String, limits: &[(&'static str, u64)]) -> Result<Self> {
        let limited = Self { device, files: limits.iter().map(|(file, _)| *file).collect() };
        for (file, limit) in limits {
            fs::write(file, format!("{} {limit}", limited.device))?;
        }
        Ok(limited)
    }
}

impl Drop for Limited {
    fn drop(&mut self) {
        for file in &self.files {
            let _ = fs::write(file, format!("{} 0", self.device));
        }
    }
}

pub struct Frozen<'a>(&'a Volume);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = run("fsfreeze", &["-u", &self.0.mount_point.to_string_lossy()]);
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = self.detach();
        let _ = fs::remove_file(&self.image);
    }
}
