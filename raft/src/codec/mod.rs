//! On-disk encoding of Raft entries, votes, log IDs and memberships. Each encoding begins or ends with its version. Integers are
//! little-endian.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::entry::RaftEntry;
use openraft::{BasicNode, EntryPayload};

use crate::types::{Data, Entry, LeaderId, LogId, Membership, StoredMembership, Vote};

/// The encoding version that this build writes.
const VERSION: u8 = 1;

/// Size of the trailer after an entry's data: node `u64`, term `u64`, kind `u8`, version `u8`. Using a trailer instead of a
/// header lets data with this much spare capacity be stored without a copy.
pub const TRAILER_BYTES: usize = 18;

/// Decoding limits, so that corrupt input cannot cause a huge allocation.
const MAX_VOTER_SETS: usize = 16;
const MAX_NODES: usize = 1024;

/// A decoding error: the bytes are not a valid encoding of this version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Kind {
    Blank = 0,
    Normal = 1,
    Membership = 2,
}

/// Takes the place of the kind in an append, for a normal entry whose data is followed by its trailer.
const STORED_FORM: u8 = 3;

/// Smaller entries are copied when they arrive, because they would keep a much larger buffer in memory.
const MIN_STORED_FORM_BYTES: usize = 16 << 10;

/// Returns the proposed data of a stored entry, without copying. Empty for blank and membership entries.
pub fn payload(stored: &Bytes) -> Bytes {
    match split_trailer(stored) {
        Ok((data, trailer)) if trailer.kind == Kind::Normal => stored.slice(..data),
        _ => Bytes::new(),
    }
}

/// Returns the stored entry with its data replaced, which lets the cleaner drop dead parts. `None` for blank and membership
/// entries, which are not needed once purged.
pub fn replace_payload(stored: &Bytes, data: &[u8]) -> Option<Bytes> {
    let (end, trailer) = split_trailer(stored).ok()?;
    if trailer.kind != Kind::Normal {
        return None;
    }
    let mut replaced = BytesMut::with_capacity(data.len() + TRAILER_BYTES);
    replaced.put_slice(data);
    replaced.put_slice(&stored[end..]);
    Some(replaced.freeze())
}

/// The metadata stored after an entry's data.
pub struct Trailer {
    leader: LeaderId,
    kind: Kind,
    is_stored_form: bool,
}

/// Returns the length of a stored entry's data, and its trailer.
fn split_trailer(stored: &[u8]) -> Result<(usize, Trailer), Malformed> {
    let end = stored
        .len()
        .checked_sub(TRAILER_BYTES)
        .ok_or(Malformed("truncated log entry"))?;
    match get_trailer(&mut &stored[end..])? {
        trailer if trailer.is_stored_form => Err(UNKNOWN_KIND),
        trailer => Ok((end, trailer)),
    }
}

const UNKNOWN_KIND: Malformed = Malformed("unknown log entry type");

fn put_trailer(buffer: &mut BytesMut, leader: LeaderId, kind: u8) {
    buffer.put_u64_le(leader.node_id);
    buffer.put_u64_le(leader.term);
    buffer.put_u8(kind);
    buffer.put_u8(VERSION);
}

fn get_trailer(input: &mut &[u8]) -> Result<Trailer, Malformed> {
    if input.len() < TRAILER_BYTES {
        return Err(TRUNCATED);
    }
    let node_id = input.get_u64_le();
    let term = input.get_u64_le();
    let kind = input.get_u8();
    let version = input.get_u8();
    if version != VERSION {
        return Err(Malformed("unknown log entry version"));
    }
    let is_stored_form = kind == STORED_FORM;
    let kind = match kind {
        0 => Kind::Blank,
        1 | STORED_FORM => Kind::Normal,
        2 => Kind::Membership,
        _ => return Err(UNKNOWN_KIND),
    };
    Ok(Trailer {
        leader: LeaderId { term, node_id },
        kind,
        is_stored_form,
    })
}

/// Appends the trailer that `leader` will give the data, so that it can be shared with the proposer and still not be copied.
pub fn with_trailer(data: Bytes, leader: LeaderId) -> Data {
    let length = data.len();
    let mut buffer = with_trailer_capacity(data);
    put_trailer(&mut buffer, leader, Kind::Normal as u8);
    let stored = buffer.freeze();
    Data {
        bytes: stored.slice(..length),
        stored: Some(stored),
    }
}

/// The entry's encoding for the log, if its data has that already.
fn stored_form(entry: &Entry) -> Option<&Bytes> {
    let EntryPayload::Normal(data) = &entry.payload else {
        return None;
    };
    let is_own = |trailer: Trailer| (trailer.leader, trailer.kind) == (entry.log_id.leader_id, Kind::Normal);
    let stored = data.stored.as_ref()?;
    split_trailer(stored)
        .is_ok_and(|(_, trailer)| is_own(trailer))
        .then_some(stored)
}

/// Encodes an entry for the log. Reuses the data's buffer if it is unshared and has capacity for the trailer.
pub fn encode_entry(entry: Entry) -> Bytes {
    if let Some(stored) = stored_form(&entry) {
        return stored.clone();
    }
    let leader = entry.log_id.leader_id;
    let (kind, mut buffer) = match entry.payload {
        EntryPayload::Blank => (Kind::Blank, BytesMut::with_capacity(TRAILER_BYTES)),
        EntryPayload::Normal(data) => (Kind::Normal, with_trailer_capacity(data.bytes)),
        EntryPayload::Membership(membership) => {
            let mut buffer = BytesMut::new();
            put_membership(&mut buffer, &membership);
            (Kind::Membership, buffer)
        }
    };
    put_trailer(&mut buffer, leader, kind as u8);
    buffer.freeze()
}

/// Writes an entry's data length and trailer to `buffer`, and returns the data without copying it. A large entry is
/// returned as the log stores it, so that the receiver need not copy it either.
pub fn put_entry_head(buffer: &mut BytesMut, entry: &Entry) -> Bytes {
    let (kind, data) = match &entry.payload {
        EntryPayload::Blank => (Kind::Blank as u8, Bytes::new()),
        EntryPayload::Normal(data) => match stored_form(entry) {
            Some(stored) if stored.len() >= MIN_STORED_FORM_BYTES => (STORED_FORM, stored.clone()),
            _ => (Kind::Normal as u8, data.bytes.clone()),
        },
        EntryPayload::Membership(membership) => {
            let mut encoded = BytesMut::new();
            put_membership(&mut encoded, membership);
            (Kind::Membership as u8, encoded.freeze())
        }
    };
    put_count(buffer, data.len());
    put_trailer(buffer, entry.log_id.leader_id, kind);
    data
}

/// Approximate encoded size of an entry.
pub fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(data) => data.bytes.len() + TRAILER_BYTES,
        EntryPayload::Blank | EntryPayload::Membership(_) => TRAILER_BYTES,
    }
}

/// Reads the data length and trailer written by [`put_entry_head`].
pub fn get_entry_head(input: &mut &[u8]) -> Result<(usize, Trailer), Malformed> {
    Ok((get_count(input, usize::MAX)?, get_trailer(input)?))
}

/// Unused capacity that is always tolerated, because a copy would cost more than it saves.
const MAX_SPARE_BYTES: usize = 64;

/// Returns `data` in a buffer with capacity for the trailer. An oversized buffer is copied too: the log retains it as long as
/// the entry, but accounts only for its length.
fn with_trailer_capacity(data: Bytes) -> BytesMut {
    let fits = |buffer: &BytesMut| {
        let spare = buffer.capacity() - buffer.len();
        (TRAILER_BYTES..=TRAILER_BYTES + MAX_SPARE_BYTES.max(buffer.len() / 4)).contains(&spare)
    };
    match data.try_into_mut() {
        Ok(buffer) if fits(&buffer) => buffer,
        Ok(buffer) => copy_with_trailer_capacity(&buffer),
        Err(shared) => copy_with_trailer_capacity(&shared),
    }
}

fn copy_with_trailer_capacity(data: &[u8]) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(data.len() + TRAILER_BYTES);
    buffer.put_slice(data);
    buffer
}

/// Decodes a stored entry without copying its data.
pub fn decode_entry(index: u64, stored: &Bytes) -> Result<Entry, Malformed> {
    let (end, trailer) = split_trailer(stored)?;
    let mut entry = make_entry(index, stored.slice(..end), &trailer)?;
    if let EntryPayload::Normal(data) = &mut entry.payload {
        data.stored = Some(stored.clone());
    }
    Ok(entry)
}

pub fn make_entry(index: u64, data: Bytes, trailer: &Trailer) -> Result<Entry, Malformed> {
    if trailer.is_stored_form {
        return decode_entry(index, &data);
    }
    let payload = match trailer.kind {
        Kind::Blank => EntryPayload::Blank,
        Kind::Normal => EntryPayload::Normal(data.into()),
        Kind::Membership => {
            let mut bytes = &data[..];
            EntryPayload::Membership(expect_end(get_membership(&mut bytes)?, bytes)?)
        }
    };
    Ok(Entry::new(LogId::new(trailer.leader, index), payload))
}

/// Decodes only the log ID of a stored entry.
pub fn decode_entry_id(index: u64, stored: &[u8]) -> Result<LogId, Malformed> {
    split_trailer(stored).map(|(_, trailer)| LogId::new(trailer.leader, index))
}

pub fn encode_vote(vote: &Vote) -> Bytes {
    let mut buffer = versioned_buffer(18);
    put_vote(&mut buffer, vote);
    buffer.freeze()
}

pub fn put_vote(buffer: &mut BytesMut, vote: &Vote) {
    buffer.put_u64_le(vote.leader_id.term);
    buffer.put_u64_le(vote.leader_id.node_id);
    buffer.put_u8(u8::from(vote.committed));
}

pub fn decode_vote(mut bytes: &[u8]) -> Result<Vote, Malformed> {
    let input = &mut bytes;
    get_version(input)?;
    let vote = get_vote(input)?;
    expect_end(vote, input)
}

pub fn get_vote(input: &mut &[u8]) -> Result<Vote, Malformed> {
    let term = get_u64(input)?;
    let node_id = get_u64(input)?;
    Ok(Vote {
        leader_id: LeaderId { term, node_id },
        committed: get_bool(input)?,
    })
}

pub fn encode_log_id(id: &LogId) -> Bytes {
    let mut buffer = versioned_buffer(25);
    put_log_id(&mut buffer, id);
    buffer.freeze()
}

pub fn decode_log_id(mut bytes: &[u8]) -> Result<LogId, Malformed> {
    let input = &mut bytes;
    get_version(input)?;
    let id = get_log_id(input)?;
    expect_end(id, input)
}

/// Checkpoint metadata: the last applied entry, and the membership at that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    pub last: Option<LogId>,
    pub membership: StoredMembership,
}

pub fn encode_applied(applied: &Applied) -> Bytes {
    let mut buffer = versioned_buffer(64);
    put_optional_log_id(&mut buffer, applied.last.as_ref());
    put_optional_log_id(&mut buffer, applied.membership.log_id().as_ref());
    put_membership(&mut buffer, applied.membership.membership());
    buffer.freeze()
}

pub fn decode_applied(mut bytes: &[u8]) -> Result<Applied, Malformed> {
    let input = &mut bytes;
    let applied = get_applied(input)?;
    expect_end(applied, input)
}

pub fn get_applied(input: &mut &[u8]) -> Result<Applied, Malformed> {
    get_version(input)?;
    let last = get_optional_log_id(input)?;
    let membership_id = get_optional_log_id(input)?;
    let membership = StoredMembership::new(membership_id, get_membership(input)?);
    Ok(Applied { last, membership })
}

pub fn versioned_buffer(capacity: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(capacity);
    buffer.put_u8(VERSION);
    buffer
}

pub fn put_log_id(buffer: &mut BytesMut, id: &LogId) {
    buffer.put_u64_le(id.leader_id.term);
    buffer.put_u64_le(id.leader_id.node_id);
    buffer.put_u64_le(id.index);
}

pub fn put_optional_log_id(buffer: &mut BytesMut, id: Option<&LogId>) {
    buffer.put_u8(u8::from(id.is_some()));
    if let Some(id) = id {
        put_log_id(buffer, id);
    }
}

pub fn put_count(buffer: &mut BytesMut, count: usize) {
    buffer.put_u32_le(u32::try_from(count).unwrap_or(u32::MAX));
}

pub fn put_membership(buffer: &mut BytesMut, membership: &Membership) {
    let sets = membership.get_joint_config();
    put_count(buffer, sets.len());
    for set in sets {
        put_count(buffer, set.len());
        set.iter().for_each(|id| buffer.put_u64_le(*id));
    }
    put_count(buffer, membership.nodes().count());
    for (id, node) in membership.nodes() {
        buffer.put_u64_le(*id);
        put_count(buffer, node.addr.len());
        buffer.put_slice(node.addr.as_bytes());
    }
}

pub fn get_version(input: &mut &[u8]) -> Result<(), Malformed> {
    match input.try_get_u8() {
        Ok(VERSION) => Ok(()),
        Ok(_) => Err(Malformed("unknown version")),
        Err(_) => Err(TRUNCATED),
    }
}

pub const TRUNCATED: Malformed = Malformed("unexpected end of data");

pub fn get_u64(input: &mut &[u8]) -> Result<u64, Malformed> {
    input.try_get_u64_le().map_err(|_| TRUNCATED)
}

pub fn get_bool(input: &mut &[u8]) -> Result<bool, Malformed> {
    match input.try_get_u8() {
        Ok(0) => Ok(false),
        Ok(1) => Ok(true),
        Ok(_) => Err(Malformed("invalid boolean")),
        Err(_) => Err(TRUNCATED),
    }
}

pub fn get_count(input: &mut &[u8], limit: usize) -> Result<usize, Malformed> {
    match input.try_get_u32_le() {
        Ok(count) if count as usize <= limit => Ok(count as usize),
        Ok(_) => Err(Malformed("element count out of range")),
        Err(_) => Err(TRUNCATED),
    }
}

pub fn get_log_id(input: &mut &[u8]) -> Result<LogId, Malformed> {
    let term = get_u64(input)?;
    let node_id = get_u64(input)?;
    Ok(LogId::new(LeaderId { term, node_id }, get_u64(input)?))
}

pub fn get_optional_log_id(input: &mut &[u8]) -> Result<Option<LogId>, Malformed> {
    if get_bool(input)? {
        get_log_id(input).map(Some)
    } else {
        Ok(None)
    }
}

pub fn get_membership(input: &mut &[u8]) -> Result<Membership, Malformed> {
    let mut sets = Vec::new();
    for _ in 0..get_count(input, MAX_VOTER_SETS)? {
        let count = get_count(input, MAX_NODES)?;
        sets.push(
            (0..count)
                .map(|_| get_u64(input))
                .collect::<Result<BTreeSet<_>, _>>()?,
        );
    }
    let mut nodes = BTreeMap::new();
    for _ in 0..get_count(input, MAX_NODES)? {
        let id = get_u64(input)?;
        let length = get_count(input, input.len())?;
        if input.len() < length {
            return Err(TRUNCATED);
        }
        let (addr, rest) = input.split_at(length);
        *input = rest;
        let addr = std::str::from_utf8(addr).map_err(|_| Malformed("address is not valid UTF-8"))?;
        nodes.insert(id, BasicNode::new(addr));
    }
    if sets.is_empty() && nodes.is_empty() {
        return Ok(Membership::default());
    }
    let invalid = Malformed("invalid membership");
    if sets.iter().any(BTreeSet::is_empty) {
        return Err(invalid);
    }
    Membership::new(sets, nodes).map_err(|_| invalid)
}

/// Returns `value`, or an error if undecoded bytes remain.
pub fn expect_end<T>(value: T, rest: &[u8]) -> Result<T, Malformed> {
    if rest.is_empty() {
        Ok(value)
    } else {
        Err(Malformed("unexpected trailing bytes"))
    }
}

#[cfg(test)]
mod tests;
