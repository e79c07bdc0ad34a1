//! Direct reply-to: a requester receives responses through an inbox of its connection, without a queue.

use std::rc::Rc;
use std::sync::Arc;

use front_common::Connection;
use mainstem_core::account::Account;
use mainstem_core::telemetry::reason;
use mainstem_core::{Conn, Injection, Worker};
use mainstem_message::reply::{self, DIRECT_REPLY_INBOX_PREFIX};
use mainstem_queues::operations::OperationError;
use mainstem_queues::{permissions, topics};
use wire_amqp::ReplyCode;

use super::{Content, PublishError, PublishHost, Route, with_publisher};

/// The pseudo-queue that a requester consumes from, and names in `reply-to`.
pub const PSEUDO_QUEUE: &str = "amq.rabbitmq.reply-to";

fn subject_of(inbox_id: &str) -> String {
    format!("{DIRECT_REPLY_INBOX_PREFIX}{inbox_id}")
}

fn inbox_id_of(key: &[u8]) -> Option<&str> {
    let inbox_id = std::str::from_utf8(key)
        .ok()?
        .strip_prefix(PSEUDO_QUEUE)?
        .strip_prefix('.')?;
    // Validate it strictly, because it becomes part of a subject.
    let is_valid = inbox_id.split('.').count() == 3
        && inbox_id
            .bytes()
            .all(|byte| byte == b'.' || byte.is_ascii_hexdigit());
    is_valid.then_some(inbox_id)
}

/// Subscribes the connection to a new inbox for its channel `number`.
pub fn subscribe(
    worker: &Worker,
    conn: &Rc<Conn>,
    number: u16,
    subscription_id: &[u8],
) -> Result<(), OperationError> {
    // Knowing the address permits replying, so it must not be derivable from another channel's.
    let subject = subject_of(&format!("{:x}.{}.{number}", rand::random::<u64>(), conn.id()));
    let subscribed = worker.subscribe_internal(conn, subject.as_bytes(), None, subscription_id);
    subscribed.map(drop).map_err(|error| {
        let text = format!("cannot subscribe to replies: {error:?}");
        OperationError::new(ReplyCode::RESOURCE_ERROR, text)
    })
}

/// The routing key under which responders reach the inbox of a [subscription](subscribe), if that exists.
pub fn address(conn: &Conn, subscription_id: &[u8]) -> Option<String> {
    let inbox = conn.subscription(subscription_id)?;
    let inbox_id = inbox
        .filter()
        .strip_prefix(DIRECT_REPLY_INBOX_PREFIX.as_bytes())?;
    Some(format!("{PSEUDO_QUEUE}.{}", String::from_utf8_lossy(inbox_id)))
}

/// Whether `name` is a direct reply-to address that a declaration reports as existing. Clients declare the pseudo-queue to detect
/// the feature, and responders declare a reply address to check that the requester is still there.
pub fn queue_exists(account: &Account, name: &str) -> bool {
    name == PSEUDO_QUEUE
        || reply::topic_key(name.as_bytes()).is_some()
        || inbox_id_of(name.as_bytes())
            .is_some_and(|inbox_id| account.has_named_interest(subject_of(inbox_id).as_bytes()))
}

/// Turns a response to another protocol's reply subject into a publish to `amq.topic`.
pub fn resolve_subject(route: &mut Route) {
    if route.exchange.is_empty()
        && let Some(key) = reply::topic_key(&route.key)
    {
        route.exchange = topics::EXCHANGE.into();
        route.key = key.into();
    }
}

/// The subject of the inbox that the message responds to, if it is a direct reply.
pub fn inbox_of(route: &Route) -> Option<String> {
    if route.exchange.is_empty() {
        inbox_id_of(&route.key).map(subject_of)
    } else {
        None
    }
}

/// Publishes a response to its [inbox](inbox_of). Returns false if the requester has left.
pub fn publish<H: PublishHost>(
    connection: &Connection<H>,
    inbox: &str,
    content: &mut Content,
) -> Result<bool, PublishError> {
    let inbox = inbox.as_bytes();
    let account = with_publisher(connection, |_, principal| {
        permissions::reply(principal, inbox)?;
        Ok(Arc::clone(principal.account()))
    })?;
    if !account.has_named_interest(inbox) {
        content.receive.lose(reason::UNROUTABLE);
        return Ok(false);
    }
    let headers = content.header_block(Some(("", &content.route.key)));
    let mut injection = Injection::new(&account);
    injection.push(inbox, inbox, b"", &content.receive.extend(headers), &content.body);
    connection.local.front.node.inject(injection);
    connection.count_traffic(|traffic| traffic.in_msgs += 1);
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_addresses_are_replies() {
        assert_eq!(inbox_id_of(b"amq.rabbitmq.reply-to.1f.2.3"), Some("1f.2.3"));
        for key in [
            "amq.rabbitmq.reply-to",
            "amq.rabbitmq.reply-to.1.2",
            "amq.rabbitmq.reply-to.>.2.3",
            "q",
        ] {
            assert_eq!(inbox_id_of(key.as_bytes()), None, "{key}");
        }
    }
}
