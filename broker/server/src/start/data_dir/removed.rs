//! The marker file `removed` in the data directory: the cluster has removed this node. It holds the node's ID in decimal. The
//! node's own metadata may lack the removal, because it stopped receiving entries.

use std::fs;
use std::io;
use std::path::Path;

use super::identity;

const FILE: &str = "removed";

/// Writes the marker file that records this node's removal from the cluster.
///
/// # Errors
/// The file cannot be written.
pub(in crate::start) fn record(dir: &Path, node_id: u64) -> io::Result<()> {
    identity::write_atomically(&dir.join(FILE), node_id.to_string().as_bytes())
}

/// Whether the marker file records the removal of `node_id`. Without the marker, a node learns of its removal from its peers.
pub(in crate::start) fn is_recorded(dir: &Path, node_id: u64) -> bool {
    fs::read_to_string(dir.join(FILE)).is_ok_and(|recorded| recorded == node_id.to_string())
}

/// Deletes the removal marker file. The caller syncs the directory.
///
/// # Errors
/// The file cannot be removed.
pub(super) fn clear(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_holds_for_one_id_until_a_forced_recovery() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert!(!is_recorded(dir, 7));
        record(dir, 7).unwrap();
        assert!(is_recorded(dir, 7) && !is_recorded(dir, 8));
        super::super::recover::request(dir).unwrap();
        assert!(!is_recorded(dir, 7));
    }
}
