//! The node ID, which lives as long as the node's data. The file `node` holds `[b"MSNODE1\n"][node ID u64][cluster name][CRC32C
//! u32]`, little-endian.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use mainstem_config::options::Options;

use super::{aside, damage, remembered};
use crate::start::StartError;

const MAGIC: &[u8; 8] = b"MSNODE1\n";
const FILE: &str = "node";
const STARTS: &str = "starts";

/// A node's ID, and the state of its data directory at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::start) struct Number {
    pub(in crate::start) number: u64,
    /// The ID was just generated, because the directory had none.
    pub(in crate::start) is_new: bool,
    /// The directory belongs to a standalone node, and is not part of the cluster until [`adopt_into_cluster`].
    pub(in crate::start) grows: bool,
    /// The configured cluster name differs from the stored one, which is [updated](rename) only after a member is reached under
    /// the new name.
    pub(in crate::start) is_renamed: bool,
    /// Number of starts with this directory, including this one.
    pub(in crate::start) starts: u64,
}

/// Returns the identity of a client-only node, which gets a new ID on every start.
fn fleeting() -> Number {
    Number {
        number: random(),
        is_new: true,
        grows: false,
        is_renamed: false,
        starts: 1,
    }
}

/// The ID of every standalone node. A node keeps it when it converts to a cluster, because its data refers to it.
const ALONE: u64 = 1;

/// A file whose presence shows that the directory holds a store.
const DATA: &str = "FORMAT";

/// Loads the node's identity from its data directory, or creates one.
///
/// # Errors
/// The directory cannot be read or written; [`StartError::Damaged`] if part of it is missing.
pub(in crate::start) fn of_options(options: &Options) -> Result<Number, StartError> {
    if !options.streams.enabled {
        return Ok(fleeting());
    }
    let folder = crate::start::streams::folder(options);
    let failed = |source| StartError::File {
        what: "the node ID file".to_owned(),
        source,
    };
    aside::recover(&folder).map_err(failed)?;
    let has_store = mainstem_storage::has_store(&folder);
    // An earlier start failed before it created the store, for example on a busy port, so its ID was never used.
    if !has_store && (!remembered::has_any(&folder) || aside::is_rejoining(&folder)) {
        forget(&folder).map_err(failed)?;
    }
    let has_peers = damage::has_peers(options);
    match of_folder(&folder, &options.cluster.name) {
        Ok(number) if has_peers && !number.is_new && !has_store => Err(StartError::Damaged {
            what: "the node has an ID but no data".to_owned(),
            folder,
        }),
        Ok(number) => Ok(number),
        Err(error) if has_peers && error.kind() == io::ErrorKind::InvalidData => Err(StartError::Damaged {
            what: "cannot read the node ID file".to_owned(),
            folder,
        }),
        Err(error) => Err(failed(error)),
    }
}

/// Reads the ID in `dir`, or generates and stores one if there is none.
///
/// # Errors
/// The file cannot be read or written, or is damaged ([`InvalidData`](io::ErrorKind::InvalidData)).
fn of_folder(folder: &Path, cluster: &str) -> io::Result<Number> {
    fs::create_dir_all(folder)?;
    let file = folder.join(FILE);
    match fs::read(&file) {
        Ok(bytes) => match decode(&bytes) {
            Some((number, of)) => Ok(Number {
                number,
                is_new: false,
                grows: false,
                is_renamed: of != cluster,
                starts: next_start(folder),
            }),
            None => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "file is damaged: restore it from a backup of the data directory; stream data is unaffected",
            )),
        },
        // Only cluster nodes have a start counter, so the ID file was lost.
        Err(error) if error.kind() == io::ErrorKind::NotFound && folder.join(STARTS).exists() => {
            Err(io::Error::new(io::ErrorKind::InvalidData, "file is missing"))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound && folder.join(DATA).exists() => Ok(Number {
            number: ALONE,
            is_new: false,
            grows: true,
            is_renamed: false,
            starts: 1,
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let number = random();
            write(&file, &encode(number, cluster))?;
            record_start(folder, 1)?;
            Ok(Number {
                number,
                is_new: true,
                grows: false,
                is_renamed: false,
                starts: 1,
            })
        }
        Err(error) if mainstem_storage::is_unreadable(&error) => {
            Err(io::Error::new(io::ErrorKind::InvalidData, error))
        }
        Err(error) => Err(error),
    }
}

/// Removes the node ID and the start counter.
fn forget(folder: &Path) -> io::Result<()> {
    // Remove the counter first: a counter without an ID would count as damage.
    for file in [STARTS, FILE] {
        match fs::remove_file(folder.join(file)) {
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
pub(in crate::start) fn is_alone(folder: &Path) -> io::Result<()> {
    let cluster = match fs::read(folder.join(FILE)) {
        Ok(bytes) => decode(&bytes).map(|(_, cluster)| cluster.to_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    Err(io::Error::other(format!(
        "the data directory belongs to a node of cluster {:?}: start it with that cluster's settings. To \
         continue without the other nodes, run `mainstem cluster recover {}` and remove them from \
         `cluster.peers`",
        cluster.unwrap_or_default(),
        folder.display()
    )))
}

/// Marks a standalone node's directory as belonging to `cluster`.
pub(in crate::start) fn keep(folder: &Path, cluster: &str) -> io::Result<()> {
    rename(folder, ALONE, cluster)?;
    record_start(folder, 1)
}

/// Stores the node ID with a new cluster name.
pub(in crate::start) fn rename(folder: &Path, number: u64, cluster: &str) -> io::Result<()> {
    write(&folder.join(FILE), &encode(number, cluster))
}

/// Returns the number of this start, from the file `starts`: `[count u64][CRC32C u32]`, little-endian. An unreadable file counts
/// as 0, and the cluster then notices that it has seen a later start.
fn next_start(folder: &Path) -> u64 {
    let before = fs::read(folder.join(STARTS))
        .ok()
        .and_then(|bytes| decode_starts(&bytes));
    before.unwrap_or(0).saturating_add(1)
}

/// Persists the start counter. Call it after the store has passed its checks, so that a refused start changes no file, and
/// before the cluster learns the count.
pub(in crate::start) fn record_start(folder: &Path, starts: u64) -> io::Result<()> {
    let mut bytes = starts.to_le_bytes().to_vec();
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    write(&folder.join(STARTS), &bytes)
}

fn decode_starts(bytes: &[u8]) -> Option<u64> {
    let (count, checksum) = bytes.split_first_chunk::<8>()?;
    let is_whole = checksum == crc32c::crc32c(count).to_le_bytes();
    is_whole.then(|| u64::from_le_bytes(*count))
}

/// Replaces a file atomically and durably.
pub(in crate::start) fn write(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = file.with_extension("new");
    let mut out = File::create(&new)?;
    out.write_all(bytes)?;
    out.sync_all()?;
    fs::rename(&new, file)?;
    match file.parent() {
        Some(folder) => File::open(folder)?.sync_all(),
        None => Ok(()),
    }
}

/// Returns a random ID other than 0, which means none, and [`STANDALONE_ID`].
fn random() -> u64 {
    rand::random::<u64>().max(ALONE + 1)
}

fn encode(number: u64, cluster: &str) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&number.to_le_bytes());
    bytes.extend_from_slice(cluster.as_bytes());
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<(u64, &str)> {
    let (body, checksum) = bytes.split_last_chunk::<4>()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let (number, cluster) = body.strip_prefix(MAGIC)?.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*number), std::str::from_utf8(cluster).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let Number { number, is_new, .. } = of_folder(folder.path(), "a").unwrap();
        assert!(is_new);
        let again = of_folder(folder.path(), "a").unwrap();
        assert_eq!(
            again,
            Number {
                number,
                is_new: false,
                grows: false,
                is_renamed: false,
                starts: 2,
            }
        );
        let other = tempfile::tempdir().unwrap();
        assert_ne!(of_folder(other.path(), "a").unwrap().number, number);
        // The old name stays stored until `rename` is called.
        for _ in 0..2 {
            let renamed = of_folder(folder.path(), "b").unwrap();
            assert_eq!((renamed.number, renamed.is_renamed), (number, true));
        }
        assert!(!of_folder(folder.path(), "a").unwrap().is_renamed);
        let refused = is_alone(folder.path()).unwrap_err().to_string();
        assert!(refused.contains("of cluster \"a\""), "{refused}");
        rename(folder.path(), number, "b").unwrap();
        assert!(!of_folder(folder.path(), "b").unwrap().is_renamed);
    }

    #[test]
    fn a_node_that_was_alone_keeps_its_number() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(DATA), "data").unwrap();
        let grows = of_folder(folder.path(), "a").unwrap();
        assert_eq!((grows.number, grows.grows), (ALONE, true));
        // Nothing is written before `adopt_into_cluster`.
        is_alone(folder.path()).unwrap();
        assert_eq!(of_folder(folder.path(), "b").unwrap(), grows);
        keep(folder.path(), "a").unwrap();
        let kept = of_folder(folder.path(), "a").unwrap();
        assert_eq!((kept.number, kept.grows), (ALONE, false));
        // A cluster node that lost its ID file is not mistaken for a standalone node.
        fs::remove_file(folder.path().join(FILE)).unwrap();
        assert!(of_folder(folder.path(), "a").is_err());
    }

    #[test]
    fn a_number_that_was_never_used_is_forgotten() {
        let folder = tempfile::tempdir().unwrap();
        let options = Options {
            data_dir: folder.path().into(),
            cluster: mainstem_config::options::ClusterOptions {
                listen: Some("127.0.0.1:1".into()),
                peers: vec!["127.0.0.1:1".into(), "127.0.0.1:2".into()],
                ..Default::default()
            },
            ..Options::default()
        };
        let first = of_options(&options).unwrap();
        let second = of_options(&options).unwrap();
        assert!(first.is_new && second.is_new && first.number != second.number);
        // With saved peers, a missing store means that data was lost.
        let others = [(7, "127.0.0.1:2".to_owned())].into();
        remembered::write(folder.path(), &others).unwrap();
        assert!(matches!(of_options(&options), Err(StartError::Damaged { .. })));
    }

    #[test]
    fn damage_is_said() {
        let whole = encode(7, "c");
        assert_eq!(decode(&whole), Some((7, "c")));
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "{at}");
            assert_eq!(decode(&whole[..at]), None, "{at}");
        }
    }
}
