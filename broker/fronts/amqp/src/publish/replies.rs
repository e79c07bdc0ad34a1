//! Direct reply-to: a requester receives responses on its channel, without a queue.

use std::rc::Rc;

use front_queues::publish::Content;
use front_queues::publish::replies::{self, PSEUDO_QUEUE};
use mainstem_core::{Conn, Run, RunSelection};
use mainstem_message::amqp::DecodedMessage;
use wire_amqp::{BasicConsumeOk, BasicDeliver, Properties, ShortBytes, encode};

use crate::connection::{Connection, WithClient, send_method};
use crate::consume::deliver::write_message;
use crate::consume::encoder::SubscriptionId;
use crate::error::Refusal;
use crate::publish::{self, to_refusal};
use crate::session::channel::Mode;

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
    let id = SubscriptionId::Replies(number).encode();
    replies::subscribe(&connection.local.worker, conn, number, &id)?;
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
    let key = replies::address(conn, &SubscriptionId::Replies(number).encode())
        .ok_or_else(|| Refusal::precondition("fast reply consumer does not exist"))?;
    properties.reply_to = Some(ShortBytes(key.as_bytes()));
    let mut raw = Vec::new();
    encode::properties(&mut raw, &properties);
    content.properties = raw;
    Ok(())
}

/// Publishes a response to the requester's inbox, and confirms it.
pub(crate) fn publish_reply(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    inbox: &str,
    content: &mut Content,
) -> Result<(), Refusal> {
    let published = replies::publish(connection, inbox, content);
    if !published.map_err(|error| to_refusal(connection, conn, error))? {
        publish::send(connection, conn, number, content, None);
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
