//! Direct reply-to: a requester receives responses on its channel, without a queue.

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_core::{Conn, Injection, Picked, Run};
use mainstem_message::amqp::{self, Stored};
use mainstem_message::reply::{self, DIRECT_INBOX};
use mainstem_queues::{permissions, topics};
use wire_amqp::{BasicConsumeOk, BasicDeliver, Properties, ReplyCode, ShortBytes, encode};

use crate::connection::{Connection, WithClient, say};
use crate::consume::deliver::write_message;
use crate::consume::encoder::Id;
use crate::error::Refusal;
use crate::publish::authorization;
use crate::publish::{self, Content};
use crate::session::channel::Mode;

/// The pseudo-queue that a requester consumes from, and names in `reply-to`.
pub(crate) const NAME: &str = "amq.rabbitmq.reply-to";

fn subject_of(place: &str) -> String {
    format!("{DIRECT_INBOX}{place}")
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
    let has_one = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        let has_one = channel.replies.is_some();
        channel.replies.get_or_insert_with(|| tag.clone());
        Some(has_one)
    });
    if has_one.flatten().unwrap_or_default() {
        return Err(Refusal::precondition("reply consumer already set"));
    }
    // Knowing the address permits replying, so it must not be derivable from another channel's.
    let subject = subject_of(&format!("{:x}.{}.{number}", rand::random::<u64>(), conn.id()));
    let id = Id::Replies(number).write();
    let worker = &connection.local.worker;
    let subscribed = worker.subscribe_internal(conn, subject.as_bytes(), None, &id);
    subscribed.map_err(|error| {
        let text = format!("cannot subscribe to replies: {error:?}");
        Refusal::new(ReplyCode::RESOURCE_ERROR, text)
    })?;
    if !no_wait {
        say(connection, conn, number, BasicConsumeOk { consumer_tag: &tag });
    }
    Ok(())
}

/// Cancels the channel's reply consumer if it has this tag.
pub(crate) fn cancel(connection: &Connection, conn: &Rc<Conn>, number: u16, tag: &str) {
    let is_it = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        channel.replies.take_if(|of| **of == *tag)
    });
    if is_it.flatten().is_some() {
        end(connection, conn, number);
    }
}

/// Removes the channel's reply subscription.
pub(crate) fn end(connection: &Connection, conn: &Rc<Conn>, number: u16) {
    if let Some(subscription) = conn.subscription(&Id::Replies(number).write()) {
        connection.local.worker.unsubscribe(&subscription);
    }
}

/// Replaces the pseudo-queue in `reply-to` with the address of the channel's reply inbox.
pub(crate) fn name_sender(conn: &Rc<Conn>, number: u16, content: &mut Content) -> Result<(), Refusal> {
    let mut properties = Properties::parse(&content.properties).unwrap_or_default();
    if properties.reply_to != Some(ShortBytes(NAME.as_bytes())) {
        return Ok(());
    }
    let inbox = conn.subscription(&Id::Replies(number).write());
    let Some(place) = inbox
        .as_ref()
        .and_then(|inbox| inbox.filter().strip_prefix(DIRECT_INBOX.as_bytes()))
    else {
        return Err(Refusal::precondition("fast reply consumer does not exist"));
    };
    let key = format!("{NAME}.{}", String::from_utf8_lossy(place));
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

fn place_of(key: &[u8]) -> Option<&str> {
    let place = std::str::from_utf8(key)
        .ok()?
        .strip_prefix(NAME)?
        .strip_prefix('.')?;
    // Validate it strictly, because it becomes part of a subject.
    let is_one =
        place.split('.').count() == 3 && place.bytes().all(|byte| byte == b'.' || byte.is_ascii_hexdigit());
    is_one.then_some(place)
}

/// Whether declaring this name succeeds: clients probe for the feature, and responders for their requester.
pub(crate) fn exists(account: &Account, name: &str) -> bool {
    name == NAME
        || reply::topic_key(name.as_bytes()).is_some()
        || place_of(name.as_bytes())
            .is_some_and(|place| account.has_named_interest(subject_of(place).as_bytes()))
}

/// Whether the routing key is a direct reply-to address.
pub(crate) fn is_reply(key: &[u8]) -> bool {
    place_of(key).is_some()
}

/// Publishes a response to the requester's inbox.
pub(crate) fn answer(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: &Content,
) -> Result<(), Refusal> {
    let account = connection.with_client(|client| Arc::clone(client.principal.account()));
    let (Some(account), Some(place)) = (account, place_of(&content.key)) else {
        return Ok(());
    };
    let subject = subject_of(place);
    authorization::check(connection, |who| permissions::reply(who, subject.as_bytes()))?;
    match account.has_named_interest(subject.as_bytes()) {
        true => {
            let headers = amqp::encode(Some(("", &content.key)), &content.properties);
            let mut injection = Injection::new(&account);
            injection.push(
                subject.as_bytes(),
                subject.as_bytes(),
                b"",
                &headers,
                &content.body,
            );
            connection.local.front.node.inject(injection);
            connection.count(|traffic| traffic.in_msgs += 1);
        }
        false => publish::send(connection, conn, number, content, &[], None),
    }
    connection.with_client(|client| {
        if let Some(channel) = client.channels.get_mut(&number)
            && let Mode::Confirm(confirms) = &mut channel.mode
        {
            let publish = confirms.next();
            confirms.done(publish, false);
        }
    });
    Ok(())
}

/// Writes the responses that arrived for a channel.
pub(crate) fn arrive(connection: &Connection, run: &Run<'_>, number: u16, out: &mut Vec<u8>) -> Picked {
    let Ok(mut session) = connection.session.try_borrow_mut() else {
        return Picked::Written(0);
    };
    let Some(client) = session.client.as_deref_mut() else {
        return Picked::Written(0);
    };
    let Some(channel) = client.channels.get_mut(&number) else {
        return Picked::Written(0);
    };
    let Some(consumer_tag) = &channel.replies else {
        return Picked::Written(0);
    };
    for entry in run.entries {
        channel.last_tag += 1;
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        let stored = Stored::read(block, "");
        let carrier = BasicDeliver {
            consumer_tag,
            delivery_tag: channel.last_tag,
            redelivered: false,
            exchange: ShortBytes(b""),
            routing_key: ShortBytes(&stored.routing_key),
        };
        let message = (&stored.properties[..], payload);
        write_message(out, (number, carrier.into()), message, client.max_frame_bytes);
    }
    Picked::Written(run.entries.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_places_of_clients_are_answered() {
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
