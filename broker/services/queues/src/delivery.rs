//! Delivery metadata and status notices, encoded in the reply subject of messages to a reader's inbox.

use bytes::Bytes;
use mainstem_streams::{Ack, AckKind, ConsumerInput, Leadership, StreamRef, Streams};

use crate::queues::CONSUMER;

/// Identifies one delivery of the queue's consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryId {
    pub seq: u64,
    pub consumer_seq: u64,
    pub delivery_count: u64,
    /// The Raft group and term of the leader that made the delivery.
    pub leadership: Leadership,
}

impl DeliveryId {
    /// Acknowledges the delivery with `kind`. If `reply` is set, the confirmation is sent there.
    #[inline]
    pub fn acknowledge(self, streams: &Streams, stream: &StreamRef, kind: AckKind, reply: Option<Bytes>) {
        let ack = Ack {
            kind,
            stream_seq: self.seq,
            consumer_seq: self.consumer_seq,
            delivered: self.delivery_count,
            reply,
            requester: Bytes::new(),
        };
        streams
            .consumers()
            .send(stream, CONSUMER, ConsumerInput::Ack(ack));
    }
}

/// The contents of the reply subject of an inbox message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InboxNotice {
    Message {
        delivery_id: DeliveryId,
        timestamp_ns: u64,
        /// Messages remaining in the queue after this one.
        remaining: u64,
        /// An earlier reader gave the message back, even if the delivery count is 1.
        was_released: bool,
    },
    /// A drain has ended, because no more messages are ready or it had no credit.
    Drained,
    /// The pull request has ended.
    RequestEnded,
    /// The queue's consumer does not exist.
    NoConsumer,
}

impl InboxNotice {
    /// Appends the encoded notice. This runs for every delivery.
    pub fn encode(self, out: &mut Vec<u8>) {
        let (delivery_id, timestamp_ns, remaining, was_released) = match self {
            Self::Message {
                delivery_id,
                timestamp_ns,
                remaining,
                was_released,
            } => (delivery_id, timestamp_ns, remaining, was_released),
            Self::Drained => return out.extend_from_slice(b"drained"),
            Self::RequestEnded => return out.extend_from_slice(b"again"),
            Self::NoConsumer => return out.extend_from_slice(b"gone"),
        };
        let group = delivery_id.leadership.group.into();
        let term = delivery_id.leadership.term;
        let numbers = [
            delivery_id.seq,
            delivery_id.consumer_seq,
            delivery_id.delivery_count,
            timestamp_ns,
            remaining,
            group,
            term,
        ];
        for (index, number) in numbers.into_iter().enumerate() {
            if index > 0 {
                out.push(b'.');
            }
            out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        }
        if was_released {
            out.extend_from_slice(b".1");
        }
    }

    pub fn decode(reply: &[u8]) -> Option<Self> {
        match reply {
            b"again" => return Some(Self::RequestEnded),
            b"gone" => return Some(Self::NoConsumer),
            b"drained" => return Some(Self::Drained),
            _ => {}
        }
        let mut numbers = reply.split(|&byte| byte == b'.').map(parse_decimal);
        let mut next = || numbers.next()?;
        let seq = next()?;
        let consumer_seq = next()?;
        let delivered = next()?;
        let timestamp_ns = next()?;
        let remaining = next()?;
        let group = next()?;
        let term = next()?;
        let lead = Leadership {
            group: group.try_into().ok()?,
            term,
        };
        let delivery_id = DeliveryId {
            seq,
            consumer_seq,
            delivery_count: delivered,
            leadership: lead,
        };
        Some(Self::Message {
            delivery_id,
            timestamp_ns,
            remaining,
            was_released: next() == Some(1),
        })
    }
}

fn parse_decimal(digits: &[u8]) -> Option<u64> {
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
    fn notices_round_trip() {
        let delivery_id = DeliveryId {
            seq: 7,
            consumer_seq: u64::MAX,
            delivery_count: 1,
            leadership: Leadership::default(),
        };
        let lead = Leadership { group: 16, term: 5 };
        for notice in [
            InboxNotice::Message {
                delivery_id: DeliveryId {
                    leadership: lead,
                    ..delivery_id
                },
                timestamp_ns: 9,
                remaining: 3,
                was_released: false,
            },
            InboxNotice::Message {
                delivery_id,
                timestamp_ns: 0,
                remaining: 1,
                was_released: true,
            },
            InboxNotice::Drained,
            InboxNotice::RequestEnded,
            InboxNotice::NoConsumer,
        ] {
            let mut out = Vec::new();
            notice.encode(&mut out);
            assert_eq!(InboxNotice::decode(&out), Some(notice));
        }
        assert_eq!(InboxNotice::decode(b"7.18446744073709551615.1.9"), None);
        assert_eq!(InboxNotice::decode(b"1.2.3"), None);
        assert_eq!(InboxNotice::decode(b"1.2.x.4.5.6.7"), None);
        assert_eq!(InboxNotice::decode(b"1.2..4.5.6.7"), None);
        assert_eq!(InboxNotice::decode(b"99999999999999999999.2.3.4.5.6.7"), None);
        assert_eq!(InboxNotice::decode(b""), None);
    }
}
