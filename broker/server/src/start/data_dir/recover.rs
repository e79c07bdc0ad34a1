//! An operator's order to go on alone, in a node's data folder until it was done: the file `recover`.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::remembered;

const FILE: &str = "recover";

/// Orders that the node goes on alone when it is started next.
///
/// # Errors
/// The file can not be written.
pub fn order(folder: &Path) -> io::Result<()> {
    File::create(folder.join(FILE))?.sync_all()?;
    // Nobody is left who would have what this node loses.
    remembered::forget(folder)
}

/// The node is to go on alone.
pub(in crate::start) fn is_ordered(folder: &Path) -> bool {
    folder.join(FILE).exists()
}

/// The node goes on alone.
///
/// # Errors
/// The file can not be removed: the next start would do it again.
pub(in crate::start) fn done(folder: &Path) -> io::Result<()> {
    fs::remove_file(folder.join(FILE))?;
    File::open(folder)?.sync_all()
}
