//! The store's file descriptor budget.

use rustix::process::{Resource, getrlimit};

/// RocksDB databases per store: `log`, `cold` and `state`.
const DATABASES: u64 = 3;

/// Descriptors that a database needs besides its tables: WALs, manifest, lock, directories and files being written.
const NON_TABLE_FILES: u64 = 13;

/// Minimum and maximum open tables per database.
const OPEN_TABLES: std::ops::RangeInclusive<u64> = 20..=512;

/// Blobs get one descriptor for this many tables of a database. One is the writer's, one prepares spares, and the rest are for reads.
const TABLES_PER_BLOB: u64 = 4;

/// Returns the store's share of the process's descriptor `limit`: a quarter, within fixed bounds. Other users, such as
/// connections, must leave this many free.
pub const fn open_files(limit: u64) -> u64 {
    let tables = tables_per_database(limit);
    (tables + NON_TABLE_FILES) * DATABASES + tables / TABLES_PER_BLOB
}

/// Maximum open tables per database, given this process's limit.
pub(crate) fn open_tables() -> i32 {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    i32::try_from(tables_per_database(limit)).unwrap_or(i32::MAX)
}

/// Maximum blobs that are open for reading.
pub(crate) fn concurrent_blob_reads() -> usize {
    open_tables() as usize / TABLES_PER_BLOB as usize - 2
}

const fn tables_per_database(limit: u64) -> u64 {
    let spare = (limit / 4).saturating_sub(NON_TABLE_FILES * DATABASES);
    let share = spare * TABLES_PER_BLOB / (DATABASES * TABLES_PER_BLOB + 1);
    let min = *OPEN_TABLES.start();
    let max = *OPEN_TABLES.end();
    if share < min {
        min
    } else if share > max {
        max
    } else {
        share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_uses_a_quarter_of_the_descriptor_limit_within_bounds() {
        for (limit, files) in [(0, 104), (256, 104), (1024, 253), (4096, 1023), (u64::MAX, 1703)] {
            assert_eq!(open_files(limit), files, "{limit}");
        }
    }
}
