//! Delivery metadata and status notices, encoded in the reply subject of messages to a reader's inbox.

use bytes::Bytes;
use mainstem_streams::{Ack, AckKind, Lead, Said, StreamRef, Streams};

use crate::queues::CONSUMER;

/// A leader on an older version sends a JetStream ack subject instead, with this prefix and the same fields.
const OF_OLDER: &str = "$JS.ACK.";

/// Identifies one delivery of the queue's consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Held {
    pub seq: u64,
    pub consumer_seq: u64,
    pub delivered: u64,
    /// The default if the leader runs an older version.
    pub lead: Lead,
}

impl Held {
    /// Acknowledges the delivery with `kind`. If `reply` is set, the confirmation is sent there.
    #[inline]
    pub fn say(self, streams: &Streams, stream: &StreamRef, kind: AckKind, reply: Option<Bytes>) {
        let ack = Ack {
            kind,
            stream_seq: self.seq,
            consumer_seq: self.consumer_seq,
            delivered: self.delivered,
            reply,
            asker: Bytes::new(),
        };
        streams.say(stream, CONSUMER, Said::Ack(ack));
    }
}

/// The contents of the reply subject of an inbox message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    Message {
        held: Held,
        timestamp_ns: u64,
        /// Messages remaining in the queue after this one.
        left: u64,
    },
    /// The pull request has ended.
    Again,
    /// The queue's consumer does not exist.
    Gone,
}

impl Word {
    /// Appends the encoded notice. This runs for every delivery.
    pub fn write(self, out: &mut Vec<u8>) {
        let (held, timestamp_ns, left) = match self {
            Self::Message {
                held,
                timestamp_ns,
                left,
            } => (held, timestamp_ns, left),
            Self::Again => return out.extend_from_slice(b"again"),
            Self::Gone => return out.extend_from_slice(b"gone"),
        };
        let (group, term) = (held.lead.group.into(), held.lead.term);
        let numbers = [
            held.seq,
            held.consumer_seq,
            held.delivered,
            timestamp_ns,
            left,
            group,
            term,
        ];
        for (place, number) in numbers.into_iter().enumerate() {
            if place > 0 {
                out.push(b'.');
            }
            out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        }
    }

    pub fn read(reply: &[u8]) -> Option<Self> {
        match reply {
            b"again" => return Some(Self::Again),
            b"gone" => return Some(Self::Gone),
            _ => {}
        }
        if reply.starts_with(OF_OLDER.as_bytes()) {
            let reply = std::str::from_utf8(reply).ok()?;
            let mut numbers = reply.rsplit('.').map(str::parse);
            let mut next = || numbers.next()?.ok();
            let (left, timestamp_ns) = (next()?, next()?);
            let (consumer_seq, seq, delivered) = (next()?, next()?, next()?);
            let held = Held {
                seq,
                consumer_seq,
                delivered,
                lead: Lead::default(),
            };
            return Some(Self::Message {
                held,
                timestamp_ns,
                left,
            });
        }
        let mut numbers = reply.split(|&byte| byte == b'.').map(number);
        let mut next = || numbers.next()?;
        let (seq, consumer_seq, delivered, timestamp_ns) = (next()?, next()?, next()?, next()?);
        // Older nodes omit these fields.
        let [left, group, term] = [(); 3].map(|()| next().unwrap_or_default());
        let lead = Lead {
            group: group.try_into().ok()?,
            term,
        };
        let held = Held {
            seq,
            consumer_seq,
            delivered,
            lead,
        };
        Some(Self::Message {
            held,
            timestamp_ns,
            left,
        })
    }
}

fn number(digits: &[u8]) -> Option<u64> {
    let add = |number: u64, &byte: &u8| match byte {
        b'0'..=b'9' => number.checked_mul(10)?.checked_add((byte - b'0').into()),
        _ => None,
    };
    digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_come_back() {
        let held = Held {
            seq: 7,
            consumer_seq: u64::MAX,
            delivered: 1,
            lead: Lead::default(),
        };
        let lead = Lead { group: 16, term: 5 };
        for word in [
            Word::Message {
                held: Held { lead, ..held },
                timestamp_ns: 9,
                left: 3,
            },
            Word::Again,
            Word::Gone,
        ] {
            let mut out = Vec::new();
            word.write(&mut out);
            assert_eq!(Word::read(&out), Some(word));
        }
        let older = Word::read(b"$JS.ACK.$QUEUE_q.queue.1.7.18446744073709551615.9.0");
        assert_eq!(
            older,
            Some(Word::Message {
                held,
                timestamp_ns: 9,
                left: 0,
            })
        );
        assert_eq!(Word::read(b"7.18446744073709551615.1.9"), older);
        assert_eq!(Word::read(b"1.2.3"), None);
        assert_eq!(Word::read(b"1.2.x.4"), None);
        assert_eq!(Word::read(b"1.2..4"), None);
        assert_eq!(Word::read(b"99999999999999999999.2.3.4"), None);
        assert_eq!(Word::read(b""), None);
    }
}
