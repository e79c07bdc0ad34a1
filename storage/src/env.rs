//! The store's injectable environment: the clock and disk statistics.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// A monotonic clock.
pub trait Clock: Send + Sync + 'static {
    /// Nanoseconds since an arbitrary fixed origin.
    fn now_ns(&self) -> u64;
}

/// The disk capacity still available to this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskFree {
    pub bytes: u64,
    /// Available inodes.
    pub files: u64,
}

/// Statistics of the file system that holds a directory.
pub trait Disk: Send + Sync + 'static {
    fn free(&self, dir: &Path) -> io::Result<DiskFree>;
    /// Total size of the file system.
    fn size_bytes(&self, dir: &Path) -> io::Result<u64>;
}

/// The clock and disk statistics that a store uses.
#[derive(Clone)]
pub struct Env {
    pub clock: Arc<dyn Clock>,
    pub disk: Arc<dyn Disk>,
}

impl Default for Env {
    /// Uses the system's clock and file system.
    fn default() -> Env {
        Env {
            clock: Arc::new(SystemClock(Instant::now())),
            disk: Arc::new(SystemDisk),
        }
    }
}

impl std::fmt::Debug for Env {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Env")
    }
}

struct SystemClock(Instant);

impl Clock for SystemClock {
    fn now_ns(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

struct SystemDisk;

impl Disk for SystemDisk {
    fn free(&self, dir: &Path) -> io::Result<DiskFree> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok(DiskFree {
            bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            // File systems that allocate inodes dynamically report a total of zero.
            files: if stat.f_files == 0 {
                u64::MAX
            } else {
                stat.f_favail
            },
        })
    }

    fn size_bytes(&self, dir: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(dir)?;
        Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
    }
}
