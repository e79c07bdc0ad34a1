//! The node ID, which lives as long as the node's data. The file `node` holds `[b"MSNODE1\n"][node ID u64][cluster name][CRC32C
//! u32]`, little-endian.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use mainstem_config::options::Options;

use super::{damage, peer_file, quarantine};
use crate::start::StartError;

const MAGIC: &[u8; 8] = b"MSNODE1\n";
const FILE: &str = "node";
const STARTS_FILE: &str = "starts";

/// A node's ID, and the state of its data directory at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::start) struct NodeIdentity {
    pub(in crate::start) node_id: u64,
    /// The ID was just generated, because the directory had none.
    pub(in crate::start) is_new: bool,
    /// The directory belongs to a standalone node, and is not part of the cluster until [`adopt_into_cluster`].
    pub(in crate::start) was_standalone: bool,
    /// The configured cluster name differs from the stored one, which is [updated](rename) only after a member is reached under
    /// the new name.
    pub(in crate::start) is_renamed: bool,
    /// Number of starts with this directory, including this one.
    pub(in crate::start) start_count: u64,
}

/// Returns the identity of a client-only node, which gets a new ID on every start.
fn ephemeral() -> NodeIdentity {
    NodeIdentity {
        node_id: random_id(),
        is_new: true,
        was_standalone: false,
        is_renamed: false,
        start_count: 1,
    }
}

/// The ID of every standalone node. A node keeps it when it converts to a cluster, because its data refers to it.
const STANDALONE_ID: u64 = 1;

/// A file whose presence shows that the directory holds a store.
const FORMAT_FILE: &str = "FORMAT";

/// Loads the node's identity from its data directory, or creates one.
///
/// # Errors
/// The directory cannot be read or written; [`StartError::Damaged`] if part of it is missing.
pub(in crate::start) fn load(options: &Options) -> Result<NodeIdentity, StartError> {
    if !options.streams.enabled {
        return Ok(ephemeral());
    }
    let dir = crate::start::streams::store_dir(options);
    let failed = |source| StartError::File {
        what: "the node ID file".to_owned(),
        source,
    };
    quarantine::complete_interrupted(&dir).map_err(failed)?;
    let has_store = mainstem_storage::has_store(&dir);
    // An earlier start failed before it created the store, for example on a busy port, so its ID was never used.
    if !has_store && (!peer_file::has_any(&dir) || quarantine::is_rejoining(&dir)) {
        remove_id(&dir).map_err(failed)?;
    }
    let has_peers = damage::has_peers(options);
    match read_or_create(&dir, &options.cluster.name) {
        Ok(identity) if has_peers && !identity.is_new && !has_store => Err(StartError::Damaged {
            what: "the node has an ID but no data".to_owned(),
            directory: dir,
        }),
        Ok(_) if has_peers && damage::is_marked_stale(&dir) => Err(StartError::Damaged {
            what: damage::ROLLED_BACK.to_owned(),
            directory: dir,
        }),
        Ok(identity) => Ok(identity),
        Err(error) if has_peers && error.kind() == io::ErrorKind::InvalidData => Err(StartError::Damaged {
            what: "cannot read the node ID file".to_owned(),
            directory: dir,
        }),
        Err(error) => Err(failed(error)),
    }
}

/// Returns the ID in `dir`, if it is readable.
pub(super) fn stored_id(dir: &Path) -> Option<u64> {
    decode(&fs::read(dir.join(FILE)).ok()?).map(|(node_id, _)| node_id)
}

/// Reads the ID in `dir`, or generates and stores one if there is none.
///
/// # Errors
/// The file cannot be read or written, or is damaged ([`InvalidData`](io::ErrorKind::InvalidData)).
fn read_or_create(dir: &Path, cluster: &str) -> io::Result<NodeIdentity> {
    mainstem_storage::create_data_dir(dir)?;
    let file = dir.join(FILE);
    match fs::read(&file) {
        Ok(bytes) => match decode(&bytes) {
            Some((node_id, stored_cluster)) => Ok(NodeIdentity {
                node_id,
                is_new: false,
                was_standalone: false,
                is_renamed: stored_cluster != cluster,
                start_count: next_start(dir),
            }),
            None => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "file is damaged: restore it from a backup of the data directory; stream data is unaffected",
            )),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound && has_had_id(dir) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, "file is missing"))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && dir.join(FORMAT_FILE).exists() => {
            Ok(NodeIdentity {
                node_id: STANDALONE_ID,
                is_new: false,
                was_standalone: true,
                is_renamed: false,
                start_count: 1,
            })
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let node_id = random_id();
            write_atomically(&file, &encode(node_id, cluster))?;
            record_start(dir, 1)?;
            Ok(NodeIdentity {
                node_id,
                is_new: true,
                was_standalone: false,
                is_renamed: false,
                start_count: 1,
            })
        }
        Err(error) if mainstem_storage::is_unreadable(&error) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, error))
        }
        Err(error) => Err(error),
    }
}

/// Whether `dir` has files that are written only after a node ID. Saved peers without a store do not count, because a node
/// keeps them when it quarantines its data.
fn has_had_id(dir: &Path) -> bool {
    dir.join(STARTS_FILE).exists() || (peer_file::has_any(dir) && mainstem_storage::has_store(dir))
}

/// Removes the node ID and the start counter.
fn remove_id(dir: &Path) -> io::Result<()> {
    // Remove the counter first: a counter without an ID would count as damage.
    for file in [STARTS_FILE, FILE] {
        match fs::remove_file(dir.join(file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Checks that `dir` does not belong to a cluster node. A standalone node must not use it: the data refers to another node ID,
/// and lacks what the peers hold.
///
/// # Errors
/// The directory belongs to a cluster node.
pub(in crate::start) fn check_standalone(dir: &Path) -> io::Result<()> {
    let cluster = match fs::read(dir.join(FILE)) {
        Ok(bytes) => decode(&bytes).map(|(_, cluster)| cluster.to_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    Err(io::Error::other(format!(
        "the data directory belongs to a node of cluster {:?}: start it with that cluster's settings. To \
         continue without the other nodes, run `mainstem cluster recover {}` and remove them from \
         `cluster.peers`",
        cluster.unwrap_or_default(),
        dir.display()
    )))
}

/// Marks a standalone node's directory as belonging to `cluster`.
pub(in crate::start) fn adopt_into_cluster(dir: &Path, cluster: &str) -> io::Result<()> {
    rename(dir, STANDALONE_ID, cluster)?;
    record_start(dir, 1)
}

/// Stores the node ID with a new cluster name.
pub(in crate::start) fn rename(dir: &Path, node_id: u64, cluster: &str) -> io::Result<()> {
    write_atomically(&dir.join(FILE), &encode(node_id, cluster))
}

/// Returns the number of this start: one more than the count in the file `starts` (`[count u64][CRC32C u32]`, little-endian). An
/// unreadable file counts as 0; the cluster then notices that it has already seen a higher number from this node.
fn next_start(dir: &Path) -> u64 {
    let before = fs::read(dir.join(STARTS_FILE))
        .ok()
        .and_then(|bytes| decode_number(&bytes));
    before.unwrap_or(0).saturating_add(1)
}

/// Persists the start counter. Call it after the store has passed its checks, so that a refused start changes no file, and
/// before the cluster learns the count.
pub(in crate::start) fn record_start(dir: &Path, start_count: u64) -> io::Result<()> {
    let bytes = encode_number(start_count);
    let file = dir.join(STARTS_FILE);
    match write_atomically(&file, &bytes) {
        // A node must start on a full disk, to be read. Overwriting needs no space, and is atomic within one sector.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            ) && file.exists() =>
        {
            let mut out = File::options().write(true).open(&file)?;
            out.write_all(&bytes)?;
            out.sync_all()
        }
        written => written,
    }
}

/// Encodes a number with its checksum.
pub(super) fn encode_number(number: u64) -> Vec<u8> {
    let mut bytes = number.to_le_bytes().to_vec();
    bytes.extend_from_slice(&crc_fast::crc32_iscsi(&bytes).to_le_bytes());
    bytes
}

pub(super) fn decode_number(bytes: &[u8]) -> Option<u64> {
    let (count, checksum) = bytes.split_first_chunk::<8>()?;
    let is_intact = checksum == crc_fast::crc32_iscsi(count).to_le_bytes();
    is_intact.then(|| u64::from_le_bytes(*count))
}

/// Replaces a file atomically and durably.
pub(in crate::start) fn write_atomically(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = file.with_extension("new");
    let mut out = File::create(&new)?;
    out.write_all(bytes)?;
    out.sync_all()?;
    fs::rename(&new, file)?;
    match file.parent() {
        Some(dir) => File::open(dir)?.sync_all(),
        None => Ok(()),
    }
}

/// Returns a random ID other than 0, which means none, and [`STANDALONE_ID`].
pub(super) fn random_id() -> u64 {
    rand::random::<u64>().max(STANDALONE_ID + 1)
}

fn encode(node_id: u64, cluster: &str) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&node_id.to_le_bytes());
    bytes.extend_from_slice(cluster.as_bytes());
    let checksum = crc_fast::crc32_iscsi(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<(u64, &str)> {
    let (body, checksum) = bytes.split_last_chunk::<4>()?;
    if crc_fast::crc32_iscsi(body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (node_id, cluster) = body.strip_prefix(MAGIC)?.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*node_id), std::str::from_utf8(cluster).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_id_persists_across_starts_and_renames() {
        let dir = tempfile::tempdir().unwrap();
        let NodeIdentity { node_id, is_new, .. } = read_or_create(dir.path(), "a").unwrap();
        assert!(is_new);
        let again = read_or_create(dir.path(), "a").unwrap();
        assert_eq!(
            again,
            NodeIdentity {
                node_id,
                is_new: false,
                was_standalone: false,
                is_renamed: false,
                start_count: 2,
            }
        );
        let other = tempfile::tempdir().unwrap();
        assert_ne!(read_or_create(other.path(), "a").unwrap().node_id, node_id);
        // The old name stays stored until `rename` is called.
        for _ in 0..2 {
            let renamed = read_or_create(dir.path(), "b").unwrap();
            assert_eq!((renamed.node_id, renamed.is_renamed), (node_id, true));
        }
        assert!(!read_or_create(dir.path(), "a").unwrap().is_renamed);
        let refused = check_standalone(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("of cluster \"a\""), "{refused}");
        rename(dir.path(), node_id, "b").unwrap();
        assert!(!read_or_create(dir.path(), "b").unwrap().is_renamed);
    }

    #[test]
    fn a_converted_standalone_node_keeps_its_id() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FORMAT_FILE), "data").unwrap();
        let converting = read_or_create(dir.path(), "a").unwrap();
        assert_eq!(
            (converting.node_id, converting.was_standalone),
            (STANDALONE_ID, true)
        );
        // Nothing is written before `adopt_into_cluster`.
        check_standalone(dir.path()).unwrap();
        assert_eq!(read_or_create(dir.path(), "b").unwrap(), converting);
        adopt_into_cluster(dir.path(), "a").unwrap();
        let kept = read_or_create(dir.path(), "a").unwrap();
        assert_eq!((kept.node_id, kept.was_standalone), (STANDALONE_ID, false));
        // A cluster node that lost its ID file is not mistaken for a standalone node.
        fs::remove_file(dir.path().join(FILE)).unwrap();
        assert!(read_or_create(dir.path(), "a").is_err());
    }

    #[test]
    fn an_unused_id_is_discarded() {
        let dir = tempfile::tempdir().unwrap();
        let options = Options {
            data_dir: dir.path().into(),
            cluster: mainstem_config::options::ClusterOptions {
                listen: Some("127.0.0.1:1".into()),
                peers: vec!["127.0.0.1:1".into(), "127.0.0.1:2".into()],
                ..Default::default()
            },
            ..Options::default()
        };
        let first = load(&options).unwrap();
        let second = load(&options).unwrap();
        assert!(first.is_new && second.is_new && first.node_id != second.node_id);
        // With saved peers, a missing store means that data was lost.
        let others = [(7, "127.0.0.1:2".to_owned())].into();
        peer_file::write(dir.path(), &others).unwrap();
        assert!(matches!(load(&options), Err(StartError::Damaged { .. })));
    }

    #[test]
    fn corruption_and_truncation_are_detected() {
        let intact = encode(7, "c");
        assert_eq!(decode(&intact), Some((7, "c")));
        for at in 0..intact.len() {
            let mut damaged = intact.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "{at}");
            assert_eq!(decode(&intact[..at]), None, "{at}");
        }
    }
}
