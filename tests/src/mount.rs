//! Size-limited tmpfs mounts for disk-full tests.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use rustix::fs::FallocateFlags;

use crate::process::Timed as _;

/// A tmpfs mounted on the broker's `store` directory. Unmounted when dropped.
pub struct Mount(PathBuf);

impl Mount {
    pub fn new(dir: &Path, mib: u64) -> Result<Mount> {
        Self::with_options(dir, &format!("size={mib}m"))
    }

    /// Mounts a tmpfs with the given mount options.
    pub fn with_options(dir: &Path, options: &str) -> Result<Mount> {
        let mount_point = dir.join("store");
        std::fs::create_dir_all(&mount_point)?;
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", options, "tmpfs"])
            .arg(&mount_point)
            .timed_status()?;
        ensure!(status.success(), "mount: {status}");
        Ok(Mount(mount_point))
    }

    pub fn free_bytes(&self) -> Result<u64> {
        let stat = rustix::fs::statvfs(&self.0)?;
        Ok(stat.f_bavail * stat.f_frsize)
    }

    /// Changes the size of the file system.
    pub fn resize(&self, bytes: u64) -> Result<()> {
        let status = Command::new("mount")
            .args(["-o", &format!("remount,size={bytes}")])
            .arg(&self.0)
            .timed_status()?;
        ensure!(status.success(), "remount: {status}");
        Ok(())
    }

    /// Resizes the file system so that `leave` bytes are free.
    pub fn shrink(&self, leave: u64) -> Result<()> {
        let stat = rustix::fs::statvfs(&self.0)?;
        self.resize((stat.f_blocks - stat.f_bfree) * stat.f_frsize + leave)
    }

    /// Allocates a filler file until about `leave` bytes are free.
    pub fn fill(&self, leave: u64) -> Result<()> {
        let file = std::fs::File::create(self.0.join("filler"))?;
        let mut filled = 0;
        // Retry, because the broker's concurrent writes can use up the space just measured.
        for _ in 0..100 {
            let more = self.free_bytes()?.saturating_sub(leave);
            if more == 0 {
                break;
            }
            match rustix::fs::fallocate(&file, FallocateFlags::empty(), filled, more) {
                Ok(()) => filled += more,
                Err(rustix::io::Errno::NOSPC) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub fn remove_filler(&self) -> Result<()> {
        Ok(std::fs::remove_file(self.0.join("filler"))?)
    }
}

impl Mount {
    /// Creates empty files until the file system runs out of inodes.
    pub fn exhaust_inodes(&self) -> Result<()> {
        let dir = self.0.join("fillers");
        std::fs::create_dir(&dir)?;
        for number in 0.. {
            match std::fs::File::create(dir.join(number.to_string())) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    pub fn remove_filler_files(&self) -> Result<()> {
        Ok(std::fs::remove_dir_all(self.0.join("fillers"))?)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily: the broker may still have files open, and is killed right afterwards.
        drop(Command::new("umount").arg("-l").arg(&self.0).timed_status());
    }
}
