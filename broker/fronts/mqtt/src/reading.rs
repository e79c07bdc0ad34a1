//! Reading the front's streams: from this node's replica, or from a node that has one.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::error::Error;
use mainstem_streams::{GetBatch, Place, StoredMessage, Streams, Tail};

use crate::elsewhere::Question;
use crate::record::text;
use crate::store::{Kept, Store};

/// Bytes of the last messages of many subjects that are read in one go, about.
const PIECE_BYTES: usize = 8 << 20;
/// How long another node waits for a message before it says that there is none. It has ten seconds to answer.
const WAIT: Duration = Duration::from_secs(5);

/// Which messages are wanted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Which {
    /// One after the other: some of the next ones.
    #[default]
    Next,
    /// The last of each subject.
    Last,
    /// None, but to know where the stream ends.
    End,
    /// The next ones of all, also if they are still to come.
    Grown,
}

/// What is to be read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Look {
    pub(crate) which: Which,
    /// With the stream's prefix; none: all.
    pub(crate) subjects: Vec<Box<str>>,
    /// First sequence.
    pub(crate) from: u64,
    /// [`Which::Last`]: as it was when this was the last sequence; 0: now.
    pub(crate) up_to: u64,
    /// Messages at most.
    pub(crate) most: usize,
    /// What was acknowledged before is among them.
    pub(crate) is_fresh: bool,
}

/// What was read.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) messages: Vec<StoredMessage>,
    /// Where to go on.
    pub(crate) next: u64,
    /// The stream's last sequence when it was looked at.
    pub(crate) last_seq: u64,
    /// There is more; or, of [`Which::Next`], some were removed while they were read.
    pub(crate) is_cut: bool,
}

impl Store {
    /// Reads from one of the front's streams.
    pub(crate) async fn look(&self, account: &str, kept: &Kept, look: &Look) -> Result<Piece, Error> {
        if self.streams.has_replica(account, kept.name) {
            return look_here(&self.streams, account, kept, look).await;
        }
        let question = Question::Look {
            account: account.into(),
            kept: kept.index(),
            look: look.clone(),
        };
        match self.ask(account, kept, &question).await? {
            Some(answer) => Piece::decode(&answer).map_err(|_| Error::NotAvailable),
            None => look_here(&self.streams, account, kept, look).await,
        }
    }

    /// The last sequence that was acknowledged to anybody before this call.
    pub(crate) async fn end_of(&self, account: &str, kept: &Kept) -> Result<u64, Error> {
        let look = Look {
            which: Which::End,
            is_fresh: true,
            ..Look::default()
        };
        self.look(account, kept, &look).await.map(|piece| piece.last_seq)
    }

    /// Asks the node that leads a stream. `None`: this one does.
    pub(crate) async fn ask(
        &self,
        account: &str,
        kept: &Kept,
        question: &Question,
    ) -> Result<Option<Bytes>, Error> {
        let stream = self.streams.look_up(account, kept.name).await?;
        let node = match self.streams.place_when_led(&stream).await {
            Place::Here => return Ok(None),
            Place::There(node) => node,
            Place::Nowhere => return Err(Error::NotAvailable),
        };
        match self.streams.ask_front(node, question.encode()).await? {
            Some(answer) => Ok(Some(answer)),
            None => {
                // Another one leads by now, or the node is an older one.
                self.streams.forget_leader(account, kept.name, node);
                Err(Error::NotAvailable)
            }
        }
    }
}

/// Reads from this node's replica.
pub(crate) async fn look_here(
    streams: &Streams,
    account: &str,
    kept: &Kept,
    look: &Look,
) -> Result<Piece, Error> {
    if look.is_fresh {
        streams.catch_up(account, kept.name).await?;
    }
    let mut tail = streams.tail(account, kept.name, look.from)?;
    let mut piece = Piece {
        next: look.from,
        last_seq: tail.last_seq(),
        ..Piece::default()
    };
    match look.which {
        Which::End => return Ok(piece),
        Which::Grown => {
            if let Ok(found) = tokio::time::timeout(WAIT, tail.next(look.most)).await {
                piece.messages = found?;
            }
            piece.next = tail.position();
            return Ok(piece);
        }
        Which::Next | Which::Last => {}
    }
    let get = GetBatch {
        subjects: look.subjects.clone(),
        multi_last: look.which == Which::Last,
        seq: look.from,
        up_to_seq: look.up_to,
        batch: look.most,
        ..GetBatch::default()
    };
    let mut batch = streams.get_batch(account, kept.name, &get).await?;
    let mut bytes = 0;
    loop {
        let found = batch.read().await?;
        piece.is_cut = look.which == Which::Next && batch.lacks_some();
        if found.is_empty() {
            piece.next = piece.next.max(piece.last_seq + 1);
            return Ok(piece);
        }
        bytes += found.iter().map(size_bytes).sum::<usize>();
        piece.next = found.last().map_or(piece.next, |last| last.seq + 1);
        piece.messages.extend(found);
        if look.which == Which::Next {
            return Ok(piece);
        }
        if bytes >= PIECE_BYTES {
            piece.is_cut = true;
            return Ok(piece);
        }
    }
}

fn size_bytes(message: &StoredMessage) -> usize {
    message.subject.len() + message.headers.len() + message.payload.len()
}

/// A stream that is read as it grows.
pub(crate) enum Growing {
    Here(Tail),
    There {
        store: Weak<Store>,
        account: Arc<str>,
        next: u64,
    },
}

impl Growing {
    /// Reads one of the front's streams from `seq` on.
    pub(crate) fn of(store: &Arc<Store>, account: &str, kept: &Kept, seq: u64) -> Result<Self, Error> {
        match store.streams.tail(account, kept.name, seq) {
            Err(Error::NotAvailable) if !store.streams.has_replica(account, kept.name) => Ok(Self::There {
                store: Arc::downgrade(store),
                account: account.into(),
                next: seq,
            }),
            tail => tail.map(Self::Here),
        }
    }

    /// The next messages; none: there are none yet.
    pub(crate) async fn next(&mut self, kept: &Kept, most: usize) -> Result<Vec<StoredMessage>, Error> {
        match self {
            Self::Here(tail) => tail.next(most).await,
            Self::There { store, account, next } => {
                let store = store.upgrade().ok_or(Error::NotAvailable)?;
                if store.streams.has_replica(account, kept.name) {
                    return Err(Error::NotAvailable);
                }
                let look = Look {
                    which: Which::Grown,
                    from: *next,
                    most,
                    ..Look::default()
                };
                let piece = store.look(account, kept, &look).await?;
                *next = piece.next;
                Ok(piece.messages)
            }
        }
    }

    /// Messages below it have come.
    pub(crate) fn position(&self) -> u64 {
        match self {
            Self::Here(tail) => tail.position(),
            Self::There { next, .. } => *next,
        }
    }
}

impl Look {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.which as u8 | u8::from(self.is_fresh) << 7);
        out.put_varint(self.subjects.len() as u64);
        self.subjects
            .iter()
            .for_each(|subject| out.put_bytes(subject.as_bytes()));
        out.put_varint(self.from);
        out.put_varint(self.up_to);
        out.put_varint(self.most as u64);
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        let bits = reader.u8()?;
        let which = match bits & 0x7f {
            0 => Which::Next,
            1 => Which::Last,
            2 => Which::End,
            3 => Which::Grown,
            _ => return Err(Truncated),
        };
        let mut subjects = Vec::new();
        for _ in 0..reader.varint()? {
            subjects.push(text(reader)?);
        }
        Ok(Self {
            which,
            subjects,
            from: reader.varint()?,
            up_to: reader.varint()?,
            most: usize::try_from(reader.varint()?).map_err(|_| Truncated)?,
            is_fresh: bits & 0x80 != 0,
        })
    }
}

impl Piece {
    pub(crate) fn encode(&self) -> Bytes {
        let bytes: usize = self.messages.iter().map(|message| size_bytes(message) + 32).sum();
        let mut out = Vec::with_capacity(bytes + 32);
        out.put_varint(self.next);
        out.put_varint(self.last_seq);
        out.put_u8(u8::from(self.is_cut));
        out.put_varint(self.messages.len() as u64);
        for message in &self.messages {
            out.put_varint(message.seq);
            out.put_u64(message.timestamp_ns);
            out.put_bytes(&message.subject);
            out.put_bytes(&message.headers);
            out.put_bytes(&message.payload);
        }
        out.into()
    }

    fn decode(answer: &Bytes) -> Result<Self, Truncated> {
        let mut reader = Reader::new(answer);
        let (next, last_seq, is_cut) = (reader.varint()?, reader.varint()?, reader.u8()? != 0);
        let mut messages = Vec::new();
        for _ in 0..reader.varint()? {
            messages.push(StoredMessage {
                seq: reader.varint()?,
                timestamp_ns: reader.u64()?,
                subject: answer.slice_ref(reader.bytes()?),
                headers: answer.slice_ref(reader.bytes()?),
                payload: answer.slice_ref(reader.bytes()?),
                last_seq: 0,
                pending: 0,
            });
        }
        Ok(Self {
            messages,
            next,
            last_seq,
            is_cut,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_another_node_reads_comes_back(
            numbers: (u64, u64, bool),
            messages in prop::collection::vec((any::<u64>(), any::<Vec<u8>>(), any::<Vec<u8>>()), 0..4),
        ) {
            let message = |(seq, subject, payload): (u64, Vec<u8>, Vec<u8>)| StoredMessage {
                seq,
                timestamp_ns: seq,
                subject: subject.into(),
                headers: Bytes::new(),
                payload: payload.into(),
                last_seq: 0,
                pending: 0,
            };
            let piece = Piece {
                messages: messages.into_iter().map(message).collect(),
                next: numbers.0,
                last_seq: numbers.1,
                is_cut: numbers.2,
            };
            let bytes = piece.encode();
            prop_assert_eq!(Piece::decode(&bytes), Ok(piece));
            prop_assert!(Piece::decode(&bytes.slice(..bytes.len() - 1)).is_err());
        }
    }
}
