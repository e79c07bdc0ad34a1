//! Log entries of the metadata group. Each is one command: `[version u8][kind u8]` and a body.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{Reader, Writer};
use mainstem_rpc::directory::Row;

use super::RestoreCommand;
use super::catalog::StreamRecord;
use super::members::{GroupRecord, NodeRecord, NodeState, StartId};
use super::rows::{self, InvalidMetadata, read_name};
use super::tiers::TierChange;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::error::Error;

const VERSION: u8 = 1;
const CREATE: u8 = 1;
const UPDATE: u8 = 2;
const DELETE: u8 = 3;
const PUT_NODE: u8 = 4;
const ADD_GROUP: u8 = 5;
const BEGIN_MOVE: u8 = 6;
const END_MOVE: u8 = 7;
const SET_STATE: u8 = 32;
const CHANGE_GROUP: u8 = 33;
const REMOVE_GROUP: u8 = 34;
const STARTED: u8 = 35;
const ACTIVATE_FORMAT: u8 = 36;
const UPDATE_IF: u8 = 37;
const DELETE_IF: u8 = 38;
const RESTORE: u8 = 40;
const CHANGE_DIRECTORY: u8 = 41;
const CHANGE_TIERS: u8 = 42;

/// A change to the metadata. The leader puts timestamps and limits into the command, so that applying it is deterministic.
#[derive(Clone, Debug, PartialEq)]
pub enum MetaCommand {
    Create {
        account: Box<str>,
        group: u32,
        created_ns: u64,
        /// The account's stream limit; -1: no limit.
        max_streams: i64,
        config: StreamConfig,
    },
    Update {
        id: StreamId,
        config: StreamConfig,
    },
    /// An update that is refused unless the configuration is still `expected`.
    UpdateIf {
        id: StreamId,
        expected: Box<StreamConfig>,
        config: StreamConfig,
    },
    Delete {
        id: StreamId,
    },
    /// A deletion that is refused unless the configuration is still `expected`.
    DeleteIf {
        id: StreamId,
        expected: StreamConfig,
    },
    /// Adds a node, or updates its name, address or tags.
    PutNode(NodeRecord),
    /// Adds a data group, which its members then bootstrap. Refused unless its ID is the next one, or that of a standalone
    /// node's group.
    AddGroup(GroupRecord),
    /// Starts moving a stream to another group. Refused while it is already moving.
    BeginMove {
        id: StreamId,
        to: u32,
    },
    /// Ends a move: commits it if `moved`, and otherwise aborts it. The first outcome recorded wins.
    EndMove {
        id: StreamId,
        move_id: u64,
        moved: bool,
    },
    /// Sets a node's lifecycle state. `Gone` is final.
    SetState {
        node: u64,
        state: NodeState,
    },
    /// Compare-and-set of a group's record, so that two controllers never undo each other's work.
    ChangeGroup {
        from: GroupRecord,
        to: GroupRecord,
    },
    /// Removes a group. Refused while it holds a stream.
    RemoveGroup {
        group: u32,
    },
    /// Records a node's start. Refused if a later start is recorded, which means that its data directory was rolled back.
    Started {
        node: u64,
        start: StartId,
    },
    /// Activates a format version. Has no effect if a later one is active.
    ActivateFormat(u32),
    Restore(RestoreCommand),
    /// Writes and removes rows of the directory, unless its revision has changed.
    ChangeDirectory {
        revision: u64,
        rows: Vec<Row>,
    },
    /// Requires format version 7.
    ChangeTiers(TierChange),
    /// Sets the cluster ID. Has no effect unless the current one is `expected`. Requires format version 8.
    ///
    /// It is encoded as an activation of that version, followed by the IDs. A downgraded node then reports the newer format,
    /// where it would take an unknown command for damage.
    SetClusterId {
        expected: Option<NonZeroU64>,
        id: NonZeroU64,
    },
}

/// The result of applying a metadata command.
pub type MetaOutcome = Result<MetaChange, Error>;

/// The metadata that a command changed.
#[derive(Clone, Debug, PartialEq)]
pub enum MetaChange {
    /// The stream's new record; for a deletion, its last one.
    Stream(Arc<StreamRecord>),
    Members,
}

impl MetaChange {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Members => out.put_u8(0),
            Self::Stream(record) => {
                out.put_u8(1);
                out.put_varint(record.id.0);
                out.extend_from_slice(&rows::encode(record));
            }
        }
    }

    pub fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        match bytes.u8()? {
            0 => Ok(Self::Members),
            1 => {
                let id = StreamId(bytes.varint()?);
                Ok(Self::Stream(Arc::new(rows::decode_stream(id, bytes)?)))
            }
            other => Err(InvalidMetadata::Kind(other)),
        }
    }
}

impl MetaCommand {
    pub fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        match self {
            Self::Create {
                account,
                group,
                created_ns,
                max_streams,
                config,
            } => {
                out.put_u8(CREATE);
                out.put_bytes(account.as_bytes());
                out.put_varint(u64::from(*group));
                out.put_varint(*created_ns);
                out.put_signed(*max_streams);
                config.encode(&mut out);
            }
            Self::Update { id, config } => {
                out.put_u8(UPDATE);
                out.put_varint(id.0);
                config.encode(&mut out);
            }
            Self::UpdateIf { id, expected, config } => {
                out.put_u8(UPDATE_IF);
                out.put_varint(id.0);
                let mut encoded = Vec::new();
                expected.encode(&mut encoded);
                out.put_bytes(&encoded);
                config.encode(&mut out);
            }
            Self::Delete { id } => {
                out.put_u8(DELETE);
                out.put_varint(id.0);
            }
            Self::DeleteIf { id, expected } => {
                out.put_u8(DELETE_IF);
                out.put_varint(id.0);
                expected.encode(&mut out);
            }
            Self::PutNode(node) => {
                out.put_u8(PUT_NODE);
                node.encode(&mut out);
            }
            Self::AddGroup(group) => {
                out.put_u8(ADD_GROUP);
                group.encode_new(&mut out);
            }
            Self::SetState { node, state } => {
                out.put_u8(SET_STATE);
                out.put_varint(*node);
                state.encode(&mut out);
            }
            Self::ChangeGroup { from, to } => {
                out.put_u8(CHANGE_GROUP);
                from.encode(&mut out);
                to.encode(&mut out);
            }
            Self::Started { node, start } => {
                out.put_u8(STARTED);
                out.put_varint(*node);
                start.encode(&mut out);
            }
            Self::Restore(command) => {
                out.put_u8(RESTORE);
                command.encode(&mut out);
            }
            Self::ChangeDirectory { revision, rows } => {
                out.put_u8(CHANGE_DIRECTORY);
                out.put_varint(*revision);
                out.put_varint(rows.len() as u64);
                for row in rows {
                    out.put_bytes(row.key.as_bytes());
                    out.put_u8(row.value.is_some().into());
                    out.put_bytes(row.value.as_deref().unwrap_or_default());
                }
            }
            Self::ChangeTiers(change) => {
                out.put_u8(CHANGE_TIERS);
                change.encode(&mut out);
            }
            Self::SetClusterId { expected, id } => {
                out.put_u8(ACTIVATE_FORMAT);
                out.put_u32(8);
                out.put_u64(expected.map_or(0, NonZeroU64::get));
                out.put_u64(id.get());
            }
            Self::ActivateFormat(version) => {
                out.put_u8(ACTIVATE_FORMAT);
                out.put_u32(*version);
            }
            Self::RemoveGroup { group } => {
                out.put_u8(REMOVE_GROUP);
                out.put_varint(u64::from(*group));
            }
            Self::BeginMove { id, to } => {
                out.put_u8(BEGIN_MOVE);
                out.put_varint(id.0);
                out.put_varint(u64::from(*to));
            }
            Self::EndMove { id, move_id, moved } => {
                out.put_u8(END_MOVE);
                out.put_varint(id.0);
                out.put_varint(*move_id);
                out.put_u8(u8::from(*moved));
            }
        }
        out.into()
    }

    /// Whether the bytes are an [`ActivateFormat`](Self::ActivateFormat) command.
    pub fn is_format_activation(bytes: &[u8]) -> bool {
        bytes.starts_with(&[VERSION, ACTIVATE_FORMAT])
    }

    /// Whether the bytes decode as a command.
    pub fn is_valid(bytes: &[u8]) -> bool {
        Self::decode(bytes).is_ok()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, InvalidMetadata> {
        let mut bytes = Reader::new(bytes);
        match bytes.u8()? {
            VERSION => {}
            other => return Err(InvalidMetadata::Version(other)),
        }
        match bytes.u8()? {
            CREATE => Ok(Self::Create {
                account: Box::from(read_name(&mut bytes)?),
                group: bytes.varint()? as u32,
                created_ns: bytes.varint()?,
                max_streams: bytes.signed()?,
                config: StreamConfig::decode(&mut bytes)?,
            }),
            UPDATE => Ok(Self::Update {
                id: StreamId(bytes.varint()?),
                config: StreamConfig::decode(&mut bytes)?,
            }),
            UPDATE_IF => Ok(Self::UpdateIf {
                id: StreamId(bytes.varint()?),
                expected: Box::new(StreamConfig::decode(&mut Reader::new(bytes.bytes()?))?),
                config: StreamConfig::decode(&mut bytes)?,
            }),
            DELETE => Ok(Self::Delete {
                id: StreamId(bytes.varint()?),
            }),
            DELETE_IF => Ok(Self::DeleteIf {
                id: StreamId(bytes.varint()?),
                expected: StreamConfig::decode(&mut bytes)?,
            }),
            PUT_NODE => Ok(Self::PutNode(NodeRecord::decode(&mut bytes)?)),
            ADD_GROUP => Ok(Self::AddGroup(GroupRecord::decode_new(&mut bytes)?)),
            SET_STATE => Ok(Self::SetState {
                node: bytes.varint()?,
                state: NodeState::decode(&mut bytes)?,
            }),
            CHANGE_GROUP => Ok(Self::ChangeGroup {
                from: GroupRecord::decode(&mut bytes)?,
                to: GroupRecord::decode(&mut bytes)?,
            }),
            STARTED => Ok(Self::Started {
                node: bytes.varint()?,
                start: StartId::decode(&mut bytes)?,
            }),
            RESTORE => RestoreCommand::decode(&mut bytes).map(Self::Restore),
            CHANGE_DIRECTORY => {
                let revision = bytes.varint()?;
                let mut rows = Vec::new();
                for _ in 0..bytes.varint()? {
                    let key = read_name(&mut bytes)?.to_owned();
                    let exists = bytes.u8()? != 0;
                    let value = Bytes::copy_from_slice(bytes.bytes()?);
                    rows.push(Row {
                        key,
                        value: exists.then_some(value),
                    });
                }
                Ok(Self::ChangeDirectory { revision, rows })
            }
            CHANGE_TIERS => TierChange::decode(&mut bytes).map(Self::ChangeTiers),
            ACTIVATE_FORMAT => {
                let version = bytes.u32()?;
                if bytes.is_empty() {
                    return Ok(Self::ActivateFormat(version));
                }
                Ok(Self::SetClusterId {
                    expected: NonZeroU64::new(bytes.u64()?),
                    id: rows::read_cluster_id(&mut bytes)?,
                })
            }
            REMOVE_GROUP => Ok(Self::RemoveGroup {
                group: u32::try_from(bytes.varint()?).map_err(|_| InvalidMetadata::Key)?,
            }),
            BEGIN_MOVE => Ok(Self::BeginMove {
                id: StreamId(bytes.varint()?),
                to: u32::try_from(bytes.varint()?).map_err(|_| InvalidMetadata::Key)?,
            }),
            END_MOVE => Ok(Self::EndMove {
                id: StreamId(bytes.varint()?),
                move_id: bytes.varint()?,
                moved: bytes.u8()? != 0,
            }),
            other => Err(InvalidMetadata::Kind(other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip() {
        let config = StreamConfig {
            name: "S".into(),
            ..StreamConfig::default()
        };
        let group = GroupRecord::new(16, mainstem_storage::Durability::Synced, [1, 2, 3].into());
        for command in [
            MetaCommand::Create {
                account: "A".into(),
                group: 3,
                created_ns: 1 << 60,
                max_streams: -1,
                config: config.clone(),
            },
            MetaCommand::DeleteIf {
                id: StreamId(8),
                expected: config.clone(),
            },
            MetaCommand::Update {
                id: StreamId(300),
                config,
            },
            MetaCommand::Delete { id: StreamId(7) },
            MetaCommand::PutNode(NodeRecord {
                id: 1 << 63,
                name: "n1".into(),
                ..NodeRecord::default()
            }),
            MetaCommand::AddGroup(group.clone()),
            MetaCommand::SetState {
                node: 1 << 63,
                state: NodeState::Leaving,
            },
            MetaCommand::ChangeGroup {
                from: group.clone(),
                to: GroupRecord {
                    members: [1, 2, 4].into(),
                    ..group
                },
            },
            MetaCommand::RemoveGroup { group: 300 },
            MetaCommand::ActivateFormat(2),
            MetaCommand::SetClusterId {
                expected: None,
                id: NonZeroU64::MAX,
            },
            MetaCommand::ChangeDirectory {
                revision: 300,
                rows: [None, Some(Bytes::new()), Some(Bytes::from("{}"))]
                    .map(|value| Row {
                        key: "k".into(),
                        value,
                    })
                    .into(),
            },
            MetaCommand::Started {
                node: 7,
                start: StartId {
                    number: 3,
                    nonce: u64::MAX,
                },
            },
            MetaCommand::BeginMove {
                id: StreamId(9),
                to: 300,
            },
            MetaCommand::EndMove {
                id: StreamId(9),
                move_id: 1 << 40,
                moved: true,
            },
        ] {
            assert_eq!(MetaCommand::decode(&command.encode()).unwrap(), command);
        }
    }
}
