//! Encodes live messages as MESSAGE frames, and defines the subscription IDs registered with the core.

use std::cell::Cell;

use mainstem_core::{Encoder, Entry, Run};
use mainstem_message::stomp;
use wire_stomp::{Version, encode};

use crate::session::destination;

/// Encodes deliveries for one STOMP version. It is not zero-sized, so each of the statics has a distinct address.
pub(crate) struct MessageEncoder(Version);

static V1_0: MessageEncoder = MessageEncoder(Version::V1_0);
static V1_1: MessageEncoder = MessageEncoder(Version::V1_1);
static V1_2: MessageEncoder = MessageEncoder(Version::V1_2);

pub(crate) fn for_version(version: Version) -> &'static MessageEncoder {
    match version {
        Version::V1_0 => &V1_0,
        Version::V1_1 => &V1_1,
        Version::V1_2 => &V1_2,
    }
}

/// Prefix of the IDs of live messages, whose acknowledgements are ignored.
pub(crate) const LIVE_ID_PREFIX: char = 't';

thread_local! {
    /// Counter for live message IDs. A connection never leaves its thread, so they are unique per connection.
    static WRITTEN: Cell<u64> = const { Cell::new(0) };
}

/// A subscription's ID in the core, which encodes its kind and options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionId<'a> {
    LiveSubscription(LiveSubscription<'a>),
    /// The inbox of the queue reader with this number.
    Queue(u32),
    /// The inbox on which acknowledgements are confirmed.
    Confirmations,
    /// Signals that the owner of exclusive queues is still connected.
    Owner,
}

/// A subscription to live subjects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LiveSubscription<'a> {
    /// The client's subscription ID or, without one, its destination.
    pub(crate) key: &'a str,
    pub(crate) has_id: bool,
    /// Whether MESSAGE frames carry an `ack` header.
    pub(crate) has_ack_header: bool,
    pub(crate) has_selector: bool,
    /// Whether the filter starts with a wildcard.
    pub(crate) starts_with_wildcard: bool,
    /// Marks the second filter of a subscription: `a.#` needs both `a` and `a.>`.
    pub(crate) is_second_filter: bool,
}

const QUEUE: u8 = 0x80;
const CONFIRMATIONS: u8 = 0x81;
const OWNER: u8 = 0x82;

impl<'a> SubscriptionId<'a> {
    pub(crate) fn write(self) -> Vec<u8> {
        match self {
            Self::Queue(number) => [&[QUEUE][..], &number.to_le_bytes()].concat(),
            Self::Confirmations => vec![CONFIRMATIONS],
            Self::Owner => vec![OWNER],
            Self::LiveSubscription(live) => {
                let flags = [
                    live.has_id,
                    live.has_ack_header,
                    live.has_selector,
                    live.starts_with_wildcard,
                    live.is_second_filter,
                ];
                let bits = (0..).zip(flags).map(|(at, is_set)| u8::from(is_set) << at).sum();
                [&[bits][..], live.key.as_bytes()].concat()
            }
        }
    }

    pub(crate) fn read(id: &'a [u8]) -> Self {
        let (bits, rest) = id.split_first().unwrap_or((&0, b""));
        match *bits {
            QUEUE => Self::Queue(rest.try_into().map_or(0, u32::from_le_bytes)),
            CONFIRMATIONS => Self::Confirmations,
            OWNER => Self::Owner,
            bits => {
                let is_set = |at: u8| bits & (1 << at) != 0;
                Self::LiveSubscription(LiveSubscription {
                    key: std::str::from_utf8(rest).unwrap_or_default(),
                    has_id: is_set(0),
                    has_ack_header: is_set(1),
                    has_selector: is_set(2),
                    starts_with_wildcard: is_set(3),
                    is_second_filter: is_set(4),
                })
            }
        }
    }
}

impl MessageEncoder {
    fn put_head(
        &self,
        out: &mut Vec<u8>,
        run: &Run<'_>,
        entry: &Entry,
        id: &LiveSubscription<'_>,
        destination: &str,
    ) {
        let number = WRITTEN.get();
        WRITTEN.set(number + 1);
        let message_id = format!("{LIVE_ID_PREFIX}{number}");
        let delivery = encode::Delivery {
            subscription: id.has_id.then_some(id.key),
            message_id: &message_id,
            ack: id.has_ack_header.then_some(&*message_id),
        };
        encode::delivery(out, self.0, &delivery);
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        let headers = stomp::decode(block, run.reply(entry));
        let all = headers.iter().map(|(name, value)| (&**name, &**value));
        let all = all
            .filter(|(name, _)| *name != "redelivered")
            .chain([("redelivered", "false")]);
        encode::message(out, self.0, destination, all, payload.len());
    }

    /// Encodes one complete MESSAGE frame.
    pub(crate) fn put_frame(
        &self,
        out: &mut Vec<u8>,
        run: &Run<'_>,
        entry: &Entry,
        id: &LiveSubscription<'_>,
        payload: &[u8],
    ) {
        self.put_head(out, run, entry, id, &destination::from_subject(run.subject));
        out.extend_from_slice(payload);
        out.extend_from_slice(encode::END);
    }
}

impl Encoder for MessageEncoder {
    fn run(&self, out: &mut Vec<u8>, run: &Run<'_>, id: &[u8]) {
        let SubscriptionId::LiveSubscription(id) = SubscriptionId::read(id) else {
            return;
        };
        let destination = destination::from_subject(run.subject);
        for entry in run.entries {
            self.put_head(out, run, entry, &id, &destination);
            out.extend_from_slice(&run.body(entry)[entry.header_len as usize..]);
            out.extend_from_slice(encode::END);
        }
    }

    fn head(&self, out: &mut Vec<u8>, run: &Run<'_>, entry: &Entry, id: &[u8]) -> usize {
        if let SubscriptionId::LiveSubscription(id) = SubscriptionId::read(id) {
            self.put_head(out, run, entry, &id, &destination::from_subject(run.subject));
        }
        entry.header_len as usize
    }

    fn tail(&self) -> &'static [u8] {
        encode::END
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscription_ids_round_trip() {
        let live = LiveSubscription {
            key: "a",
            has_id: true,
            has_selector: true,
            is_second_filter: true,
            ..LiveSubscription::default()
        };
        for id in [
            SubscriptionId::LiveSubscription(live),
            SubscriptionId::LiveSubscription(LiveSubscription::default()),
            SubscriptionId::Queue(7),
            SubscriptionId::Confirmations,
            SubscriptionId::Owner,
        ] {
            assert_eq!(SubscriptionId::read(&id.write()), id);
        }
    }
}
