//! The other members' last known addresses, in the file `peers` of the data directory: `[b"MSPEERS1"]`, then `[node ID
//! u64][length u16][address]` for each member, then `[CRC32C u32]`, little-endian. A node without peers has no such file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use mainstem_transport::NodeId;
use tokio::sync::watch;

use super::identity;

const MAGIC: &[u8; 8] = b"MSPEERS1";
pub(in crate::start) const PEERS_FILE: &str = "peers";

/// Whether the node has saved peers.
pub fn has_any(dir: &Path) -> bool {
    dir.join(PEERS_FILE).exists()
}

/// Returns the saved peers, or none if the file is unreadable: the peers will connect to this node anyway.
pub(in crate::start) fn read(dir: &Path) -> BTreeMap<NodeId, String> {
    let bytes = fs::read(dir.join(PEERS_FILE)).unwrap_or_default();
    decode(&bytes).unwrap_or_default()
}

/// Saves the peers' addresses whenever they change.
pub(in crate::start) async fn save_on_change(
    dir: PathBuf,
    mut members: watch::Receiver<BTreeMap<NodeId, String>>,
) {
    while members.changed().await.is_ok() {
        let dir = dir.clone();
        let peers = members.borrow_and_update().clone();
        #[allow(clippy::disallowed_methods, reason = "one at a time, and seldom")]
        let written = tokio::task::spawn_blocking(move || write(&dir, &peers)).await;
        if let Err(error) = written.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            tracing::warn!("cannot save peer addresses: {error}");
        }
    }
}

/// Saves the peers' addresses, or removes the file if there are none.
///
/// # Errors
/// The file cannot be written or removed.
pub(in crate::start) fn write(dir: &Path, peers: &BTreeMap<NodeId, String>) -> io::Result<()> {
    if peers.is_empty() {
        remove(dir)
    } else {
        identity::write_atomically(&dir.join(PEERS_FILE), &encode(peers))
    }
}

/// Removes the file.
///
/// # Errors
/// The file cannot be removed.
pub(in crate::start) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(PEERS_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(dir)?.sync_all(),
    }
}

fn encode(peers: &BTreeMap<NodeId, String>) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    for (id, address) in peers {
        // No valid address exceeds this length.
        if let Ok(len) = u16::try_from(address.len()) {
            bytes.extend_from_slice(&id.to_le_bytes());
            bytes.extend_from_slice(&len.to_le_bytes());
            bytes.extend_from_slice(address.as_bytes());
        }
    }
    let checksum = crc_fast::crc32_iscsi(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<BTreeMap<NodeId, String>> {
    let (body, checksum) = bytes.split_last_chunk::<4>()?;
    if crc_fast::crc32_iscsi(body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let mut rest = body.strip_prefix(MAGIC)?;
    let mut peers = BTreeMap::new();
    while !rest.is_empty() {
        let (id, tail) = rest.split_first_chunk::<8>()?;
        let (len, tail) = tail.split_first_chunk::<2>()?;
        let (address, tail) = tail.split_at_checked(usize::from(u16::from_le_bytes(*len)))?;
        let address = std::str::from_utf8(address).ok()?.to_owned();
        peers.insert(NodeId::from_le_bytes(*id), address);
        rest = tail;
    }
    Some(peers)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn round_trips_and_detects_corruption(
            peers in proptest::collection::btree_map(any::<u64>(), ".{0,20}", 0..5),
            at: usize,
        ) {
            let mut bytes = encode(&peers);
            prop_assert_eq!(decode(&bytes), Some(peers));
            let at = at % bytes.len();
            prop_assert_eq!(decode(&bytes[..at]), None);
            bytes[at] ^= 1;
            prop_assert_eq!(decode(&bytes), None);
        }
    }

    #[test]
    fn no_peers_means_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let peers = BTreeMap::from([(7, "n7:1".to_owned())]);
        assert!(!has_any(dir) && read(dir).is_empty());
        write(dir, &peers).unwrap();
        assert!(has_any(dir));
        assert_eq!(read(dir), peers);
        write(dir, &BTreeMap::new()).unwrap();
        assert!(!has_any(dir));
        remove(dir).unwrap();
    }
}
