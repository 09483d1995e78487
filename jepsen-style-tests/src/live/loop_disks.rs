//! A loop file system for each node, which can be shut down without a flush as in a power cut.
//!
//! The mounts are in a private mount namespace of this process, and their loop devices detach at
//! unmount. So the kernel cleans up even if this process is killed.
//!
//! A shutdown drops the page cache and the uncommitted journal. What the file system has already
//! sent to the loop device stays: the write cache of a drive is modelled only in the simulator.

#![allow(unsafe_code, reason = "unshare and the shutdown ioctl have no safe interface")]

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use clap::ValueEnum;
use local_nodes::cluster::data_dir;

use crate::live::NODES;

/// The size of each disk image, which is a sparse file.
const IMAGE_BYTES: u64 = 4 << 30;

/// The shutdown ioctl of ext4, XFS and btrfs, and its flag to flush neither data nor journal.
const FS_IOC_SHUTDOWN: libc::Ioctl = libc::_IOR::<u32>(0x58, 125);
const SHUTDOWN_NOLOGFLUSH: u32 = 2;

/// A file system that can be shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum FileSystem {
    Ext4,
    Xfs,
    Btrfs,
}

/// What `fsync` does in a node's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syncs {
    Performed,
    /// The directory is an overlay with the mount option `volatile`, so `fsync` does nothing.
    Ignored,
}

/// The disks of all nodes. Dropping this value unmounts them; the nodes must have exited.
#[derive(Debug)]
pub(super) struct LoopDisks(Vec<LoopDisk>);

#[derive(Debug)]
struct LoopDisk {
    image: PathBuf,
    mount_point: PathBuf,
    /// The node's data directory, if that is not `mount_point` itself.
    overlay: Option<PathBuf>,
    /// In the order of mounting.
    mounted: Vec<PathBuf>,
}

impl FileSystem {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
            Self::Btrfs => "btrfs",
        }
    }

    fn mkfs(self) -> String {
        format!("mkfs.{}", self.name())
    }
}

/// Checks that disks of this kind can be made, and moves the process to a private mount namespace.
/// Call it BEFORE any thread is started: other threads would stay in the old namespace.
pub(super) fn enter_namespace(file_system: FileSystem) -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "power cuts need root, to mount loop devices");
    let mkfs = file_system.mkfs();
    Command::new(&mkfs).arg("-V").output().with_context(|| {
        format!("can't run {mkfs}; it comes with e2fsprogs, xfsprogs or btrfs-progs")
    })?;
    // SAFETY: the call takes no pointer, and this flag leaves the file descriptors alone.
    let result = unsafe { libc::unshare(libc::CLONE_NEWNS) };
    os_result(result).context("can't create a mount namespace, which needs CAP_SYS_ADMIN")?;
    run("mount", &[&"--make-rprivate", &"/"])
}

impl LoopDisks {
    /// Makes and mounts an empty file system for each node of a cluster in `dir`.
    pub(super) fn create(
        dir: &Path,
        file_system: FileSystem,
        syncs: Syncs,
    ) -> anyhow::Result<Self> {
        let mut disks = Self(Vec::new());
        for id in 1..=NODES {
            let image = dir.join(format!("disk-{id}.img"));
            let (mount_point, overlay) = match syncs {
                Syncs::Performed => (data_dir(dir, id), None),
                Syncs::Ignored => (dir.join(format!("disk-{id}")), Some(data_dir(dir, id))),
            };
            fs::create_dir_all(&mount_point)?;
            File::create_new(&image)?.set_len(IMAGE_BYTES)?;
            run(&file_system.mkfs(), &[&"-q", &image])?;
            let mut disk = LoopDisk { image, mount_point, overlay, mounted: Vec::new() };
            disk.mount()?;
            disks.0.push(disk);
        }
        // Fails here, and not as a verdict on the cluster, if the kernel lacks the ioctl.
        disks.shut_down()?;
        disks.remount()?;
        Ok(disks)
    }

    /// Writes out everything, whether or not the nodes' own syncs are ignored.
    pub(super) fn sync(&self) -> anyhow::Result<()> {
        for disk in &self.0 {
            rustix::fs::syncfs(disk.open_root()?)?;
        }
        Ok(())
    }

    /// Stops all file systems without writing what they have in memory.
    pub(super) fn shut_down(&self) -> anyhow::Result<()> {
        for disk in &self.0 {
            let root = disk.open_root()?;
            let flags = SHUTDOWN_NOLOGFLUSH;
            // SAFETY: `root` is open, and the request reads one u32 from the pointer.
            let result =
                unsafe { libc::ioctl(root.as_raw_fd(), FS_IOC_SHUTDOWN, &raw const flags) };
            os_result(result).context("this kernel can't shut down this kind of file system")?;
        }
        Ok(())
    }

    /// Remounts the disks, which replays their journals. The nodes must have exited.
    pub(super) fn remount(&mut self) -> anyhow::Result<()> {
        self.0.iter_mut().try_for_each(|disk| disk.unmount().and_then(|()| disk.mount()))
    }
}

impl LoopDisk {
    fn mount(&mut self) -> anyhow::Result<()> {
        run("mount", &[&"-o", &"loop", &self.image, &self.mount_point])?;
        self.mounted.push(self.mount_point.clone());
        let Some(overlay) = &self.overlay else { return Ok(()) };
        let [lower, upper, work] =
            ["lower", "upper", "work"].map(|name| self.mount_point.join(name));
        // A volatile overlay leaves a marker there that prevents the next mount.
        if work.exists() {
            fs::remove_dir_all(&work)?;
        }
        [&lower, &upper, &work, overlay].into_iter().try_for_each(fs::create_dir_all)?;
        let lower = lower.display();
        let upper = upper.display();
        let work = work.display();
        let options = format!("volatile,lowerdir={lower},upperdir={upper},workdir={work}");
        run("mount", &[&"-t", &"overlay", &"-o", &options, &"overlay", overlay])?;
        self.mounted.push(overlay.clone());
        Ok(())
    }

    fn unmount(&mut self) -> anyhow::Result<()> {
        while let Some(path) = self.mounted.last() {
            run("umount", &[path])?;
            self.mounted.pop();
        }
        Ok(())
    }

    /// Opens the root of the loop file system. Fails rather than open a directory of the host.
    fn open_root(&self) -> anyhow::Result<File> {
        let root = File::open(&self.mount_point)?;
        let host = fs::metadata(self.mount_point.join(".."))?.dev();
        let is_ours = !self.mounted.is_empty() && root.metadata()?.dev() != host;
        ensure!(is_ours, "{} is not mounted", self.mount_point.display());
        Ok(root)
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Anything still mounted disappears with the namespace.
        let _ = self.unmount();
    }
}

fn run(program: &str, arguments: &[&dyn AsRef<OsStr>]) -> anyhow::Result<()> {
    let mut command = Command::new(program);
    let output =
        command.args(arguments).output().with_context(|| format!("can't run {program}"))?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {}", text.trim());
    Ok(())
}

fn os_result(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
