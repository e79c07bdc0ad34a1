//! Reader inboxes: the subjects that queue consumers deliver to. The inbox identifies the owner of each delivery.

use std::borrow::Cow;
use std::sync::Arc;

use mainstem_core::{Injection, Node, Run};
use mainstem_message::amqp10;
use mainstem_streams::{Delivery, DeliveryCapacity, Status, Target};

use crate::delivery::{DeliveryId, InboxNotice};

/// Inbox prefixes, indexed by [`ReaderKind`].
const INBOX_PREFIXES: [&str; 3] = ["$STOMP.queue.", "$AMQP.queue.", "$AMQP.get."];

/// Separates a reader's number from its optional priority.
const PRIORITY_SEPARATOR: char = 'p';

/// Separates a reader's number from its optional hex-encoded selector.
const SELECTOR_SEPARATOR: char = 's';

/// Maximum selector length. The selector is part of the inbox, so it travels with every request and delivery.
pub const MAX_SELECTOR_BYTES: usize = 1024;

/// The protocol operation that a reader serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReaderKind {
    Stomp,
    Amqp,
    /// AMQP `basic.get`, which does not count as a consumer.
    AmqpGet,
}

/// Builds a reader's inbox. `process_id` identifies this process, `reader` is unique within the connection, and `selector` may
/// be empty.
pub fn inbox_of(
    kind: ReaderKind,
    process_id: u64,
    conn: u64,
    (reader, priority, selector): (u32, i64, &str),
) -> String {
    let mut inbox = format!(
        "{}{process_id:016x}.{conn}.{reader}",
        INBOX_PREFIXES[kind as usize]
    );
    if !selector.is_empty() {
        inbox.push(SELECTOR_SEPARATOR);
        inbox.extend(selector.bytes().map(|byte| format!("{byte:02x}")));
    }
    match priority {
        0 => inbox,
        priority => format!("{inbox}{PRIORITY_SEPARATOR}{priority}"),
    }
}

/// The last token of an inbox: the reader's number, selector and priority.
fn reader_token(inbox: &[u8]) -> Option<&str> {
    let reader = inbox
        .rsplit(|&byte| byte == b'.')
        .next()
        .filter(|_| is_inbox(inbox));
    std::str::from_utf8(reader?).ok()
}

/// Implements [`QueueEvents::reader_priority`](mainstem_streams::QueueEvents::reader_priority): readers of a higher priority
/// get messages first.
pub fn reader_priority(inbox: &[u8]) -> i64 {
    let priority =
        reader_token(inbox).and_then(|reader| reader.split_once(PRIORITY_SEPARATOR)?.1.parse().ok());
    priority.unwrap_or_default()
}

/// Decodes the selector from an inbox, if it has one.
pub fn selector_of(inbox: &[u8]) -> Option<String> {
    let digits = reader_token(inbox)?
        .split_once(SELECTOR_SEPARATOR)?
        .1
        .split(PRIORITY_SEPARATOR)
        .next()?;
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    String::from_utf8((0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?).ok()
}

/// The subject filter on which all of a connection's acknowledgements are confirmed.
pub fn confirmation_filter(kind: ReaderKind, process_id: u64, conn: u64) -> String {
    let front = match kind {
        ReaderKind::Stomp => "$STOMP",
        ReaderKind::Amqp | ReaderKind::AmqpGet => "$AMQP",
    };
    format!("{front}.*.{process_id:016x}.{conn}.*.*")
}

/// Returns the connection ID and confirmation number if the run contains a confirmation of an acknowledgement.
pub fn find_confirmation(run: &Run<'_>) -> Option<(u64, u64)> {
    let mut entries = run.entries.iter();
    entries.find_map(|entry| parse_confirmation(run.subject, run.reply(entry), run.body(entry)))
}

/// Parses the connection ID and number of an acknowledgement's confirmation. A confirmation has no body and no reply subject,
/// unlike a no-responders status or an [`InboxNotice`] on the same subject.
fn parse_confirmation(subject: &[u8], reply: &[u8], body: &[u8]) -> Option<(u64, u64)> {
    if !reply.is_empty() || !body.is_empty() {
        return None;
    }
    let mut tokens = std::str::from_utf8(subject).ok()?.rsplit('.');
    let number = tokens.next()?;
    let _reader = tokens.next()?;
    let conn = tokens.next()?;
    Some((conn.parse().ok()?, number.parse().ok()?))
}

/// Whether the inbox belongs to a consumer rather than to a `basic.get`.
#[inline]
pub fn is_consumer_inbox(inbox: &[u8]) -> bool {
    !inbox.starts_with(INBOX_PREFIXES[ReaderKind::AmqpGet as usize].as_bytes())
}

/// Whether the subject is a queue reader's inbox.
pub fn is_inbox(subject: &[u8]) -> bool {
    INBOX_PREFIXES
        .iter()
        .any(|prefix| subject.starts_with(prefix.as_bytes()))
}

/// Publishes the deliveries and statuses of queue consumers to reader inboxes.
pub struct Inboxes {
    node: Arc<Node>,
}

impl Inboxes {
    pub fn new(node: &Arc<Node>) -> Self {
        Self {
            node: Arc::clone(node),
        }
    }

    /// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published): passes publish outcomes to the topic
    /// service.
    pub fn deliver(&self, to: &Target, deliveries: &[Delivery<'_>]) -> DeliveryCapacity {
        let account = self.node.accounts.get_or_create(&to.account);
        let mut injection = Injection::new(&account);
        let mut reply = Vec::new();
        for delivery in deliveries {
            let notice = InboxNotice::Message {
                delivery_id: DeliveryId {
                    seq: delivery.stream_seq,
                    consumer_seq: delivery.consumer_seq,
                    delivery_count: delivery.delivered,
                    leadership: delivery.lead,
                },
                timestamp_ns: delivery.timestamp_ns,
                remaining: delivery.pending,
                was_released: delivery.annotations.is_some(),
            };
            let headers = match delivery.annotations.as_deref() {
                None | Some([]) => Cow::from(delivery.headers),
                Some(annotations) => amqp10::with_annotations(delivery.headers, annotations).into(),
            };
            reply.clear();
            notice.encode(&mut reply);
            injection.push(&to.subject, delivery.subject, &reply, &headers, delivery.payload);
        }
        if self.node.inject(injection).is_queue_full {
            DeliveryCapacity::Full
        } else {
            DeliveryCapacity::Available
        }
    }

    /// Implements [`StreamEvents::status`](mainstem_streams::StreamEvents::status): tells the reader that its pull request has
    /// ended.
    pub fn status(&self, to: &Target, status: &Status) {
        let notice = match status {
            Status::Heartbeat { .. } | Status::FlowControl { .. } => return,
            Status::NoConsumer { .. } | Status::ConsumerDeleted => InboxNotice::NoConsumer,
            Status::Drained => InboxNotice::Drained,
            _ => InboxNotice::RequestEnded,
        };
        let account = self.node.accounts.get_or_create(&to.account);
        let mut injection = Injection::new(&account);
        let mut reply = Vec::new();
        notice.encode(&mut reply);
        injection.push(&to.subject, &to.subject, &reply, b"", b"");
        self.node.inject(injection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_messages_are_not_confirmations() {
        let subject = inbox_of(ReaderKind::Stomp, 1, 7, (2, 5, "a = 1")) + ".9";
        let parse = |reply: &[u8], body: &[u8]| parse_confirmation(subject.as_bytes(), reply, body);
        assert_eq!(parse(b"", b""), Some((7, 9)));
        assert_eq!(parse(b"", b"NATS/1.0 503\r\n\r\n"), None);
        assert_eq!(parse(b"gone", b""), None);
    }

    #[test]
    fn inboxes_encode_priority_and_selector() {
        for (priority, selector) in [(0, ""), (7, ""), (-3, "sp = '. > é'"), (i64::MIN, "a"), (0, "p")] {
            let inbox = inbox_of(ReaderKind::Amqp, 1, 2, (3, priority, selector));
            assert!(is_inbox(inbox.as_bytes()));
            assert_eq!(reader_priority(inbox.as_bytes()), priority);
            assert_eq!(selector_of(inbox.as_bytes()).unwrap_or_default(), selector);
        }
        assert_eq!(reader_priority(b"_INBOX.3p7"), 0);
    }
}
