//! Rows as they come: from this node's replica of the stream, or from the node that leads it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::error::Error;
use mainstem_streams::{StoredMessage, Tail};

use crate::hub::{Hub, STREAM};
use crate::owners::Owners;
use crate::question::Question;

/// Rows that are read together, at most.
const MOST: usize = 1_024;
/// How long the next row is waited for until it is said how far the stream was read: where its last rows were removed, none
/// comes. Longer each time, as a disk may take its time.
const FIRST_WAIT: Duration = Duration::from_millis(100);
const LONGEST_WAIT: Duration = Duration::from_secs(4);

/// Some of the next rows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Piece {
    /// With their sequences and times.
    pub(crate) rows: Vec<(u64, u64, Bytes)>,
    /// By sequence. They are encoded last, where older builds ignore them.
    pub(crate) owners: BTreeMap<u64, Owners>,
    /// Where to go on.
    pub(crate) next: u64,
}

/// The stream of an account, which is read as it grows.
pub(crate) struct Rows {
    hub: Arc<Hub>,
    account: Arc<str>,
    from: From,
    wait: Duration,
}

enum From {
    Here(Tail),
    There { next: u64 },
}

impl Rows {
    /// Reads from `seq` on.
    pub(crate) fn of(hub: &Arc<Hub>, account: &Arc<str>, seq: u64) -> Result<Self, Error> {
        let from = match hub.streams.tail(account, STREAM, seq) {
            Err(Error::NotAvailable) if !hub.streams.has_replica(account, STREAM) => {
                From::There { next: seq }
            }
            tail => From::Here(tail?),
        };
        Ok(Self {
            hub: Arc::clone(hub),
            account: Arc::clone(account),
            from,
            wait: FIRST_WAIT,
        })
    }

    /// The next rows. None of them may have come yet.
    pub(crate) async fn next(mut self) -> Result<(Self, Piece), Error> {
        let piece = match &mut self.from {
            From::Here(tail) => {
                let piece = read(tail, self.wait).await?;
                self.wait = match piece.rows.is_empty() {
                    true => (self.wait * 2).min(LONGEST_WAIT),
                    false => FIRST_WAIT,
                };
                piece
            }
            From::There { next } => {
                if self.hub.streams.has_replica(&self.account, STREAM) {
                    return Err(Error::NotAvailable);
                }
                let answer = self.hub.ask_leader(&self.account, Question::Read { from: *next });
                let piece = Piece::decode(&answer.await?).map_err(|_| Error::NotAvailable)?;
                *next = piece.next;
                piece
            }
        };
        Ok((self, piece))
    }
}

async fn read(tail: &mut Tail, wait: Duration) -> Result<Piece, Error> {
    let messages = match tokio::time::timeout(wait, tail.next(MOST)).await {
        Ok(messages) => messages?,
        Err(_) => Vec::new(),
    };
    let next = tail.position();
    let owners = messages
        .iter()
        .filter_map(|message| Some((message.seq, Owners::from_headers(&message.headers)?)))
        .collect();
    let rows = messages.into_iter().map(row).collect();
    Ok(Piece { rows, owners, next })
}

fn row(message: StoredMessage) -> (u64, u64, Bytes) {
    (message.seq, message.timestamp_ns, message.payload)
}

/// What another node reads from here.
pub(crate) async fn read_for_others(hub: &Hub, account: &str, from: u64) -> Result<Piece, Error> {
    let mut tail = hub.streams.tail(account, STREAM, from)?;
    let piece = read(&mut tail, FIRST_WAIT).await?;
    match piece.next > from {
        true => Ok(piece),
        false => read(&mut tail, LONGEST_WAIT).await,
    }
}

impl Piece {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.next);
        out.put_varint(self.rows.len() as u64);
        for (seq, timestamp_ns, row) in &self.rows {
            out.put_varint(*seq);
            out.put_u64(*timestamp_ns);
            out.put_bytes(row);
        }
        for (seq, owners) in &self.owners {
            out.put_varint(*seq);
            out.put_bytes(owners.as_str().as_bytes());
        }
        out.into()
    }

    fn decode(answer: &Bytes) -> Result<Self, Truncated> {
        let mut reader = Reader::new(answer);
        let next = reader.varint()?;
        let mut rows = Vec::new();
        for _ in 0..reader.varint()? {
            rows.push((reader.varint()?, reader.u64()?, answer.slice_ref(reader.bytes()?)));
        }
        let mut owners = BTreeMap::new();
        while !reader.is_empty() {
            owners.insert(reader.varint()?, Owners::decode(reader.bytes()?));
        }
        Ok(Self { rows, owners, next })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pieces_come_back(next: u64, rows in prop::collection::vec(any::<(u64, u64, Vec<u8>)>(), 0..5)) {
            let owners = rows.iter().skip(1).map(|(seq, ..)| (*seq, Owners::of(Some("a b")))).collect();
            let rows = rows.into_iter().map(|(seq, at, row)| (seq, at, row.into())).collect();
            let piece = Piece { rows, owners, next };
            let bytes = piece.encode();
            prop_assert_eq!(Piece::decode(&bytes), Ok(piece));
            prop_assert!(Piece::decode(&bytes.slice(..bytes.len() - 1)).is_err());
        }
    }
}
