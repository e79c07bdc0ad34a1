//! The marker file `recover` in the data directory, by which an operator requests a forced recovery as a single node.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::remembered;

const FILE: &str = "recover";

/// Requests a forced recovery at the node's next start.
///
/// # Errors
/// The file cannot be written.
pub fn order(folder: &Path) -> io::Result<()> {
    File::create(folder.join(FILE))?.sync_all()?;
    // Forget the peers: none is left from which this node could restore lost data.
    remembered::forget(folder)
}

/// Whether a forced recovery has been requested.
pub(in crate::start) fn is_ordered(folder: &Path) -> bool {
    folder.join(FILE).exists()
}

/// Removes the marker after the recovery.
///
/// # Errors
/// The file cannot be removed, so the next start would repeat the recovery.
pub(in crate::start) fn done(folder: &Path) -> io::Result<()> {
    fs::remove_file(folder.join(FILE))?;
    File::open(folder)?.sync_all()
}
