//! Requests between MQTT frontends, from nodes that have no replica of a stream or do not lead it.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::table::Query;
use mainstem_streams::{Error, Service};

use crate::record::text;
use crate::shared_groups;
use crate::store::{KEPT, SESSIONS, Store};
use crate::tables::{decode_query, encode_page, encode_query};

const MARK: u8 = Service::Mqtt as u8;
const VERSION: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Reads from a stream. `stream_index` is its position in [`INTERNAL_STREAMS`].
    Look {
        account: Box<str>,
        kept: u8,
        look: Query,
    },
    /// Deletes a message.
    Remove { account: Box<str>, kept: u8, seq: u64 },
    /// Ensures that a shared subscription's consumer exists.
    Share { account: Box<str>, filter: Box<str> },
    /// Lists the consumers of shared subscriptions, with their ack floors.
    Groups { account: Box<str> },
    /// See [`Store::removed_sessions`]. Requires format 5.
    Removed {
        account: Box<str>,
        end: u64,
        seqs: Vec<u64>,
    },
}

impl Question {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![MARK, VERSION];
        match self {
            Self::Look { account, kept, look } => {
                out.put_u8(0);
                out.put_bytes(account.as_bytes());
                out.put_u8(*kept);
                encode_query(look, &mut out);
            }
            Self::Remove { account, kept, seq } => {
                out.put_u8(1);
                out.put_bytes(account.as_bytes());
                out.put_u8(*kept);
                out.put_varint(*seq);
            }
            Self::Share { account, filter } => {
                out.put_u8(2);
                out.put_bytes(account.as_bytes());
                out.put_bytes(filter.as_bytes());
            }
            Self::Removed { account, end, seqs } => {
                out.put_u8(4);
                out.put_bytes(account.as_bytes());
                out.put_varint(*end);
                put_seqs(&mut out, seqs);
            }
            Self::Groups { account } => {
                out.put_u8(3);
                out.put_bytes(account.as_bytes());
            }
        }
        out.into()
    }

    fn decode(question: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(question);
        let (MARK, VERSION) = (reader.u8()?, reader.u8()?) else {
            return Err(Truncated);
        };
        let kind = reader.u8()?;
        let account = text(&mut reader)?;
        Ok(match kind {
            0 => Self::Look {
                account,
                kept: reader.u8()?,
                look: decode_query(&mut reader)?,
            },
            1 => Self::Remove {
                account,
                kept: reader.u8()?,
                seq: reader.varint()?,
            },
            2 => Self::Share {
                account,
                filter: text(&mut reader)?,
            },
            3 => Self::Groups { account },
            4 => Self::Removed {
                account,
                end: reader.varint()?,
                seqs: read_seqs(&mut reader)?,
            },
            _ => return Err(Truncated),
        })
    }
}

fn put_seqs(out: &mut Vec<u8>, seqs: &[u64]) {
    out.put_varint(seqs.len() as u64);
    seqs.iter().for_each(|seq| out.put_varint(*seq));
}

fn read_seqs(reader: &mut Reader<'_>) -> Result<Vec<u64>, Truncated> {
    (0..reader.varint()?).map(|_| reader.varint()).collect()
}

pub(crate) fn index_of(stream: &str) -> u8 {
    KEPT.iter()
        .position(|kept| kept.name == stream)
        .unwrap_or_default() as u8
}

impl Store {
    /// Returns which of these session rows were removed, and the number of rows below `end`.
    pub(super) async fn removed_sessions(
        &self,
        account: &str,
        seqs: &[u64],
        end: u64,
    ) -> Result<(Vec<u64>, u64), Error> {
        if !self.streams.has_replica(account, SESSIONS.name) && self.streams.load_level() >= 5 {
            let question = Question::Removed {
                account: account.into(),
                end,
                seqs: seqs.to_vec(),
            };
            if let Some(answer) = self.ask(account, &SESSIONS, &question).await? {
                let mut reader = Reader::new(&answer);
                let decoded = read_seqs(&mut reader).and_then(|removed| Ok((removed, reader.varint()?)));
                return decoded.map_err(|_| Error::NotAvailable);
            }
        }
        self.streams
            .removed_among(account, SESSIONS.name, seqs, end)
            .await
    }

    /// Handles a request from another node. Returns `None` if this node cannot serve it.
    pub(crate) async fn answer(self: Arc<Self>, question: Bytes) -> Option<Bytes> {
        let question = match Question::decode(&question) {
            Ok(question) => question,
            Err(error) => {
                tracing::warn!("cannot decode a request from another node: {error}");
                return None;
            }
        };
        match question {
            Question::Look { account, kept, look } => {
                let kept = KEPT.get(usize::from(kept))?;
                let found = self.table(&account, kept).read_local(&look).await;
                found.ok().map(|page| encode_page(&page))
            }
            Question::Remove { account, kept, seq } => {
                let kept = KEPT.get(usize::from(kept))?;
                self.table(&account, kept)
                    .remove(seq)
                    .await
                    .is_ok()
                    .then(Bytes::new)
            }
            Question::Share { account, filter } => {
                let made = self.make_share_here(&account, &filter).await;
                made.ok().map(|()| Bytes::new())
            }
            Question::Removed { account, end, seqs } => {
                let found = self.streams.removed_among(&account, SESSIONS.name, &seqs, end);
                let ((removed, count), mut out) = (found.await.ok()?, Vec::new());
                put_seqs(&mut out, &removed);
                out.put_varint(count);
                Some(out.into())
            }
            Question::Groups { account } => {
                let groups = self.groups_here(&account).await;
                groups.ok().map(|groups| shared_groups::encode(&groups))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstem_streams::table::Mode;

    use super::*;

    #[test]
    fn questions_come_back() {
        let questions = [
            Question::Look {
                account: "A".into(),
                kept: 2,
                look: Query {
                    mode: Mode::Last,
                    subjects: vec!["a.>".into(), "a".into()],
                    from: 300,
                    up_to: u64::MAX,
                    most: 7,
                    is_fresh: true,
                },
            },
            Question::Remove {
                account: "A".into(),
                kept: 1,
                seq: 1 << 40,
            },
            Question::Share {
                account: "A".into(),
                filter: "$share/g/a/#".into(),
            },
            Question::Groups { account: "A".into() },
            Question::Removed {
                account: "A".into(),
                end: 400,
                seqs: vec![300, 2],
            },
        ];
        for question in questions {
            let bytes = question.encode();
            assert_eq!(bytes[0], b'M');
            assert_eq!(Question::decode(&bytes), Ok(question));
            assert!(Question::decode(&bytes[..bytes.len() - 1]).is_err());
        }
    }
}
