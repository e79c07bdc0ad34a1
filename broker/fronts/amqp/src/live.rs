//! `amq.topic` and live subjects: what is published there with the key `a.b` goes to whoever subscribes to the subject `a.b` now, by any
//! protocol.

use std::rc::Rc;

use mainstem_core::{Conn, Publisher};
use mainstem_queues::topics::{EXCHANGE as TOPIC, subject_of};
use mainstem_streams::StreamRef;

use crate::channel::Mode;
use crate::connection::{Connection, WithClient};
use crate::publish::Content;
use crate::{copies, properties, queue};

/// Gives a message to those who subscribe now. Whether the client may was asked before. Where the client waits until it is stored, these
/// are the streams of users that capture the subject, and get it otherwise.
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: &Content,
) -> Vec<StreamRef> {
    if &*content.exchange != TOPIC {
        return Vec::new();
    }
    let subject = subject_of(&content.key);
    let is_awaited = connection.with_client(|client| {
        let channel = client.channels.get(&number)?;
        Some(matches!(channel.mode, Mode::Confirm(_)))
    });
    let store = connection.local.front.store();
    let store = store.filter(|_| is_awaited.flatten().unwrap_or_default());
    let streams = store.map_or_else(Vec::new, |store| {
        store.captures.streams(&queue::account(connection), &subject)
    });
    let headers = properties::to_block(None, &content.properties);
    let whole = [&headers[..], &content.body].concat();
    copies::without(|| {
        let mut publisher = Publisher::new(&connection.local.worker, conn, &whole, None);
        if !streams.is_empty() {
            publisher = publisher.stored_apart();
        }
        let _ = publisher.publish(&subject, b"", headers.len(), &whole);
    });
    streams
}
