//! Restores in the metadata group (format 5). A *staged* stream has an ID and a group, but cannot be looked up by name. One
//! command then publishes all streams of a restore.

use std::sync::Arc;

use mainstem_record::{Reader, Writer};
use mainstem_rpc::directory::Row;

use super::{MetaMachine, State};
use crate::command::StreamId;
use crate::error::Error;
use crate::meta::members::FIRST_CLUSTER_GROUP;
use crate::meta::{InvalidMetadata, MetaChange, MetaOutcome, StreamRecord, rows};

/// Identifies a backup or restore by the node that runs it and a random number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId {
    pub node: u64,
    pub token: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct StagedStream {
    pub owner: OperationId,
    /// Part of a cluster restore, which keeps stream IDs because rows of other streams refer to them.
    pub keeps_id: bool,
    pub record: Arc<StreamRecord>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum RestoreCommand {
    /// Starts a cluster restore and cancels all others. Its streams arrive with `move_id`, which fences earlier attempts.
    Begin {
        move_id: u64,
        next_id: u64,
    },
    Stage(StagedStream),
    /// Makes all streams staged under `token` visible by name. Refused unless there are exactly `count`. A negative
    /// `max_streams` is no limit.
    Publish {
        token: u64,
        count: u64,
        max_streams: i64,
    },
    Discard {
        token: u64,
    },
}

const BEGIN: u8 = 1;
const STAGE: u8 = 2;
const PUBLISH: u8 = 3;
const DISCARD: u8 = 4;

impl StagedStream {
    pub(in crate::meta) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.owner.node);
        out.put_u64(self.owner.token);
        out.put_u8(self.keeps_id.into());
        out.put_varint(self.record.id.0);
        out.extend_from_slice(&rows::encode(&self.record));
    }

    pub(in crate::meta) fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        Ok(Self {
            owner: OperationId {
                node: bytes.u64()?,
                token: bytes.u64()?,
            },
            keeps_id: bytes.u8()? != 0,
            record: Arc::new(rows::decode_stream(StreamId(bytes.varint()?), bytes)?),
        })
    }
}

impl RestoreCommand {
    pub(in crate::meta) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin { move_id, next_id } => {
                out.put_u8(BEGIN);
                out.put_varint(*move_id);
                out.put_varint(*next_id);
            }
            Self::Stage(staged) => {
                out.put_u8(STAGE);
                staged.encode(out);
            }
            Self::Publish {
                token,
                count,
                max_streams,
            } => {
                out.put_u8(PUBLISH);
                out.put_u64(*token);
                out.put_varint(*count);
                out.put_signed(*max_streams);
            }
            Self::Discard { token } => {
                out.put_u8(DISCARD);
                out.put_u64(*token);
            }
        }
    }

    pub(in crate::meta) fn decode(bytes: &mut Reader<'_>) -> Result<Self, InvalidMetadata> {
        Ok(match bytes.u8()? {
            BEGIN => Self::Begin {
                move_id: bytes.varint()?,
                next_id: bytes.varint()?,
            },
            STAGE => Self::Stage(StagedStream::decode(bytes)?),
            PUBLISH => Self::Publish {
                token: bytes.u64()?,
                count: bytes.varint()?,
                max_streams: bytes.signed()?,
            },
            DISCARD => Self::Discard { token: bytes.u64()? },
            other => return Err(InvalidMetadata::Kind(other)),
        })
    }
}

fn cancelled_error() -> Error {
    Error::InvalidStream("the restore was cancelled by another restore, or its node was unreachable".into())
}

impl MetaMachine {
    /// Returns all streams, and the directory's rows if `with_rows` is set, as they are at one instant.
    pub fn backup_contents(&self, with_rows: bool) -> (Vec<Arc<StreamRecord>>, Vec<Row>) {
        let state = self.lock();
        let rows = with_rows.then(|| state.directory.all().collect());
        (state.catalog.all().cloned().collect(), rows.unwrap_or_default())
    }
}

impl State {
    pub(super) fn restore(&mut self, command: RestoreCommand) -> MetaOutcome {
        match command {
            RestoreCommand::Begin { move_id, next_id } => {
                self.check_empty()?;
                if move_id <= self.catalog.last_restore_move_id {
                    return Err(Error::NotAvailable);
                }
                (self.catalog.last_restore_move_id, self.next_id) = (move_id, self.next_id.max(next_id));
                self.unstage(|_| true);
            }
            RestoreCommand::Stage(staged) => return self.stage(staged).map(MetaChange::Stream),
            RestoreCommand::Publish {
                token,
                count,
                max_streams,
            } => {
                let is_own = |staged: &StagedStream| staged.owner.token == token;
                let own: Vec<_> = self.catalog.staged().filter(|staged| is_own(staged)).collect();
                if own.len() as u64 != count {
                    return Err(cancelled_error());
                }
                for staged in own.iter().filter(|staged| !staged.keeps_id) {
                    self.catalog
                        .check_new(&staged.record.account, &staged.record.config, max_streams)?;
                }
                for record in self.unstage(is_own) {
                    self.put(&record);
                }
            }
            RestoreCommand::Discard { token } => drop(self.unstage(|staged| staged.owner.token == token)),
        }
        Ok(MetaChange::Members)
    }

    fn check_empty(&self) -> Result<(), Error> {
        match self.catalog.all().next() {
            Some(record) => Err(Error::InvalidStream(
                format!(
                    "the cluster is not empty: account {:?} has stream {:?}",
                    record.account, record.config.name
                )
                .into(),
            )),
            None => Ok(()),
        }
    }

    fn stage(&mut self, mut staged: StagedStream) -> Result<Arc<StreamRecord>, Error> {
        if staged.record.group >= FIRST_CLUSTER_GROUP && self.members.group(staged.record.group).is_none() {
            return Err(Error::NotAvailable);
        }
        let repeated = if !staged.keeps_id {
            self.catalog.staged().find(|other| other.owner == staged.owner)
        } else if staged.record.moves.arrival_move_id != self.catalog.last_restore_move_id {
            return Err(cancelled_error());
        } else {
            self.catalog.get_staged(staged.record.id)
        };
        if let Some(repeated) = repeated {
            return Ok(Arc::clone(&repeated.record));
        }
        if staged.keeps_id {
            self.check_empty()?;
        } else {
            Arc::make_mut(&mut staged.record).id = StreamId(self.next_id);
            self.next_id += 1;
        }
        let record = Arc::clone(&staged.record);
        self.dirty.staged.insert(record.id);
        self.dirty.bytes += 512;
        self.catalog.stage(staged);
        Ok(record)
    }

    fn unstage(&mut self, is_selected: impl Fn(&StagedStream) -> bool) -> Vec<Arc<StreamRecord>> {
        let selected = self.catalog.staged().filter(|staged| is_selected(staged));
        let selected: Vec<_> = selected.map(|staged| Arc::clone(&staged.record)).collect();
        for record in &selected {
            self.catalog.unstage(record.id);
            self.dirty.staged.insert(record.id);
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::StreamConfig;
    use crate::meta::Moves;

    fn apply(state: &mut State, command: RestoreCommand) -> MetaOutcome {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        assert_eq!(RestoreCommand::decode(&mut Reader::new(&bytes)).unwrap(), command);
        state.restore(command)
    }

    fn stage(move_id: u64, keeps_id: bool) -> RestoreCommand {
        let config = Arc::new(StreamConfig {
            name: "S".into(),
            ..StreamConfig::default()
        });
        let moves = Moves {
            last_move_id: move_id,
            arrival_move_id: move_id,
            target_group: None,
        };
        let record = Arc::new(StreamRecord {
            id: StreamId(5),
            account: "A".into(),
            group: 1,
            created_ns: 1,
            config,
            moves,
        });
        RestoreCommand::Stage(StagedStream {
            owner: OperationId {
                node: 1,
                token: move_id,
            },
            keeps_id,
            record,
        })
    }

    fn publish(token: u64) -> RestoreCommand {
        RestoreCommand::Publish {
            token,
            count: 1,
            max_streams: -1,
        }
    }

    #[test]
    fn a_new_attempt_fences_the_previous_one() {
        let state = &mut State::default();
        for move_id in [1, 2] {
            apply(state, RestoreCommand::Begin { move_id, next_id: 9 }).unwrap();
            apply(state, stage(move_id, true)).unwrap();
        }
        assert!(state.catalog.find("A", "S").is_none());
        assert_eq!(
            state.catalog.check_new("B", &StreamConfig::default(), -1),
            Err(Error::NotAvailable)
        );
        assert_eq!(apply(state, stage(1, true)), Err(cancelled_error()));
        assert_eq!(apply(state, publish(1)), Err(cancelled_error()));
        apply(state, publish(2)).unwrap();
        assert_eq!(
            (state.catalog.find("A", "S").unwrap().id, state.next_id),
            (StreamId(5), 9)
        );
        assert!(
            apply(
                state,
                RestoreCommand::Begin {
                    move_id: 3,
                    next_id: 9
                }
            )
            .is_err()
        );
    }

    #[test]
    fn the_first_of_two_restores_of_a_name_wins() {
        let state = &mut State::default();
        for token in [1, 1, 2] {
            apply(state, stage(token, false)).unwrap();
        }
        apply(state, publish(2)).unwrap();
        assert_eq!(apply(state, publish(1)), Err(Error::StreamNameInUse));
        apply(state, RestoreCommand::Discard { token: 1 }).unwrap();
        assert_eq!(state.catalog.group_totals(1).streams, 1);
    }
}
