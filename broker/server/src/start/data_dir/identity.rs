//! The number of a node, which it keeps as long as its data: `[b"MSNODE1\n"][number u64][name of its cluster][CRC32C u32]`,
//! little-endian, in the file `node`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use mainstem_config::options::Options;

use super::{aside, damage, remembered};
use crate::start::StartError;

const MAGIC: &[u8; 8] = b"MSNODE1\n";
const FILE: &str = "node";
const STARTS: &str = "starts";

/// The number of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::start) struct Number {
    pub(in crate::start) number: u64,
    /// It was made just now: there was none in the folder.
    pub(in crate::start) is_new: bool,
    /// The folder is of a node that was alone until now: it is not part of the cluster before it is [kept](keep).
    pub(in crate::start) grows: bool,
    /// The cluster had another name when the node stopped. The folder keeps that until members are [met](rename) under the new one.
    pub(in crate::start) is_renamed: bool,
    /// How often the node was started with this folder, this time included.
    pub(in crate::start) starts: u64,
}

/// The number of a node that stores nothing: another one each time.
fn fleeting() -> Number {
    Number {
        number: random(),
        is_new: true,
        grows: false,
        is_renamed: false,
        starts: 1,
    }
}

/// The number of a node that is alone. One that grows into a cluster keeps it, since its data knows it by that.
const ALONE: u64 = 1;

/// What stands in a folder that holds data.
const DATA: &str = "FORMAT";

/// The number of the node, which is that of its folder.
///
/// # Errors
/// The folder can not be read or written; [`StartError::Damaged`] where something of it is missing.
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
    // An earlier start ended before there was anything, as without a free port: the number was never used.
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

/// The number in the folder; a new one, if there is none.
///
/// # Errors
/// The file can not be read or written, or is damaged ([`InvalidData`](io::ErrorKind::InvalidData)).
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
        // Of a node of a cluster, starts were counted.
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

/// The folder has no number any more.
fn forget(folder: &Path) -> io::Result<()> {
    // A count without a number is damage.
    for file in [STARTS, FILE] {
        match fs::remove_file(folder.join(file)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// A node that is alone does not start with the folder of a node of a cluster: it knows its data by another number, and would
/// miss what the others have.
///
/// # Errors
/// The folder is one of a cluster's.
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

/// The folder of a node that was alone is one of the cluster's from now on.
pub(in crate::start) fn keep(folder: &Path, cluster: &str) -> io::Result<()> {
    rename(folder, ALONE, cluster)?;
    record_start(folder, 1)
}

/// The cluster of the node with this number is called so from now on.
pub(in crate::start) fn rename(folder: &Path, number: u64, cluster: &str) -> io::Result<()> {
    write(&folder.join(FILE), &encode(number, cluster))
}

/// The number of this start, by the file `starts`: `[count u64][CRC32C u32]`, little-endian. What can not be read counts as none: then
/// the cluster knows of a later one.
fn next_start(folder: &Path) -> u64 {
    let before = fs::read(folder.join(STARTS))
        .ok()
        .and_then(|bytes| decode_starts(&bytes));
    before.unwrap_or(0).saturating_add(1)
}

/// Call it after the store has passed its checks, so that a refused start changes no file, and before the cluster learns the number.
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

/// Writes a file as a whole, or not at all. It is durable when this returns.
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

/// Neither 0, which stands for none, nor the number of a node that was alone.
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
        // Until it is said, the cluster has its old name.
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
        // Until it is kept, nothing is written.
        is_alone(folder.path()).unwrap();
        assert_eq!(of_folder(folder.path(), "b").unwrap(), grows);
        keep(folder.path(), "a").unwrap();
        let kept = of_folder(folder.path(), "a").unwrap();
        assert_eq!((kept.number, kept.grows), (ALONE, false));
        // A node of a cluster that lost its number is none that was alone.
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
        // Its data was there, and is gone.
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
