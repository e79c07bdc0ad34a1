//! Wire encoding of Raft requests and responses. Each message starts with its version. Integers are little-endian.
//!
//! Entry data is sent as stored in the log, so replicating it to several peers needs no copy or re-encoding.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mainstem_storage::GroupId;
use openraft::LogIdOptionExt;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteResponse};

use crate::codec::{
    Malformed, TRUNCATED, expect_end, get_bool, get_count, get_entry_head, get_optional_log_id, get_u64,
    get_version, get_vote, make_entry, put_count, put_entry_head, put_optional_log_id, put_vote,
    versioned_buffer,
};
use crate::rejoin::{MemoryState, ReplicaStatus};
use crate::types::{LogId, Types, Vote};

/// Maximum entries or heartbeats per message.
const MAX_ELEMENTS: usize = 65_536;

pub type AppendRequest = AppendEntriesRequest<Types>;

/// A follower's response to an append or a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendResponse {
    Success,
    /// The follower has the entries only up to this one.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry that precedes the request.
    Conflict,
    HigherVote(Vote),
}

impl AppendResponse {
    pub fn is_success(&self) -> bool {
        *self == AppendResponse::Success
    }
}

impl From<AppendResult<Types>> for AppendResponse {
    fn from(result: AppendResult<Types>) -> AppendResponse {
        match result {
            Ok(_) => AppendResponse::Success,
            // The encoding has no field for the hint. Without one, the leader finds the follower's position by bisection.
            Err(AppendError::Conflict { log_id: _, hint: _ }) => AppendResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        }
    }
}

/// A candidate's request for a vote or pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    /// A leader has asked the candidate to take over, so voters ignore their leader's lease.
    pub leadership_transfer: bool,
}

impl VoteRequest {
    /// Converts the request for a voter whose latest vote is `voted`.
    ///
    /// Openraft ignores a lease only if the request names its holder, which the encoding does not carry. So any transfer counts
    /// as authorized by the voter's own leader. A delayed request cannot break a later leader's lease: that leader serves only after
    /// a majority has its first entry, which the request's log lacks.
    pub fn for_voter(self, voted: Option<Vote>) -> openraft::raft::VoteRequest<Types> {
        openraft::raft::VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: voted.filter(|_| self.leadership_transfer),
        }
    }
}

impl From<openraft::raft::VoteRequest<Types>> for VoteRequest {
    fn from(request: openraft::raft::VoteRequest<Types>) -> VoteRequest {
        VoteRequest {
            vote: request.vote,
            last_log_id: request.last_log_id,
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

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
    TimedOut = 4,
    #[error("peer cannot decode the message")]
    Malformed = 5,
}

/// A leader's heartbeat for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub group: GroupId,
    pub vote: Vote,
    pub prev: Option<LogId>,
    pub commit: Option<LogId>,
    /// The leader's retention floor: the first index retained for lagging replicas.
    pub retention_floor: u64,
}

/// A request sent on the heartbeat stream, so that it does not queue behind appends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlRequest {
    /// Heartbeats of the groups that the sender leads and the receiver follows.
    Heartbeats(Vec<Heartbeat>),
    Vote {
        group: GroupId,
        request: VoteRequest,
        is_pre_vote: bool,
    },
    Transfer {
        group: GroupId,
        request: TransferLeaderRequest<Types>,
    },
    /// Requests the index that a linearizable read must wait for.
    ReadIndex(GroupId),
    /// Requests a replica's vote and last log ID, for a peer that has lost its state.
    ReplicaStatus(GroupId),
    /// Requests the groups that the receiver leads, and the sender's acknowledged position in each.
    LeaderReports,
    /// Asks the followers to quiesce if their state matches the leader's.
    Quiesce(Vec<Heartbeat>),
}

const HEARTBEATS: u8 = 1;
const VOTE: u8 = 2;
const PRE_VOTE: u8 = 3;
const TRANSFER: u8 = 4;
const READ_INDEX: u8 = 5;
const REPLICA_STATUS: u8 = 6;
const LEADER_REPORTS: u8 = 7;
const QUIESCE: u8 = 8;

/// Encodes an append as a header followed by each entry's data.
pub fn encode_append(group: GroupId, append: &AppendRequest) -> Vec<Bytes> {
    let mut head = versioned_buffer(128 + append.entries.len() * 24);
    head.put_u32_le(group.0);
    put_vote(&mut head, &append.vote);
    put_optional_log_id(&mut head, append.prev_log_id.as_ref());
    put_optional_log_id(&mut head, append.leader_commit.as_ref());
    put_count(&mut head, append.entries.len());
    let mut parts = vec![Bytes::new()];
    for entry in &append.entries {
        parts.push(put_entry_head(&mut head, entry));
    }
    parts[0] = head.freeze();
    parts
}

/// Decodes an append without copying the entries' data.
pub fn decode_append(message: &Bytes) -> Result<(GroupId, AppendRequest), Malformed> {
    let input = &mut &message[..];
    get_version(input)?;
    let group = get_group(input)?;
    let vote = get_vote(input)?;
    let prev_log_id = get_optional_log_id(input)?;
    let leader_commit = get_optional_log_id(input)?;
    let heads = (0..get_count(input, MAX_ELEMENTS)?)
        .map(|_| get_entry_head(input))
        .collect::<Result<Vec<_>, _>>()?;
    let mut at = message.len() - input.len();
    let mut entries = Vec::with_capacity(heads.len());
    for (index, (length, trailer)) in (prev_log_id.next_index()..).zip(heads) {
        let end = at.checked_add(length).filter(|end| *end <= message.len());
        let end = end.ok_or(TRUNCATED)?;
        entries.push(make_entry(index, message.slice(at..end), &trailer)?);
        at = end;
    }
    let append = AppendRequest {
        vote,
        prev_log_id,
        entries,
        leader_commit,
    };
    expect_end((group, append), &message[at..])
}

pub fn encode_control(control: &ControlRequest) -> Bytes {
    let mut buffer = versioned_buffer(64);
    match control {
        ControlRequest::Heartbeats(heartbeats) => put_heartbeats(&mut buffer, HEARTBEATS, heartbeats),
        ControlRequest::Quiesce(heartbeats) => put_heartbeats(&mut buffer, QUIESCE, heartbeats),
        ControlRequest::Vote {
            group,
            request,
            is_pre_vote,
        } => {
            buffer.put_u8(if *is_pre_vote { PRE_VOTE } else { VOTE });
            buffer.put_u32_le(group.0);
            put_vote(&mut buffer, &request.vote);
            put_optional_log_id(&mut buffer, request.last_log_id.as_ref());
            buffer.put_u8(u8::from(request.leadership_transfer));
        }
        ControlRequest::Transfer { group, request } => {
            buffer.put_u8(TRANSFER);
            buffer.put_u32_le(group.0);
            put_vote(&mut buffer, request.from_leader());
            buffer.put_u64_le(*request.to_node_id());
            put_optional_log_id(&mut buffer, request.last_log_id());
        }
        ControlRequest::ReadIndex(group) => {
            buffer.put_u8(READ_INDEX);
            buffer.put_u32_le(group.0);
        }
        ControlRequest::ReplicaStatus(group) => {
            buffer.put_u8(REPLICA_STATUS);
            buffer.put_u32_le(group.0);
        }
        ControlRequest::LeaderReports => buffer.put_u8(LEADER_REPORTS),
    }
    buffer.freeze()
}

pub fn decode_control(mut message: &[u8]) -> Result<ControlRequest, Malformed> {
    let input = &mut message;
    get_version(input)?;
    let control = match get_u8(input)? {
        HEARTBEATS => ControlRequest::Heartbeats(get_heartbeats(input)?),
        QUIESCE => ControlRequest::Quiesce(get_heartbeats(input)?),
        kind @ (VOTE | PRE_VOTE) => ControlRequest::Vote {
            group: get_group(input)?,
            request: VoteRequest {
                vote: get_vote(input)?,
                last_log_id: get_optional_log_id(input)?,
                leadership_transfer: get_bool(input)?,
            },
            is_pre_vote: kind == PRE_VOTE,
        },
        TRANSFER => ControlRequest::Transfer {
            group: get_group(input)?,
            request: TransferLeaderRequest::new(
                get_vote(input)?,
                get_u64(input)?,
                get_optional_log_id(input)?,
            ),
        },
        READ_INDEX => ControlRequest::ReadIndex(get_group(input)?),
        REPLICA_STATUS => ControlRequest::ReplicaStatus(get_group(input)?),
        LEADER_REPORTS => ControlRequest::LeaderReports,
        _ => return Err(Malformed("unknown request type")),
    };
    expect_end(control, input)
}

fn put_heartbeats(buffer: &mut BytesMut, kind: u8, heartbeats: &[Heartbeat]) {
    buffer.put_u8(kind);
    put_count(buffer, heartbeats.len());
    heartbeats
        .iter()
        .for_each(|heartbeat| put_heartbeat(buffer, heartbeat));
}

fn get_heartbeats(input: &mut &[u8]) -> Result<Vec<Heartbeat>, Malformed> {
    (0..get_count(input, MAX_ELEMENTS)?)
        .map(|_| get_heartbeat(input))
        .collect()
}

fn put_heartbeat(buffer: &mut BytesMut, heartbeat: &Heartbeat) {
    buffer.put_u32_le(heartbeat.group.0);
    put_vote(buffer, &heartbeat.vote);
    put_optional_log_id(buffer, heartbeat.prev.as_ref());
    put_optional_log_id(buffer, heartbeat.commit.as_ref());
    buffer.put_u64_le(heartbeat.retention_floor);
}

fn get_heartbeat(input: &mut &[u8]) -> Result<Heartbeat, Malformed> {
    Ok(Heartbeat {
        group: get_group(input)?,
        vote: get_vote(input)?,
        prev: get_optional_log_id(input)?,
        commit: get_optional_log_id(input)?,
        retention_floor: get_u64(input)?,
    })
}

fn get_u8(input: &mut &[u8]) -> Result<u8, Malformed> {
    input.try_get_u8().map_err(|_| TRUNCATED)
}

fn get_group(input: &mut &[u8]) -> Result<GroupId, Malformed> {
    input.try_get_u32_le().map(GroupId).map_err(|_| TRUNCATED)
}

/// A peer's response, or its reason for refusing the request.
pub type PeerResult<T> = Result<T, Refusal>;

/// A value that can be encoded in a response.
pub trait WireValue: Sized {
    fn put(&self, buffer: &mut BytesMut);
    fn get(input: &mut &[u8]) -> Result<Self, Malformed>;
}

pub fn encode_response<T: WireValue>(response: &PeerResult<T>) -> Bytes {
    let mut buffer = versioned_buffer(64);
    response.put(&mut buffer);
    buffer.freeze()
}

pub fn decode_response<T: WireValue>(mut message: &[u8]) -> Result<PeerResult<T>, Malformed> {
    let input = &mut message;
    get_version(input)?;
    let response = PeerResult::get(input)?;
    expect_end(response, input)
}

impl<T: WireValue> WireValue for PeerResult<T> {
    fn put(&self, buffer: &mut BytesMut) {
        match self {
            Ok(response) => {
                buffer.put_u8(0);
                response.put(buffer);
            }
            Err(refusal) => buffer.put_u8(*refusal as u8),
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match get_u8(input)? {
            0 => Ok(T::get(input)?),
            1 => Err(Refusal::NoGroup),
            2 => Err(Refusal::Stopped),
            3 => Err(Refusal::NotLeader),
            4 => Err(Refusal::TimedOut),
            5 => Err(Refusal::Malformed),
            _ => return Err(Malformed("unknown rejection code")),
        })
    }
}

impl<T: WireValue> WireValue for Vec<T> {
    fn put(&self, buffer: &mut BytesMut) {
        put_count(buffer, self.len());
        self.iter().for_each(|one| one.put(buffer));
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        (0..get_count(input, MAX_ELEMENTS)?)
            .map(|_| T::get(input))
            .collect()
    }
}

impl WireValue for ReplicaStatus {
    fn put(&self, buffer: &mut BytesMut) {
        match &self.memory {
            MemoryState::Intact => buffer.put_u8(0),
            MemoryState::Blank => buffer.put_u8(1),
            MemoryState::CatchingUp(needed) => {
                buffer.put_u8(2);
                put_optional_log_id(buffer, Some(needed));
            }
        }
        put_optional_log_id(buffer, self.last.as_ref());
        buffer.put_u8(u8::from(self.vote.is_some()));
        if let Some(vote) = &self.vote {
            put_vote(buffer, vote);
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(ReplicaStatus {
            memory: match get_u8(input)? {
                0 => MemoryState::Intact,
                1 => MemoryState::Blank,
                2 => MemoryState::CatchingUp(get_optional_log_id(input)?.ok_or(TRUNCATED)?),
                _ => return Err(Malformed("unknown in-memory replica state")),
            },
            last: get_optional_log_id(input)?,
            vote: if get_bool(input)? {
                Some(get_vote(input)?)
            } else {
                None
            },
        })
    }
}

impl WireValue for AppendResponse {
    fn put(&self, buffer: &mut BytesMut) {
        match self {
            AppendResponse::Success => buffer.put_u8(0),
            AppendResponse::PartialSuccess(last) => {
                buffer.put_u8(1);
                put_optional_log_id(buffer, last.as_ref());
            }
            AppendResponse::Conflict => buffer.put_u8(2),
            AppendResponse::HigherVote(vote) => {
                buffer.put_u8(3);
                put_vote(buffer, vote);
            }
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(match get_u8(input)? {
            0 => AppendResponse::Success,
            1 => AppendResponse::PartialSuccess(get_optional_log_id(input)?),
            2 => AppendResponse::Conflict,
            3 => AppendResponse::HigherVote(get_vote(input)?),
            _ => return Err(Malformed("unknown AppendEntries response")),
        })
    }
}

impl WireValue for VoteResponse<Types> {
    fn put(&self, buffer: &mut BytesMut) {
        put_vote(buffer, &self.vote);
        buffer.put_u8(u8::from(self.vote_granted));
        put_optional_log_id(buffer, self.last_log_id.as_ref());
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(VoteResponse {
            vote: get_vote(input)?,
            vote_granted: get_bool(input)?,
            last_log_id: get_optional_log_id(input)?,
        })
    }
}

impl WireValue for Vote {
    fn put(&self, buffer: &mut BytesMut) {
        put_vote(buffer, self);
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        get_vote(input)
    }
}

/// A read index or snapshot session number.
impl WireValue for u64 {
    fn put(&self, buffer: &mut BytesMut) {
        buffer.put_u64_le(*self);
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        get_u64(input)
    }
}

/// Whether the request was accepted.
impl WireValue for bool {
    fn put(&self, buffer: &mut BytesMut) {
        buffer.put_u8(u8::from(*self));
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        get_bool(input)
    }
}

#[cfg(test)]
mod tests;
