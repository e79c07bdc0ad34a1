//! Restores in the metadata group (format 5). A *staged* stream has an ID and a group, but cannot be looked up by name. One
//! command then publishes all streams of a restore.

use std::sync::Arc;

use mainstem_record::{Reader, Writer};

use super::State;
use crate::command::StreamId;
use crate::error::Error;
use crate::meta::members::FIRST_GROUP;
use crate::meta::{Changed, Invalid, MetaOutcome, Placed, rows};

/// Identifies a backup or restore by the node that runs it and a random number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId {
    pub node: u64,
    pub token: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Staged {
    pub owner: OperationId,
    /// Part of a cluster restore, which keeps stream IDs because rows of other streams refer to them.
    pub keeps_id: bool,
    pub placed: Arc<Placed>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum RestoreCommand {
    /// Starts a cluster restore and cancels all others. Its streams arrive with `move_id`, which fences earlier attempts.
    Begin {
        number: u64,
        next_id: u64,
    },
    Stage(Staged),
    /// Refused unless `count` streams are staged. A negative `max_streams` is no limit.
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

impl Staged {
    pub(in crate::meta) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64(self.owner.node);
        out.put_u64(self.owner.token);
        out.put_u8(self.keeps_id.into());
        out.put_varint(self.placed.id.0);
        out.extend_from_slice(&rows::encode(&self.placed));
    }

    pub(in crate::meta) fn decode(bytes: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(Self {
            owner: OperationId {
                node: bytes.u64()?,
                token: bytes.u64()?,
            },
            keeps_id: bytes.u8()? != 0,
            placed: Arc::new(rows::decode_placed(StreamId(bytes.varint()?), bytes)?),
        })
    }
}

impl RestoreCommand {
    pub(in crate::meta) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin { number, next_id } => {
                out.put_u8(BEGIN);
                out.put_varint(*number);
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

    pub(in crate::meta) fn decode(bytes: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(match bytes.u8()? {
            BEGIN => Self::Begin {
                number: bytes.varint()?,
                next_id: bytes.varint()?,
            },
            STAGE => Self::Stage(Staged::decode(bytes)?),
            PUBLISH => Self::Publish {
                token: bytes.u64()?,
                count: bytes.varint()?,
                max_streams: bytes.signed()?,
            },
            DISCARD => Self::Discard { token: bytes.u64()? },
            other => return Err(Invalid::Kind(other)),
        })
    }
}

fn cancelled() -> Error {
    Error::InvalidStream("the restore was cancelled by another restore, or its node was unreachable".into())
}

impl State {
    pub(super) fn restore(&mut self, command: RestoreCommand) -> MetaOutcome {
        match command {
            RestoreCommand::Begin { number, next_id } => {
                self.check_empty()?;
                if number <= self.names.last_restore {
                    return Err(Error::NotAvailable);
                }
                (self.names.last_restore, self.next_id) = (number, self.next_id.max(next_id));
                self.unstage(|_| true);
            }
            RestoreCommand::Stage(staged) => return self.stage(staged).map(Changed::Stream),
            RestoreCommand::Publish {
                token,
                count,
                max_streams,
            } => {
                let is_own = |staged: &Staged| staged.owner.token == token;
                let own: Vec<_> = self.names.staged().filter(|staged| is_own(staged)).collect();
                if own.len() as u64 != count {
                    return Err(cancelled());
                }
                for staged in own.iter().filter(|staged| !staged.keeps_id) {
                    self.names
                        .check_new(&staged.placed.account, &staged.placed.config, max_streams)?;
                }
                for placed in self.unstage(is_own) {
                    self.put(&placed);
                }
            }
            RestoreCommand::Discard { token } => drop(self.unstage(|staged| staged.owner.token == token)),
        }
        Ok(Changed::Members)
    }

    fn check_empty(&self) -> Result<(), Error> {
        match self.names.all().next() {
            Some(placed) => Err(Error::InvalidStream(
                format!(
                    "the cluster is not empty: account {:?} has stream {:?}",
                    placed.account, placed.config.name
                )
                .into(),
            )),
            None => Ok(()),
        }
    }

    fn stage(&mut self, mut staged: Staged) -> Result<Arc<Placed>, Error> {
        if staged.placed.group >= FIRST_GROUP && self.members.group(staged.placed.group).is_none() {
            return Err(Error::NotAvailable);
        }
        let repeated = match staged.keeps_id {
            true if staged.placed.moves.came_by != self.names.last_restore => return Err(cancelled()),
            true => self.names.get_staged(staged.placed.id),
            false => self.names.staged().find(|other| other.owner == staged.owner),
        };
        if let Some(repeated) = repeated {
            return Ok(Arc::clone(&repeated.placed));
        }
        if staged.keeps_id {
            self.check_empty()?;
        } else {
            Arc::make_mut(&mut staged.placed).id = StreamId(self.next_id);
            self.next_id += 1;
        }
        let placed = Arc::clone(&staged.placed);
        self.dirty.staged.insert(placed.id);
        self.dirty.bytes += 512;
        self.names.stage(staged);
        Ok(placed)
    }

    fn unstage(&mut self, is_selected: impl Fn(&Staged) -> bool) -> Vec<Arc<Placed>> {
        let selected = self.names.staged().filter(|staged| is_selected(staged));
        let selected: Vec<_> = selected.map(|staged| Arc::clone(&staged.placed)).collect();
        for placed in &selected {
            self.names.unstage(placed.id);
            self.dirty.staged.insert(placed.id);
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

    fn stage(number: u64, keeps_id: bool) -> RestoreCommand {
        let config = Arc::new(StreamConfig {
            name: "S".into(),
            ..StreamConfig::default()
        });
        let moves = Moves {
            begun: number,
            came_by: number,
            to: None,
        };
        let placed = Arc::new(Placed {
            id: StreamId(5),
            account: "A".into(),
            group: 1,
            created_ns: 1,
            config,
            moves,
        });
        RestoreCommand::Stage(Staged {
            owner: OperationId {
                node: 1,
                token: number,
            },
            keeps_id,
            placed,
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
        for number in [1, 2] {
            apply(state, RestoreCommand::Begin { number, next_id: 9 }).unwrap();
            apply(state, stage(number, true)).unwrap();
        }
        assert!(state.names.find("A", "S").is_none());
        assert_eq!(
            state.names.check_new("B", &StreamConfig::default(), -1),
            Err(Error::NotAvailable)
        );
        assert_eq!(apply(state, stage(1, true)), Err(cancelled()));
        assert_eq!(apply(state, publish(1)), Err(cancelled()));
        apply(state, publish(2)).unwrap();
        assert_eq!(
            (state.names.find("A", "S").unwrap().id, state.next_id),
            (StreamId(5), 9)
        );
        assert!(
            apply(
                state,
                RestoreCommand::Begin {
                    number: 3,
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
        assert_eq!(state.names.load(1).streams, 1);
    }
}
