//! Wire encoding of Raft requests and responses. Each message starts with its version. Integers are little-endian.
//!
//! Entry data is sent as stored in the log, so replicating it to several peers needs no copy or re-encoding.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mainstem_storage::GroupId;
use openraft::LogIdOptionExt;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};

use crate::codec::{
    CUT, Malformed, get_bool, get_count, get_entry_head, get_optional, get_u64, get_version, get_vote,
    make_entry, put_count, put_entry_head, put_optional, put_vote, versioned, whole,
};
use crate::recall::{Known, Memory};
use crate::types::{LogId, Types, Vote};

/// Maximum entries or heartbeats per message.
const MAX_ELEMENTS: usize = 65_536;

pub type Append = AppendEntriesRequest<Types>;
/// A follower's response to an append or a heartbeat.
pub type Appended = AppendEntriesResponse<Types>;

/// The reason that a peer did not process a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[repr(u8)]
pub enum Refusal {
    #[error("group not found on the peer")]
    NoGroup = 1,
    #[error("group has stopped on the peer")]
    Stopped = 2,
    #[error("peer is not the leader of the group")]
    NotLeader = 3,
    #[error("request to the group timed out")]
    Late = 4,
    #[error("peer cannot decode the message")]
    Malformed = 5,
}

/// A leader's heartbeat for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beat {
    pub group: GroupId,
    pub vote: Vote,
    pub prev: Option<LogId>,
    pub commit: Option<LogId>,
    /// The leader's retention floor: the first index retained for lagging replicas.
    pub floor: u64,
}

/// A request sent on the heartbeat stream, so that it does not queue behind appends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Heartbeats of the groups that the sender leads and the receiver follows.
    Beats(Vec<Beat>),
    Vote {
        group: GroupId,
        request: VoteRequest<Types>,
        is_pre: bool,
    },
    Transfer {
        group: GroupId,
        request: TransferLeaderRequest<Types>,
    },
    /// Requests the index that a linearizable read must wait for.
    ReadIndex(GroupId),
    /// Requests a replica's vote and last log ID, for a peer that has lost its state.
    Known(GroupId),
    /// Requests the groups that the receiver leads, and the sender's acknowledged position in each.
    Led,
    /// Asks the followers to quiesce if their state matches the leader's.
    Rest(Vec<Beat>),
}

const BEATS: u8 = 1;
const VOTE: u8 = 2;
const PRE_VOTE: u8 = 3;
const TRANSFER: u8 = 4;
const READ_INDEX: u8 = 5;
const KNOWN: u8 = 6;
const LED: u8 = 7;
const REST: u8 = 8;

/// Encodes an append as a header followed by each entry's data.
pub fn encode_append(group: GroupId, append: &Append) -> Vec<Bytes> {
    let mut head = versioned(128 + append.entries.len() * 24);
    head.put_u32_le(group.0);
    put_vote(&mut head, &append.vote);
    put_optional(&mut head, append.prev_log_id.as_ref());
    put_optional(&mut head, append.leader_commit.as_ref());
    put_count(&mut head, append.entries.len());
    let mut pieces = vec![Bytes::new()];
    for entry in &append.entries {
        pieces.push(put_entry_head(&mut head, entry));
    }
    pieces[0] = head.freeze();
    pieces
}

/// Decodes an append without copying the entries' data.
pub fn decode_append(message: &Bytes) -> Result<(GroupId, Append), Malformed> {
    let from = &mut &message[..];
    get_version(from)?;
    let group = get_group(from)?;
    let vote = get_vote(from)?;
    let prev_log_id = get_optional(from)?;
    let leader_commit = get_optional(from)?;
    let heads = (0..get_count(from, MAX_ELEMENTS)?)
        .map(|_| get_entry_head(from))
        .collect::<Result<Vec<_>, _>>()?;
    let mut at = message.len() - from.len();
    let mut entries = Vec::with_capacity(heads.len());
    for (index, (length, trailer)) in (prev_log_id.next_index()..).zip(heads) {
        let end = at.checked_add(length).filter(|end| *end <= message.len());
        let end = end.ok_or(CUT)?;
        entries.push(make_entry(index, message.slice(at..end), &trailer)?);
        at = end;
    }
    let append = Append {
        vote,
        prev_log_id,
        entries,
        leader_commit,
    };
    whole((group, append), &message[at..])
}

pub fn encode_ask(ask: &Ask) -> Bytes {
    let mut buffer = versioned(64);
    match ask {
        Ask::Beats(beats) => put_beats(&mut buffer, BEATS, beats),
        Ask::Rest(beats) => put_beats(&mut buffer, REST, beats),
        Ask::Vote {
            group,
            request,
            is_pre,
        } => {
            buffer.put_u8(if *is_pre { PRE_VOTE } else { VOTE });
            buffer.put_u32_le(group.0);
            put_vote(&mut buffer, &request.vote);
            put_optional(&mut buffer, request.last_log_id.as_ref());
            buffer.put_u8(u8::from(request.leadership_transfer));
        }
        Ask::Transfer { group, request } => {
            buffer.put_u8(TRANSFER);
            buffer.put_u32_le(group.0);
            put_vote(&mut buffer, request.from_leader());
            buffer.put_u64_le(*request.to_node_id());
            put_optional(&mut buffer, request.last_log_id());
        }
        Ask::ReadIndex(group) => {
            buffer.put_u8(READ_INDEX);
            buffer.put_u32_le(group.0);
        }
        Ask::Known(group) => {
            buffer.put_u8(KNOWN);
            buffer.put_u32_le(group.0);
        }
        Ask::Led => buffer.put_u8(LED),
    }
    buffer.freeze()
}

pub fn decode_ask(mut message: &[u8]) -> Result<Ask, Malformed> {
    let from = &mut message;
    get_version(from)?;
    let ask = match get_u8(from)? {
        BEATS => Ask::Beats(get_beats(from)?),
        REST => Ask::Rest(get_beats(from)?),
        kind @ (VOTE | PRE_VOTE) => Ask::Vote {
            group: get_group(from)?,
            request: VoteRequest {
                vote: get_vote(from)?,
                last_log_id: get_optional(from)?,
                leadership_transfer: get_bool(from)?,
            },
            is_pre: kind == PRE_VOTE,
        },
        TRANSFER => Ask::Transfer {
            group: get_group(from)?,
            request: TransferLeaderRequest::new(get_vote(from)?, get_u64(from)?, get_optional(from)?),
        },
        READ_INDEX => Ask::ReadIndex(get_group(from)?),
        KNOWN => Ask::Known(get_group(from)?),
        LED => Ask::Led,
        _ => return Err(Malformed("unknown request type")),
    };
    whole(ask, from)
}

fn put_beats(buffer: &mut BytesMut, kind: u8, beats: &[Beat]) {
    buffer.put_u8(kind);
    put_count(buffer, beats.len());
    beats.iter().for_each(|beat| put_beat(buffer, beat));
}

fn get_beats(from: &mut &[u8]) -> Result<Vec<Beat>, Malformed> {
    (0..get_count(from, MAX_ELEMENTS)?)
        .map(|_| get_beat(from))
        .collect()
}

fn put_beat(buffer: &mut BytesMut, beat: &Beat) {
    buffer.put_u32_le(beat.group.0);
    put_vote(buffer, &beat.vote);
    put_optional(buffer, beat.prev.as_ref());
    put_optional(buffer, beat.commit.as_ref());
    buffer.put_u64_le(beat.floor);
}

fn get_beat(from: &mut &[u8]) -> Result<Beat, Malformed> {
    Ok(Beat {
        group: get_group(from)?,
        vote: get_vote(from)?,
        prev: get_optional(from)?,
        commit: get_optional(from)?,
        floor: get_u64(from)?,
    })
}

fn get_u8(from: &mut &[u8]) -> Result<u8, Malformed> {
    from.try_get_u8().map_err(|_| CUT)
}

fn get_group(from: &mut &[u8]) -> Result<GroupId, Malformed> {
    from.try_get_u32_le().map(GroupId).map_err(|_| CUT)
}

/// A peer's response, or its reason for refusing the request.
pub type Answered<T> = Result<T, Refusal>;

/// A value that can be encoded in a response.
pub trait Part: Sized {
    fn put(&self, buffer: &mut BytesMut);
    fn get(from: &mut &[u8]) -> Result<Self, Malformed>;
}

pub fn encode_answer<T: Part>(answer: &Answered<T>) -> Bytes {
    let mut buffer = versioned(64);
    answer.put(&mut buffer);
    buffer.freeze()
}

pub fn decode_answer<T: Part>(mut message: &[u8]) -> Result<Answered<T>, Malformed> {
    let from = &mut message;
    get_version(from)?;
    let answer = Answered::get(from)?;
    whole(answer, from)
}

impl<T: Part> Part for Answered<T> {
    fn put(&self, buffer: &mut BytesMut) {
        match self {
            Ok(answer) => {
                buffer.put_u8(0);
                answer.put(buffer);
            }
            Err(refusal) => buffer.put_u8(*refusal as u8),
        }
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match get_u8(from)? {
            0 => Ok(T::get(from)?),
            1 => Err(Refusal::NoGroup),
            2 => Err(Refusal::Stopped),
            3 => Err(Refusal::NotLeader),
            4 => Err(Refusal::Late),
            5 => Err(Refusal::Malformed),
            _ => return Err(Malformed("unknown rejection code")),
        })
    }
}

impl<T: Part> Part for Vec<T> {
    fn put(&self, buffer: &mut BytesMut) {
        put_count(buffer, self.len());
        self.iter().for_each(|one| one.put(buffer));
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        (0..get_count(from, MAX_ELEMENTS)?)
            .map(|_| T::get(from))
            .collect()
    }
}

impl Part for Known {
    fn put(&self, buffer: &mut BytesMut) {
        match &self.memory {
            Memory::Whole => buffer.put_u8(0),
            Memory::Blank => buffer.put_u8(1),
            Memory::Waits(needed) => {
                buffer.put_u8(2);
                put_optional(buffer, Some(needed));
            }
        }
        put_optional(buffer, self.last.as_ref());
        buffer.put_u8(u8::from(self.vote.is_some()));
        if let Some(vote) = &self.vote {
            put_vote(buffer, vote);
        }
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Known {
            memory: match get_u8(from)? {
                0 => Memory::Whole,
                1 => Memory::Blank,
                2 => Memory::Waits(get_optional(from)?.ok_or(CUT)?),
                _ => return Err(Malformed("unknown in-memory replica state")),
            },
            last: get_optional(from)?,
            vote: match get_bool(from)? {
                true => Some(get_vote(from)?),
                false => None,
            },
        })
    }
}

impl Part for Appended {
    fn put(&self, buffer: &mut BytesMut) {
        match self {
            Appended::Success => buffer.put_u8(0),
            Appended::PartialSuccess(last) => {
                buffer.put_u8(1);
                put_optional(buffer, last.as_ref());
            }
            Appended::Conflict => buffer.put_u8(2),
            Appended::HigherVote(vote) => {
                buffer.put_u8(3);
                put_vote(buffer, vote);
            }
        }
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match get_u8(from)? {
            0 => Appended::Success,
            1 => Appended::PartialSuccess(get_optional(from)?),
            2 => Appended::Conflict,
            3 => Appended::HigherVote(get_vote(from)?),
            _ => return Err(Malformed("unknown AppendEntries response")),
        })
    }
}

impl Part for VoteResponse<Types> {
    fn put(&self, buffer: &mut BytesMut) {
        put_vote(buffer, &self.vote);
        buffer.put_u8(u8::from(self.vote_granted));
        put_optional(buffer, self.last_log_id.as_ref());
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(VoteResponse {
            vote: get_vote(from)?,
            vote_granted: get_bool(from)?,
            last_log_id: get_optional(from)?,
        })
    }
}

impl Part for Vote {
    fn put(&self, buffer: &mut BytesMut) {
        put_vote(buffer, self);
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        get_vote(from)
    }
}

/// A read index or snapshot session number.
impl Part for u64 {
    fn put(&self, buffer: &mut BytesMut) {
        buffer.put_u64_le(*self);
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        get_u64(from)
    }
}

/// Whether the request was accepted.
impl Part for bool {
    fn put(&self, buffer: &mut BytesMut) {
        buffer.put_u8(u8::from(*self));
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        get_bool(from)
    }
}

#[cfg(test)]
mod tests;
