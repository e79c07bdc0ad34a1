//! Row encodings of the metadata group. Keys are big-endian, and values begin with their version.
//!
//! - `[group u32][1][stream id u64]`: a stream
//! - `[group u32][2]`: the next stream and group IDs
//! - `[group u32][3][node id u64]`: a node
//! - `[group u32][4][group u32]`: a data group
//! - `[group u32][5]`: the active format version, unless it is 1, and then the cluster ID, if there is one
//! - `[group u32][6][stream id u64]`: a staged stream
//! - `[group u32][7]`: the move ID of the last cluster restore
//! - `[group u32][8]`: the revision of the directory, unless it is 0
//! - `[group u32][9][key]`: a row of the directory
//! - `[group u32][10][tier u64]`: the owner of a directory in the bucket

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_storage::{GroupId, StorageError};

use super::StagedStream;
use super::catalog::{Moves, StreamRecord};
use super::members::{FIRST_CLUSTER_GROUP, GroupRecord, NodeRecord, NodeState, StartId};
use super::tiers::TierOwner;
use crate::command::StreamId;
use crate::config::{InvalidConfig, StreamConfig};

const VERSION: u8 = 1;
/// Version of a stream row that includes its moves. Written only for streams that have started a move.
const MOVED_VERSION: u8 = 2;
/// Version 2 added node states, groups' initial voters, and the next group ID. In version 1, all nodes are active and all groups
/// have their initial members.
const MEMBERSHIP_VERSION: u8 = 2;

const STREAM: u8 = 1;
const NEXT_ID: u8 = 2;
const NODE: u8 = 3;
const GROUP: u8 = 4;
const ACTIVE_FORMAT: u8 = 5;
const STAGED: u8 = 6;
const LAST_RESTORE: u8 = 7;
const DIRECTORY_REVISION: u8 = 8;
const DIRECTORY: u8 = 9;
const TIER: u8 = 10;

/// A decoded row.
#[derive(Debug, PartialEq)]
pub(super) enum Row {
    Stream(StreamRecord),
    /// The next stream ID and the next group ID.
    Next(u64, u32),
    Node(NodeRecord, NodeState, StartId),
    Group(GroupRecord),
    ActiveFormat {
        version: u32,
        cluster_id: Option<NonZeroU64>,
    },
    Staged(StagedStream),
    LastRestore(u64),
    DirectoryRevision(u64),
    Directory(Arc<str>, Bytes),
    Tier(u64, TierOwner),
}

/// Error from decoding a row or command of the metadata group.
#[derive(Debug, thiserror::Error)]
pub enum InvalidMetadata {
    #[error("unknown version {0}")]
    Version(u8),
    #[error("unknown record type {0}")]
    Kind(u8),
    #[error("invalid key length")]
    Key,
    #[error("name is not valid UTF-8")]
    Name,
    #[error("cluster ID is 0")]
    ClusterId,
    #[error(transparent)]
    Truncated(#[from] Truncated),
    #[error(transparent)]
    Config(#[from] InvalidConfig),
}

impl From<InvalidMetadata> for StorageError {
    fn from(invalid: InvalidMetadata) -> Self {
        Self::Damaged {
            file: PathBuf::from("metadata group"),
            offset: 0,
            detail: invalid.to_string(),
        }
    }
}

/// The group's lowest key.
pub(super) fn first_key(group: GroupId) -> Vec<u8> {
    key(group, STREAM)
}

pub(super) fn stream_key(group: GroupId, id: StreamId) -> Vec<u8> {
    let mut key = key(group, STREAM);
    key.extend_from_slice(&id.0.to_be_bytes());
    key
}

pub(super) fn next_id_key(group: GroupId) -> Vec<u8> {
    key(group, NEXT_ID)
}

pub(super) fn node_key(group: GroupId, id: u64) -> Vec<u8> {
    let mut key = key(group, NODE);
    key.extend_from_slice(&id.to_be_bytes());
    key
}

pub(super) fn group_key(group: GroupId, id: u32) -> Vec<u8> {
    let mut key = key(group, GROUP);
    key.extend_from_slice(&id.to_be_bytes());
    key
}

fn key(group: GroupId, kind: u8) -> Vec<u8> {
    let mut key = group.0.to_be_bytes().to_vec();
    key.push(kind);
    key
}

/// The cluster ID has no row of its own, which a downgraded node would take for damage before it has read the format version.
pub(super) fn active_format_row(
    group: GroupId,
    version: u32,
    cluster_id: Option<NonZeroU64>,
) -> (Vec<u8>, Vec<u8>) {
    let mut value = vec![VERSION];
    value.put_u32(version);
    if let Some(id) = cluster_id {
        value.put_u64(id.get());
    }
    (key(group, ACTIVE_FORMAT), value)
}

pub(super) fn read_cluster_id(reader: &mut Reader<'_>) -> Result<NonZeroU64, InvalidMetadata> {
    NonZeroU64::new(reader.u64()?).ok_or(InvalidMetadata::ClusterId)
}

pub(super) fn staged_key(group: GroupId, id: StreamId) -> Vec<u8> {
    [&key(group, STAGED)[..], &id.0.to_be_bytes()[..]].concat()
}

pub(super) fn encode_staged(staged: &StagedStream) -> Vec<u8> {
    let mut value = vec![VERSION];
    staged.encode(&mut value);
    value
}

pub(super) fn last_restore_row(group: GroupId, number: u64) -> (Vec<u8>, Vec<u8>) {
    let mut value = vec![VERSION];
    value.put_varint(number);
    (key(group, LAST_RESTORE), value)
}

pub(super) fn directory_revision_row(group: GroupId, revision: u64) -> (Vec<u8>, Vec<u8>) {
    let mut value = vec![VERSION];
    value.put_varint(revision);
    (key(group, DIRECTORY_REVISION), value)
}

pub(super) fn directory_key(group: GroupId, name: &str) -> Vec<u8> {
    [&key(group, DIRECTORY)[..], name.as_bytes()].concat()
}

pub(super) fn encode_directory_value(bytes: &[u8]) -> Vec<u8> {
    let mut value = vec![VERSION];
    value.put_bytes(bytes);
    value
}

pub(super) fn tier_key(group: GroupId, tier: u64) -> Vec<u8> {
    [&key(group, TIER)[..], &tier.to_be_bytes()[..]].concat()
}

pub(super) fn encode_tier(owner: TierOwner) -> Vec<u8> {
    let mut value = vec![VERSION];
    owner.encode(&mut value);
    value
}

pub(super) fn encode_next(stream: u64, group: u32) -> Vec<u8> {
    let mut value = vec![MEMBERSHIP_VERSION];
    value.put_varint(stream);
    value.put_varint(u64::from(group));
    value
}

pub(super) fn encode(record: &StreamRecord) -> Vec<u8> {
    let is_moved = record.moves != Moves::default();
    let mut value = vec![if is_moved { MOVED_VERSION } else { VERSION }];
    value.put_bytes(record.account.as_bytes());
    value.put_varint(u64::from(record.group));
    value.put_varint(record.created_ns);
    record.config.encode(&mut value);
    if is_moved {
        encode_moves(&record.moves, &mut value);
    }
    value
}

fn encode_moves(moves: &Moves, value: &mut Vec<u8>) {
    value.put_varint(moves.last_move_id);
    value.put_varint(moves.arrival_move_id);
    value.put_u8(moves.target_group.is_some().into());
    value.put_varint(u64::from(moves.target_group.unwrap_or_default()));
}

fn decode_moves(value: &mut Reader<'_>) -> Result<Moves, InvalidMetadata> {
    Ok(Moves {
        last_move_id: value.varint()?,
        arrival_move_id: value.varint()?,
        target_group: {
            let is_set = value.u8()? != 0;
            let to = u32::try_from(value.varint()?).map_err(|_| InvalidMetadata::Key)?;
            is_set.then_some(to)
        },
    })
}

pub(super) fn encode_node(node: &NodeRecord, state: NodeState, start: StartId) -> Vec<u8> {
    let mut value = vec![MEMBERSHIP_VERSION];
    node.encode(&mut value);
    state.encode(&mut value);
    start.encode(&mut value);
    value
}

pub(super) fn encode_group(group: &GroupRecord) -> Vec<u8> {
    let mut value = vec![MEMBERSHIP_VERSION];
    group.encode(&mut value);
    value
}

/// Decodes a stream's row, given its ID.
pub(super) fn decode_stream(id: StreamId, value: &mut Reader<'_>) -> Result<StreamRecord, InvalidMetadata> {
    let is_moved = match value.u8()? {
        VERSION => false,
        MOVED_VERSION => true,
        other => return Err(InvalidMetadata::Version(other)),
    };
    Ok(StreamRecord {
        id,
        account: Arc::from(read_name(value)?),
        group: value.varint()? as u32,
        created_ns: value.varint()?,
        config: Arc::new(StreamConfig::decode(value)?),
        moves: if is_moved {
            decode_moves(value)?
        } else {
            Moves::default()
        },
    })
}

pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Row, InvalidMetadata> {
    let (kind, rest) = key
        .get(4..)
        .and_then(<[u8]>::split_first)
        .ok_or(InvalidMetadata::Key)?;
    let mut value = Reader::new(value);
    if *kind == STREAM {
        let id: [u8; 8] = rest.try_into().map_err(|_| InvalidMetadata::Key)?;
        return decode_stream(StreamId(u64::from_be_bytes(id)), &mut value).map(Row::Stream);
    }
    let is_new = match value.u8()? {
        VERSION => false,
        MEMBERSHIP_VERSION => true,
        other => return Err(InvalidMetadata::Version(other)),
    };
    match *kind {
        NEXT_ID => {
            let stream = value.varint()?;
            let group = if is_new {
                u32::try_from(value.varint()?).map_err(|_| InvalidMetadata::Key)?
            } else {
                FIRST_CLUSTER_GROUP
            };
            Ok(Row::Next(stream, group))
        }
        NODE => {
            let node = NodeRecord::decode(&mut value)?;
            Ok(if is_new {
                Row::Node(node, NodeState::decode(&mut value)?, StartId::decode(&mut value)?)
            } else {
                Row::Node(node, NodeState::Active, StartId::default())
            })
        }
        ACTIVE_FORMAT => Ok(Row::ActiveFormat {
            version: value.u32()?,
            cluster_id: if value.is_empty() {
                None
            } else {
                Some(read_cluster_id(&mut value)?)
            },
        }),
        STAGED => StagedStream::decode(&mut value).map(Row::Staged),
        LAST_RESTORE => Ok(Row::LastRestore(value.varint()?)),
        DIRECTORY_REVISION => Ok(Row::DirectoryRevision(value.varint()?)),
        DIRECTORY => {
            let name = std::str::from_utf8(rest).map_err(|_| InvalidMetadata::Name)?;
            Ok(Row::Directory(
                name.into(),
                Bytes::copy_from_slice(value.bytes()?),
            ))
        }
        TIER => {
            let tier = rest.try_into().map_err(|_| InvalidMetadata::Key)?;
            Ok(Row::Tier(
                u64::from_be_bytes(tier),
                TierOwner::decode(&mut value)?,
            ))
        }
        GROUP if is_new => GroupRecord::decode(&mut value).map(Row::Group),
        GROUP => GroupRecord::decode_new(&mut value).map(Row::Group),
        other => Err(InvalidMetadata::Kind(other)),
    }
}

pub(super) fn read_name<'a>(reader: &mut Reader<'a>) -> Result<&'a str, InvalidMetadata> {
    std::str::from_utf8(reader.bytes()?).map_err(|_| InvalidMetadata::Name)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_round_trip(
            id: u64,
            group: u32,
            created_ns: u64,
            account in "[a-zA-Z$_-]{1,20}",
            subjects in proptest::collection::vec("[a-z.*>]{1,20}", 0..4),
            moves: (u64, u64, Option<u32>),
        ) {
            let (begun, came_by, to) = moves;
            let subjects = subjects.into_iter().map(Box::from).collect();
            let config = StreamConfig { name: "S".into(), subjects, ..StreamConfig::default() };
            let placed = StreamRecord {
                id: StreamId(id),
                account: Arc::from(account),
                group,
                created_ns,
                config: Arc::new(config),
                moves: Moves { last_move_id: begun, target_group: to, arrival_move_id: came_by },
            };
            let key = stream_key(GroupId(0), placed.id);
            let owner = crate::meta::OperationId { node: 1, token: id };
            let staged = StagedStream { owner, keeps_id: true, record: Arc::new(placed.clone()) };
            let row = decode(&staged_key(GroupId(0), placed.id), &encode_staged(&staged)).unwrap();
            prop_assert_eq!(row, Row::Staged(staged));
            let last = last_restore_row(GroupId(0), id);
            prop_assert_eq!(decode(&last.0, &last.1).unwrap(), Row::LastRestore(id));
            prop_assert_eq!(decode(&key, &encode(&placed)).unwrap(), Row::Stream(placed));
            let next = decode(&next_id_key(GroupId(0)), &encode_next(id, group)).unwrap();
            prop_assert_eq!(next, Row::Next(id, group));
            for cluster_id in [None, NonZeroU64::new(id)] {
                let (key, value) = active_format_row(GroupId(0), 8, cluster_id);
                prop_assert_eq!(decode(&key, &value).unwrap(), Row::ActiveFormat { version: 8, cluster_id });
            }
        }

        #[test]
        fn directory_rows_round_trip(revision: u64, name: String, value: Vec<u8>) {
            let (key, row) = directory_revision_row(GroupId(0), revision);
            prop_assert_eq!(decode(&key, &row).unwrap(), Row::DirectoryRevision(revision));
            let row = decode(&directory_key(GroupId(0), &name), &encode_directory_value(&value)).unwrap();
            prop_assert_eq!(row, Row::Directory(name.into(), value.into()));
        }

        #[test]
        fn rows_of_the_first_version_are_read(id: u64, group: u32) {
            let node = NodeRecord { id, name: "n".into(), ..NodeRecord::default() };
            let mut old = vec![VERSION];
            let mut bytes = Vec::new();
            let start = StartId { number: id, nonce: 7 };
            node.encode(&mut old);
            let key = node_key(GroupId(0), id);
            prop_assert_eq!(decode(&key, &old).unwrap(), Row::Node(node.clone(), NodeState::Active, StartId::default()));
            bytes.extend(encode_node(&node, NodeState::Gone, start));
            prop_assert_eq!(decode(&key, &bytes).unwrap(), Row::Node(node, NodeState::Gone, start));
            let record = GroupRecord::new(group, mainstem_storage::Durability::Memory, [id, 7].into());
            old.truncate(1);
            record.encode_new(&mut old);
            let key = group_key(GroupId(0), group);
            prop_assert_eq!(decode(&key, &old).unwrap(), Row::Group(record.clone()));
            prop_assert_eq!(decode(&key, &encode_group(&record)).unwrap(), Row::Group(record));
            let mut old = vec![VERSION];
            old.put_varint(id);
            prop_assert_eq!(decode(&next_id_key(GroupId(0)), &old).unwrap(), Row::Next(id, FIRST_CLUSTER_GROUP));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(key: Vec<u8>, value: Vec<u8>) {
            let _ = decode(&key, &value);
        }
    }
}
