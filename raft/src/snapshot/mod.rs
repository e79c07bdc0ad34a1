//! Snapshot transfer to a replica that is new or too far behind. The live entries are sent first and then the rows, in chunks.
//! Entries that the receiver has already applied are omitted, because it still has the live ones.
//!
//! The receiver stages all chunks on disk before it replaces its log and rows, so it can resume the installation after a crash.
//! Staged entries are deleted as they enter the log, so the snapshot is never on disk twice.

mod install;
mod rate_limit;
mod receive;
mod send;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mainstem_storage::{Entry, GroupId};

pub use install::{discard_staged, install, interrupted_install, recover, wait_blocking};
pub use rate_limit::RateLimiter;
pub use receive::{SnapshotHandler, SnapshotReceiver};
pub use send::{SendError, SnapshotView, send, take_view};

use crate::codec::{
    self, Applied, Malformed, TRUNCATED, get_count, get_optional_log_id, get_u64, get_version, get_vote,
    put_count, put_optional_log_id, put_vote, versioned_buffer,
};
use crate::types::{LogId, Vote};
use crate::wire::WireValue;

/// Approximate size of a chunk, unless a single entry or row is larger.
const CHUNK_BYTES: usize = 1 << 20;

/// A request of the snapshot transfer protocol.
#[derive(Clone, Debug, PartialEq)]
pub enum SnapshotMessage {
    /// Starts a transfer, with the snapshot's last log ID and membership.
    Begin {
        group: GroupId,
        vote: Vote,
        applied: Applied,
        /// If set, all live entries are sent and the response is just the session number. Otherwise the response is a
        /// [`BeginResponse`].
        is_full: bool,
    },
    /// One chunk. Chunks are numbered consecutively from 1.
    Chunk {
        group: GroupId,
        session: u64,
        number: u64,
        chunk: Bytes,
    },
    /// Ends the transfer and triggers the installation.
    End {
        group: GroupId,
        vote: Vote,
        session: u64,
        chunks: u64,
    },
    /// Asks for a [`LogCopy`](crate::LogCopy), outside any transfer. Requires format version 7.
    Copy {
        group: GroupId,
        indexes: std::ops::Range<u64>,
    },
}

const BEGIN: u8 = 1;
const CHUNK: u8 = 2;
const END: u8 = 3;
const BEGIN_INCREMENTAL: u8 = 4;
const COPY: u8 = 5;

pub fn encode_message(message: &SnapshotMessage) -> Vec<Bytes> {
    let mut header = versioned_buffer(64);
    let mut body = Bytes::new();
    match message {
        SnapshotMessage::Begin {
            group,
            vote,
            applied,
            is_full,
        } => {
            header.put_u8(if *is_full { BEGIN } else { BEGIN_INCREMENTAL });
            header.put_u32_le(group.0);
            put_vote(&mut header, vote);
            body = codec::encode_applied(applied);
        }
        SnapshotMessage::Chunk {
            group,
            session,
            number,
            chunk,
        } => {
            header.put_u8(CHUNK);
            header.put_u32_le(group.0);
            header.put_u64_le(*session);
            header.put_u64_le(*number);
            body = chunk.clone();
        }
        SnapshotMessage::End {
            group,
            vote,
            session,
            chunks,
        } => {
            header.put_u8(END);
            header.put_u32_le(group.0);
            put_vote(&mut header, vote);
            header.put_u64_le(*session);
            header.put_u64_le(*chunks);
        }
        SnapshotMessage::Copy { group, indexes } => {
            header.put_u8(COPY);
            header.put_u32_le(group.0);
            header.put_u64_le(indexes.start);
            header.put_u64_le(indexes.end);
        }
    }
    vec![header.freeze(), body]
}

pub fn decode_message(message: &Bytes) -> Result<SnapshotMessage, Malformed> {
    let input = &mut &message[..];
    get_version(input)?;
    let kind = input.try_get_u8().map_err(|_| TRUNCATED)?;
    let group = GroupId(input.try_get_u32_le().map_err(|_| TRUNCATED)?);
    Ok(match kind {
        BEGIN | BEGIN_INCREMENTAL => SnapshotMessage::Begin {
            group,
            vote: get_vote(input)?,
            applied: codec::decode_applied(input)?,
            is_full: kind == BEGIN,
        },
        CHUNK => {
            let session = get_u64(input)?;
            let number = get_u64(input)?;
            SnapshotMessage::Chunk {
                group,
                session,
                number,
                chunk: message.slice(message.len() - input.len()..),
            }
        }
        END => codec::expect_end(
            SnapshotMessage::End {
                group,
                vote: get_vote(input)?,
                session: get_u64(input)?,
                chunks: get_u64(input)?,
            },
            input,
        )?,
        COPY => {
            let indexes = get_u64(input)?..get_u64(input)?;
            codec::expect_end(SnapshotMessage::Copy { group, indexes }, input)?
        }
        _ => return Err(Malformed("unknown snapshot message type")),
    })
}

/// The receiver's response to the start of an incremental transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BeginResponse {
    pub session: u64,
    /// The receiver already has all live entries up to this one.
    pub have_through: Option<LogId>,
}

impl WireValue for BeginResponse {
    fn put(&self, buffer: &mut BytesMut) {
        buffer.put_u64_le(self.session);
        put_optional_log_id(buffer, self.have_through.as_ref());
    }

    fn get(input: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(BeginResponse {
            session: get_u64(input)?,
            have_through: get_optional_log_id(input)?,
        })
    }
}

/// The snapshot header, staged as chunk 0.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotHeader {
    /// The snapshot's last log ID and membership.
    pub applied: Applied,
    /// Entries below this index are not in the chunks, because the receiver's log already has them.
    pub first: u64,
}

/// Encodes the header. Older versions deliberately cannot decode one with `first > 0`: they would drop the log that holds the
/// omitted entries.
pub fn encode_header(header: &SnapshotHeader) -> Vec<u8> {
    let mut buffer = codec::encode_applied(&header.applied).to_vec();
    if header.first > 0 {
        buffer.put_u64_le(header.first);
    }
    buffer
}

pub fn decode_header(mut bytes: &[u8]) -> Result<SnapshotHeader, Malformed> {
    let input = &mut bytes;
    let applied = codec::get_applied(input)?;
    let first = if input.is_empty() { 0 } else { get_u64(input)? };
    codec::expect_end(SnapshotHeader { applied, first }, input)
}

/// The contents of one chunk.
#[derive(Clone, Debug, PartialEq)]
pub enum Chunk {
    Entries(Vec<Entry>),
    Rows(Vec<(Bytes, Bytes)>),
}

const ENTRIES: u8 = 1;
const ROWS: u8 = 2;

pub fn encode_chunk(chunk: &Chunk) -> Bytes {
    let mut buffer = BytesMut::with_capacity(CHUNK_BYTES);
    buffer.put_u8(1);
    match chunk {
        Chunk::Entries(entries) => {
            buffer.put_u8(ENTRIES);
            put_count(&mut buffer, entries.len());
            for entry in entries {
                buffer.put_u64_le(entry.index);
                put_bytes(&mut buffer, &entry.data);
            }
        }
        Chunk::Rows(rows) => {
            buffer.put_u8(ROWS);
            put_count(&mut buffer, rows.len());
            for (key, value) in rows {
                put_bytes(&mut buffer, key);
                put_bytes(&mut buffer, value);
            }
        }
    }
    buffer.freeze()
}

fn put_bytes(buffer: &mut BytesMut, bytes: &[u8]) {
    put_count(buffer, bytes.len());
    buffer.put_slice(bytes);
}

/// Decodes a chunk without copying its entries or rows.
pub fn decode_chunk(chunk: &Bytes) -> Result<Chunk, Malformed> {
    let input = &mut chunk.clone();
    let header = &mut &chunk[..];
    get_version(header)?;
    let kind = header.try_get_u8().map_err(|_| TRUNCATED)?;
    let count = get_count(header, chunk.len())?;
    input.advance(chunk.len() - header.len());
    let decoded = match kind {
        ENTRIES => Chunk::Entries(
            (0..count)
                .map(|_| {
                    let index = input.try_get_u64_le().map_err(|_| TRUNCATED)?;
                    let data = get_bytes(input)?;
                    Ok(Entry { index, data })
                })
                .collect::<Result<_, Malformed>>()?,
        ),
        ROWS => Chunk::Rows(
            (0..count)
                .map(|_| Ok((get_bytes(input)?, get_bytes(input)?)))
                .collect::<Result<_, Malformed>>()?,
        ),
        _ => return Err(Malformed("unknown snapshot chunk type")),
    };
    codec::expect_end(decoded, input)
}

fn get_bytes(input: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = input.try_get_u32_le().map_err(|_| TRUNCATED)? as usize;
    if input.len() < length {
        return Err(TRUNCATED);
    }
    Ok(input.split_to(length))
}

/// The key range of a group's state machine rows.
fn row_keys(group: GroupId) -> std::ops::Range<Vec<u8>> {
    let mut first = group.0.to_be_bytes().to_vec();
    first.push(1);
    first..(group.0 + 1).to_be_bytes().to_vec()
}

/// The key range of a group's staged chunks.
fn staging_keys(group: GroupId) -> std::ops::Range<Vec<u8>> {
    let key = |last| [&group.0.to_be_bytes()[..], &[0, last]].concat();
    key(2)..key(3)
}

/// The key of one staged chunk. Number 0 is the header.
fn staging_key(group: GroupId, number: u64) -> Vec<u8> {
    [&staging_keys(group).start[..], &number.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests;
