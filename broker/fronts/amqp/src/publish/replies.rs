//! Direct reply-to: a requester receives responses on its channel, without a queue.

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_core::telemetry::reason;
use mainstem_core::{Conn, Injection, Run, RunSelection};
use mainstem_message::amqp::{self, DecodedMessage};
use mainstem_message::reply::{self, DIRECT_REPLY_INBOX_PREFIX};
use mainstem_queues::{permissions, topics};
use wire_amqp::{BasicConsumeOk, BasicDeliver, Properties, ReplyCode, ShortBytes, encode};

use crate::connection::{Connection, WithClient, send_method};
use crate::consume::deliver::write_message;
use crate::consume::encoder::SubscriptionId;
use crate::error::Refusal;
use crate::publish::authorization;
use crate::publish::{self, Content};
use crate::session::channel::Mode;

/// The pseudo-queue that a requester consumes from, and names in `reply-to`.
pub(crate) const PSEUDO_QUEUE: &str = "amq.rabbitmq.reply-to";

fn subject_of(inbox_id: &str) -> String {
    format!("{DIRECT_REPLY_INBOX_PREFIX}{inbox_id}")
}

pub(crate) fn consume(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    (tag, no_ack, no_wait): (Box<str>, bool, bool),
) -> Result<(), Refusal> {
    if !no_ack {
        return Err(Refusal::precondition("reply consumer cannot acknowledge"));
    }
    let has_consumer = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        let has_consumer = channel.replies.is_some();
        channel.replies.get_or_insert_with(|| tag.clone());
        Some(has_consumer)
    });
    if has_consumer.flatten().unwrap_or_default() {
        return Err(Refusal::precondition("reply consumer already set"));
    }
    // Knowing the address permits replying, so it must not be derivable from another channel's.
    let subject = subject_of(&format!("{:x}.{}.{number}", rand::random::<u64>(), conn.id()));
    let id = SubscriptionId::Replies(number).encode();
    let worker = &connection.local.worker;
    let subscribed = worker.subscribe_internal(conn, subject.as_bytes(), None, &id);
    subscribed.map_err(|error| {
        let text = format!("cannot subscribe to replies: {error:?}");
        Refusal::new(ReplyCode::RESOURCE_ERROR, text)
    })?;
    if !no_wait {
        send_method(connection, conn, number, BasicConsumeOk { consumer_tag: &tag });
    }
    Ok(())
}

/// Cancels the channel's reply consumer if it has this tag.
pub(crate) fn cancel(connection: &Connection, conn: &Rc<Conn>, number: u16, tag: &str) {
    let removed = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        channel.replies.take_if(|current| **current == *tag)
    });
    if removed.flatten().is_some() {
        unsubscribe_replies(connection, conn, number);
    }
}

/// Removes the channel's reply subscription.
pub(crate) fn unsubscribe_replies(connection: &Connection, conn: &Rc<Conn>, number: u16) {
    if let Some(subscription) = conn.subscription(&SubscriptionId::Replies(number).encode()) {
        connection.local.worker.unsubscribe(&subscription);
    }
}

/// Replaces the pseudo-queue in `reply-to` with the address of the channel's reply inbox.
pub(crate) fn set_reply_address(conn: &Rc<Conn>, number: u16, content: &mut Content) -> Result<(), Refusal> {
    let mut properties = Properties::parse(&content.properties).unwrap_or_default();
    if properties.reply_to != Some(ShortBytes(PSEUDO_QUEUE.as_bytes())) {
        return Ok(());
    }
    let inbox = conn.subscription(&SubscriptionId::Replies(number).encode());
    let Some(inbox_id) = inbox
        .as_ref()
        .and_then(|inbox| inbox.filter().strip_prefix(DIRECT_REPLY_INBOX_PREFIX.as_bytes()))
    else {
        return Err(Refusal::precondition("fast reply consumer does not exist"));
    };
    let key = format!("{PSEUDO_QUEUE}.{}", String::from_utf8_lossy(inbox_id));
    properties.reply_to = Some(ShortBytes(key.as_bytes()));
    let mut raw = Vec::new();
    encode::properties(&mut raw, &properties);
    content.properties = raw;
    Ok(())
}

/// Turns a response to another protocol's reply subject into a publish to `amq.topic`.
pub(crate) fn resolve_subject(content: &mut Content) {
    if content.exchange.is_empty()
        && let Some(key) = reply::topic_key(&content.key)
    {
        content.exchange = topics::EXCHANGE.into();
        content.key = key.into();
    }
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

/// Whether `name` is a direct reply-to address that `queue.declare` reports as existing. Clients declare the pseudo-queue to
/// detect the feature, and responders declare a reply address to check that the requester is still there.
pub(crate) fn reply_queue_exists(account: &Account, name: &str) -> bool {
    name == PSEUDO_QUEUE
        || reply::topic_key(name.as_bytes()).is_some()
        || inbox_id_of(name.as_bytes())
            .is_some_and(|inbox_id| account.has_named_interest(subject_of(inbox_id).as_bytes()))
}

/// Whether the routing key is a direct reply-to address.
pub(crate) fn is_reply(key: &[u8]) -> bool {
    inbox_id_of(key).is_some()
}

/// Publishes a response to the requester's inbox.
pub(crate) fn publish_reply(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: &mut Content,
) -> Result<(), Refusal> {
    let account = connection.with_client(|client| Arc::clone(client.principal.account()));
    let (Some(account), Some(inbox_id)) = (account, inbox_id_of(&content.key)) else {
        return Ok(());
    };
    let subject = subject_of(inbox_id);
    authorization::check(connection, |principal| {
        permissions::reply(principal, subject.as_bytes())
    })?;
    if account.has_named_interest(subject.as_bytes()) {
        let headers = content
            .receive
            .extend(amqp::encode(Some(("", &content.key)), &content.properties));
        let mut injection = Injection::new(&account);
        injection.push(
            subject.as_bytes(),
            subject.as_bytes(),
            b"",
            &headers,
            &content.body,
        );
        connection.local.front.node.inject(injection);
        connection.count_traffic(|traffic| traffic.in_msgs += 1);
    } else {
        content.receive.lose(reason::UNROUTABLE);
        publish::send(connection, conn, number, content, &[], None);
    }
    connection.with_client(|client| {
        if let Some(channel) = client.channels.get_mut(&number)
            && let Mode::Confirm(confirms) = &mut channel.mode
        {
            let publish = confirms.register_publish();
            confirms.record_outcome(publish, false);
        }
    });
    Ok(())
}

/// Writes the responses that arrived for a channel.
pub(crate) fn on_replies(
    connection: &Connection,
    run: &Run<'_>,
    number: u16,
    out: &mut Vec<u8>,
) -> RunSelection {
    let Ok(mut session) = connection.session.try_borrow_mut() else {
        return RunSelection::Written(0);
    };
    let Some(client) = session.client.as_deref_mut() else {
        return RunSelection::Written(0);
    };
    let Some(channel) = client.channels.get_mut(&number) else {
        return RunSelection::Written(0);
    };
    let Some(consumer_tag) = &channel.replies else {
        return RunSelection::Written(0);
    };
    for entry in run.entries {
        channel.last_tag += 1;
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        let stored = DecodedMessage::read(block, "");
        let method = BasicDeliver {
            consumer_tag,
            delivery_tag: channel.last_tag,
            redelivered: false,
            exchange: ShortBytes(b""),
            routing_key: ShortBytes(&stored.routing_key),
        };
        let message = (&stored.properties[..], payload);
        write_message(out, (number, method.into()), message, client.max_frame_bytes);
    }
    RunSelection::Written(run.entries.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_well_formed_addresses_are_replies() {
        assert!(is_reply(b"amq.rabbitmq.reply-to.1f.2.3"));
        for key in [
            "amq.rabbitmq.reply-to",
            "amq.rabbitmq.reply-to.1.2",
            "amq.rabbitmq.reply-to.>.2.3",
            "q",
        ] {
            assert!(!is_reply(key.as_bytes()), "{key}");
        }
    }
}
