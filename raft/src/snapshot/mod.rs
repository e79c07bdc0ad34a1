//! Snapshot transfer to a replica that is new or too far behind. The live entries are sent first and then the rows, in chunks.
//! Entries that the receiver has already applied are omitted, because it still has the live ones.
//!
//! The receiver stages all chunks on disk before it replaces its log and rows, so it can resume the installation after a crash.
//! Staged entries are deleted as they enter the log, so the snapshot is never on disk twice.

mod install;
mod pace;
mod receive;
mod send;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mainstem_storage::{Entry, GroupId};

pub use install::{forget, install, interrupted, recover, wait};
pub use pace::Pace;
pub use receive::{Incoming, Snapshots};
pub use send::{SendError, View, send, view};

use crate::codec::{
    self, Applied, CUT, Malformed, get_count, get_optional, get_u64, get_version, get_vote, put_count,
    put_optional, put_vote, versioned,
};
use crate::types::{LogId, Vote};
use crate::wire::Part;

/// Approximate size of a chunk, unless a single entry or row is larger.
const PIECE_BYTES: usize = 1 << 20;

/// A request of the snapshot transfer protocol.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// Starts a transfer, with the snapshot's last log ID and membership.
    Begin {
        group: GroupId,
        vote: Vote,
        applied: Applied,
        /// If set, all live entries are sent and the response is just the session number. Otherwise the response is a
        /// [`BeginResponse`], which older nodes do not support.
        has_all: bool,
    },
    /// One chunk. Chunks are numbered consecutively from 1.
    Piece {
        group: GroupId,
        session: u64,
        number: u64,
        piece: Bytes,
    },
    /// Ends the transfer and triggers the installation.
    End {
        group: GroupId,
        vote: Vote,
        session: u64,
        pieces: u64,
    },
}

const BEGIN: u8 = 1;
const PIECE: u8 = 2;
const END: u8 = 3;
const BEGIN_REST: u8 = 4;

pub fn encode_message(message: &Message) -> Vec<Bytes> {
    let mut head = versioned(64);
    let mut body = Bytes::new();
    match message {
        Message::Begin {
            group,
            vote,
            applied,
            has_all,
        } => {
            head.put_u8(if *has_all { BEGIN } else { BEGIN_REST });
            head.put_u32_le(group.0);
            put_vote(&mut head, vote);
            body = codec::encode_applied(applied);
        }
        Message::Piece {
            group,
            session,
            number,
            piece,
        } => {
            head.put_u8(PIECE);
            head.put_u32_le(group.0);
            head.put_u64_le(*session);
            head.put_u64_le(*number);
            body = piece.clone();
        }
        Message::End {
            group,
            vote,
            session,
            pieces,
        } => {
            head.put_u8(END);
            head.put_u32_le(group.0);
            put_vote(&mut head, vote);
            head.put_u64_le(*session);
            head.put_u64_le(*pieces);
        }
    }
    vec![head.freeze(), body]
}

pub fn decode_message(message: &Bytes) -> Result<Message, Malformed> {
    let from = &mut &message[..];
    get_version(from)?;
    let kind = from.try_get_u8().map_err(|_| CUT)?;
    let group = GroupId(from.try_get_u32_le().map_err(|_| CUT)?);
    Ok(match kind {
        BEGIN | BEGIN_REST => Message::Begin {
            group,
            vote: get_vote(from)?,
            applied: codec::decode_applied(from)?,
            has_all: kind == BEGIN,
        },
        PIECE => {
            let (session, number) = (get_u64(from)?, get_u64(from)?);
            Message::Piece {
                group,
                session,
                number,
                piece: message.slice(message.len() - from.len()..),
            }
        }
        END => codec::whole(
            Message::End {
                group,
                vote: get_vote(from)?,
                session: get_u64(from)?,
                pieces: get_u64(from)?,
            },
            from,
        )?,
        _ => return Err(Malformed("unknown snapshot message type")),
    })
}

/// The receiver's response to the start of an incremental transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Begun {
    pub session: u64,
    /// The receiver already has all live entries up to this one.
    pub held: Option<LogId>,
}

impl Part for Begun {
    fn put(&self, buffer: &mut BytesMut) {
        buffer.put_u64_le(self.session);
        put_optional(buffer, self.held.as_ref());
    }

    fn get(from: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(Begun {
            session: get_u64(from)?,
            held: get_optional(from)?,
        })
    }
}

/// The snapshot header, staged as chunk 0.
#[derive(Clone, Debug, PartialEq)]
pub struct Head {
    /// The snapshot's last log ID and membership.
    pub applied: Applied,
    /// Entries below this index are not in the chunks, because the receiver's log already has them.
    pub first: u64,
}

/// Encodes the header. Older versions deliberately cannot decode one with `first > 0`: they would drop the log that holds the
/// omitted entries.
pub fn encode_head(head: &Head) -> Vec<u8> {
    let mut buffer = codec::encode_applied(&head.applied).to_vec();
    if head.first > 0 {
        buffer.put_u64_le(head.first);
    }
    buffer
}

pub fn decode_head(mut bytes: &[u8]) -> Result<Head, Malformed> {
    let from = &mut bytes;
    let applied = codec::get_applied(from)?;
    let first = if from.is_empty() { 0 } else { get_u64(from)? };
    codec::whole(Head { applied, first }, from)
}

/// The contents of one chunk.
#[derive(Clone, Debug, PartialEq)]
pub enum Piece {
    Entries(Vec<Entry>),
    Rows(Vec<(Bytes, Bytes)>),
}

const ENTRIES: u8 = 1;
const ROWS: u8 = 2;

pub fn encode_piece(piece: &Piece) -> Bytes {
    let mut buffer = BytesMut::with_capacity(PIECE_BYTES);
    buffer.put_u8(1);
    match piece {
        Piece::Entries(entries) => {
            buffer.put_u8(ENTRIES);
            put_count(&mut buffer, entries.len());
            for entry in entries {
                buffer.put_u64_le(entry.index);
                put_bytes(&mut buffer, &entry.data);
            }
        }
        Piece::Rows(rows) => {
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
pub fn decode_piece(piece: &Bytes) -> Result<Piece, Malformed> {
    let from = &mut piece.clone();
    let head = &mut &piece[..];
    get_version(head)?;
    let kind = head.try_get_u8().map_err(|_| CUT)?;
    let count = get_count(head, piece.len())?;
    from.advance(piece.len() - head.len());
    let decoded = match kind {
        ENTRIES => Piece::Entries(
            (0..count)
                .map(|_| {
                    let index = from.try_get_u64_le().map_err(|_| CUT)?;
                    let data = get_bytes(from)?;
                    Ok(Entry { index, data })
                })
                .collect::<Result<_, Malformed>>()?,
        ),
        ROWS => Piece::Rows(
            (0..count)
                .map(|_| Ok((get_bytes(from)?, get_bytes(from)?)))
                .collect::<Result<_, Malformed>>()?,
        ),
        _ => return Err(Malformed("unknown snapshot chunk type")),
    };
    codec::whole(decoded, from)
}

fn get_bytes(from: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = from.try_get_u32_le().map_err(|_| CUT)? as usize;
    if from.len() < length {
        return Err(CUT);
    }
    Ok(from.split_to(length))
}

/// The key range of a group's state machine rows.
fn row_keys(group: GroupId) -> std::ops::Range<Vec<u8>> {
    let mut first = group.0.to_be_bytes().to_vec();
    first.push(1);
    first..(group.0 + 1).to_be_bytes().to_vec()
}

/// The key range of a group's staged chunks.
fn aside_keys(group: GroupId) -> std::ops::Range<Vec<u8>> {
    let key = |last| [&group.0.to_be_bytes()[..], &[0, last]].concat();
    key(2)..key(3)
}

/// The key of one staged chunk. Number 0 is the header.
fn aside_key(group: GroupId, number: u64) -> Vec<u8> {
    [&aside_keys(group).start[..], &number.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests;
