//! The default of `streams.max_store`, which follows from the disk space that the store can use.

use std::fs;
use std::io;
use std::path::Path;

/// Holds the bytes that were free when the store was created. Stores of release 0.1.0 have no such file.
const CAPACITY_FILE: &str = "capacity";

/// The sizes that the default depends on.
struct Space {
    /// The size of the store's files.
    used_bytes: u64,
    free_bytes: u64,
    disk_bytes: u64,
    /// The content of the [`CAPACITY_FILE`].
    recorded_bytes: Option<u64>,
}

/// Records the free space, unless `dir` already has a store.
pub(super) fn record_if_new(dir: &Path) -> io::Result<()> {
    if mainstem_storage::has_store(dir) {
        return Ok(());
    }
    fs::write(
        dir.join(CAPACITY_FILE),
        Space::measure(dir).free_bytes.to_string(),
    )
}

pub(super) fn default_max_store(dir: &Path) -> u64 {
    Space::measure(dir).default_max_store()
}

impl Space {
    fn measure(dir: &Path) -> Self {
        let disk = rustix::fs::statvfs(dir).ok();
        let disk = disk.as_ref();
        let recorded = fs::read_to_string(dir.join(CAPACITY_FILE)).ok();
        Self {
            used_bytes: used_bytes(dir),
            free_bytes: disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
            disk_bytes: disk.map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize)),
            recorded_bytes: recorded.map(|text| text.trim().parse().unwrap_or(0)),
        }
    }

    fn default_max_store(&self) -> u64 {
        let Some(recorded_bytes) = self.recorded_bytes else {
            // An older store may already hold more than 40% of its disk, and must not start to refuse messages.
            return self.used_bytes + self.free_bytes / 4 * 3;
        };
        // The recorded space lets a store that starts on a full disk continue once other files are removed.
        let capacity_bytes = (self.used_bytes + self.free_bytes).max(recorded_bytes.min(self.disk_bytes));
        // The limit counts live messages. Deleted ones can double their space, and the rest is for logs and reserves.
        capacity_bytes / 5 * 2
    }
}

/// Returns the total size of all files under `dir`, ignoring unreadable entries.
fn used_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => used_bytes(&entry.path()),
            Ok(meta) => meta.len(),
            Err(_) => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_follows_the_disk_and_not_its_use() {
        let default = |used_bytes, free_bytes, disk_bytes, recorded_bytes| {
            let space = Space {
                used_bytes,
                free_bytes,
                disk_bytes,
                recorded_bytes,
            };
            space.default_max_store()
        };
        assert_eq!(default(0, 1000, 1000, Some(1000)), 400);
        assert_eq!(default(800, 200, 1000, Some(1000)), 400, "the store has grown");
        assert_eq!(
            default(100, 0, 1000, Some(1000)),
            400,
            "other files fill the disk"
        );
        assert_eq!(default(100, 1900, 2000, Some(1000)), 800, "a larger disk");
        assert_eq!(default(100, 400, 500, Some(1000)), 200, "a smaller disk");
        assert_eq!(default(600, 400, 1000, None), 900, "an older store");
    }

    #[test]
    fn only_a_new_store_records_its_capacity() {
        for is_new in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            if !is_new {
                fs::write(dir.path().join("FORMAT"), "").unwrap();
            }
            record_if_new(dir.path()).unwrap();
            assert_eq!(Space::measure(dir.path()).recorded_bytes.is_some(), is_new);
        }
    }
}
