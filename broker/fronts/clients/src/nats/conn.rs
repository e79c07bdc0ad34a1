//! The client's connection on a worker.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::telemetry::{Client, HttpContext};
use mainstem_core::{BufferPool, ConnIo, DisconnectReason, Encoder, Entry, Outbound, Run, RunSelection};
use mainstem_message::{nats, reply};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{Notify, oneshot};

use crate::{Inbox, Message, text};

// First byte of a subscription ID, which identifies the subscription's purpose.
pub(super) const LIVE_PREFIX: u8 = b'l';
pub(super) const PULL_PREFIX: u8 = b'p';
pub(super) const RESPONSE_PREFIX: u8 = b'r';

pub(super) const NO_RESPONDERS: &str = "503";

/// State shared between the client and its connection on the worker.
pub(super) struct Shared {
    pub(super) inbox: Inbox,
    pub(super) arrived: Notify,
    /// Pending requests by reply subject.
    pub(super) requests: Mutex<HashMap<Vec<u8>, Request>>,
    pub(super) http_context: Mutex<Option<HttpContext>>,
}

pub(super) struct Request {
    pub(super) response: oneshot::Sender<Message>,
    /// Accept only a PubAck or a status. Subscribers also see the reply subject of a JetStream publish, and their responses are
    /// ignored.
    pub(super) expects_pub_ack: bool,
}

/// The code and description of a status message.
pub(super) fn status(message: &Message) -> Option<&str> {
    message.properties.get("status")?.as_str()
}

pub(super) struct ClientIo(pub(super) Arc<Shared>);

impl ClientIo {
    fn complete_request(&self, to: &[u8], message: Message) {
        let is_pub_ack = || {
            status(&message).is_some()
                || mainstem_text::json::from_slice::<Value>(&message.payload).is_ok_and(|ack| {
                    ack["seq"].is_u64() && ack["stream"].is_string() || ack["error"]["err_code"].is_u64()
                })
        };
        let mut requests = self.0.requests.lock();
        if requests
            .get(to)
            .is_some_and(|request| !request.expects_pub_ack || is_pub_ack())
            && let Some(request) = requests.remove(to)
        {
            let _ = request.response.send(message);
        }
    }

    fn deliver(&self, message: Message) {
        self.0.inbox.push(message);
        self.0.arrived.notify_one();
    }
}

impl ConnIo for ClientIo {
    fn select(&self, run: &Run<'_>, id: &[u8], _own: bool, _out: &mut Vec<u8>) -> RunSelection {
        for entry in run.entries {
            let message = decode(run, entry);
            match id {
                [RESPONSE_PREFIX, .., b'*'] => self.complete_request(run.subject, message),
                // A stored message arrives under its original subject, so take the inbox from the subscription ID.
                [RESPONSE_PREFIX, inbox @ ..] => self.complete_request(inbox, message),
                [PULL_PREFIX, ..] => self.deliver(Message {
                    sequence: Some(0),
                    ..message
                }),
                _ => self.deliver(message),
            }
        }
        RunSelection::Written(run.entries.len())
    }

    fn client(&self) -> Client {
        Client {
            protocol: "nats",
            ..Client::default()
        }
    }

    fn http_context(&self) -> Option<HttpContext> {
        self.0.http_context.lock().clone()
    }

    fn no_responders(&self, _subject: &[u8], reply: &[u8]) {
        let mut message = Message::default();
        message.set_property("status", Some(NO_RESPONDERS));
        self.complete_request(reply, message);
    }

    // `select` takes every message, so the core never buffers output for this connection.
    fn flush(&self, _: &mut Outbound, _: &mut BufferPool) {}

    fn disconnect(&self, _: DisconnectReason) {}
}

pub(super) struct NoFrames;

impl Encoder for NoFrames {
    fn run(&self, _: &mut Vec<u8>, _: &Run<'_>, _: &[u8]) {}

    fn head(&self, _: &mut Vec<u8>, _: &Run<'_>, _: &Entry, _: &[u8]) -> usize {
        0
    }

    fn tail(&self) -> &'static [u8] {
        b""
    }
}

fn decode(run: &Run<'_>, entry: &Entry) -> Message {
    let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
    let to = run.reply(entry);
    let headers = nats::decode(block);
    let mut message = Message {
        address: text(run.subject),
        subject: Some(run.subject.to_vec()),
        reply: (!to.is_empty()).then(|| text(reply::correlate(block, to).as_deref().unwrap_or(to))),
        headers: mainstem_record::headers::lines(&headers)
            .map(|(name, value)| (text(name), text(value)))
            .collect(),
        payload: Bytes::copy_from_slice(payload),
        ..Message::default()
    };
    message.set_property(
        "status",
        headers
            .strip_prefix(b"NATS/1.0 ")
            .and_then(|rest| rest.split(|byte| *byte == b'\r').next())
            .map(text),
    );
    message
}
