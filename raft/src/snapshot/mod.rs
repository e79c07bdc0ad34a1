//! A group's state as a whole, for a replica that is new or too far behind: the entries that are still needed, then the
//! rows, in pieces. What the receiver has applied itself it still has as far as it is needed: such entries are left out.
//!
//! Who receives it puts the pieces aside, beside its own state, until all are there. Only then its log and rows are
//! replaced, from what lies on its own disk: a crash in the middle of that resumes it. Staged entries are deleted as
//! they enter the log, so the snapshot is never on disk twice.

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

/// About how large a piece is, unless one entry or row is larger.
const PIECE_BYTES: usize = 1 << 20;

/// What is sent.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// All that the rows stand on.
    Begin {
        group: GroupId,
        vote: Vote,
        applied: Applied,
        /// All entries are sent, and the answer is the session's number. Else the receiver says which it has, by [`Begun`]:
        /// older nodes do not know of that.
        has_all: bool,
    },
    /// One piece, behind those with smaller numbers.
    Piece {
        group: GroupId,
        session: u64,
        number: u64,
        piece: Bytes,
    },
    /// All pieces were sent.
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

/// What a receiver says to the begin of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Begun {
    pub session: u64,
    /// It has what is needed of the log up to this entry.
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

/// What is put aside first.
#[derive(Clone, Debug, PartialEq)]
pub struct Head {
    /// What the rows stand on.
    pub applied: Applied,
    /// Entries below this index are not among the pieces: they are in the log.
    pub first: u64,
}

/// Where entries are left out, an older version can not read it, which is better than to drop the log without having them.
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

/// Entries or rows of one piece.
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

/// Entries and rows are slices of the piece.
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

/// The keys of a group's machine.
fn row_keys(group: GroupId) -> std::ops::Range<Vec<u8>> {
    let mut first = group.0.to_be_bytes().to_vec();
    first.push(1);
    first..(group.0 + 1).to_be_bytes().to_vec()
}

/// The keys of pieces that are put aside.
fn aside_keys(group: GroupId) -> std::ops::Range<Vec<u8>> {
    let key = |last| [&group.0.to_be_bytes()[..], &[0, last]].concat();
    key(2)..key(3)
}

/// The key of one piece that is put aside. The first one is what the rows stand on.
fn aside_key(group: GroupId, number: u64) -> Vec<u8> {
    [&aside_keys(group).start[..], &number.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests;
