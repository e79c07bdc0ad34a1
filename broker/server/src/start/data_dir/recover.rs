//! The marker file `recover` in the data directory, by which an operator requests a forced recovery as a single node.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::{damage, peer_file, removed};

const FILE: &str = "recover";

/// Requests a forced recovery at the node's next start.
///
/// # Errors
/// The node is running, or the file cannot be written.
pub fn request(dir: &Path) -> io::Result<()> {
    // A running node would carry on, and split from its cluster at some later restart.
    let _lock = mainstem_storage::lock_data_dir(dir).map_err(io::Error::other)?;
    File::create(dir.join(FILE))?.sync_all()?;
    removed::clear(dir)?;
    damage::clear_stale_marker(dir)?;
    // Forget the peers: none is left from which this node could restore lost data.
    peer_file::remove(dir)
}

/// Whether a forced recovery has been requested.
pub(in crate::start) fn is_requested(dir: &Path) -> bool {
    dir.join(FILE).exists()
}

/// Removes the marker after the recovery.
///
/// # Errors
/// The file cannot be removed, so the next start would repeat the recovery.
pub(in crate::start) fn complete(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(FILE))?;
    File::open(dir)?.sync_all()
}
