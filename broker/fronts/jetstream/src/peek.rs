//! Serves `mainstem queue get`, which lists a queue's ready messages without consuming them.
//!
//! A peek is sent as a pull request, so it needs the same permissions and reaches the leader through nodes of any version. Its
//! `batch` is an object, which a leader without this module refuses with status 400 instead of delivering messages: `{"batch":
//! {"peek": 10, "from": [0, 0]}}`.
//!
//! Each message is sent as JSON under its stored subject, so the core applies deny rules as it does to a delivery. A status ends
//! the page: 204 with the next `from` as its payload, 404 at the end of the queue, or 503 if the request should be repeated.

use std::sync::Arc;

use mainstem_core::Injection;
use mainstem_core::account::Account;
use mainstem_streams::error::Error;
use mainstem_streams::{PeekCursor, PeekPage, StreamKind};
use serde::{Deserialize, Serialize};

use super::JetStream;
use super::headers::Builder;
use super::json::info::StoredMessage;

/// Maximum number of concurrent peeks on a node.
pub(super) const MAX_PEEKS: usize = 32;

#[derive(Deserialize)]
struct PeekRequest {
    batch: PeekOptions,
}

#[derive(Deserialize)]
struct PeekOptions {
    peek: usize,
    #[serde(default)]
    from: (usize, u64),
}

#[derive(Serialize)]
struct PeekedMessage {
    message: StoredMessage,
    redelivered: bool,
}

/// Starts a peek if the pull request is one and addresses a queue. Returns whether it took the request.
pub(super) fn try_start(
    jetstream: &Arc<JetStream>,
    account: &Arc<Account>,
    (stream, consumer): (&str, &str),
    reply: &[u8],
    body: &[u8],
) -> bool {
    let (Some(StreamKind::Queue), Ok(PeekRequest { batch }), Some(streams), Some(runtime)) = (
        StreamKind::from_reserved_name(stream),
        serde_json::from_slice(body),
        jetstream.streams(),
        jetstream.hold_buffer.runtime.get(),
    ) else {
        return false;
    };
    let Ok(permit) = Arc::clone(&jetstream.peek_permits).try_acquire_owned() else {
        respond(jetstream, account, reply, Err(Error::TooManyRequests));
        return true;
    };
    let jetstream = Arc::clone(jetstream);
    let account = Arc::clone(account);
    let stream = stream.to_owned();
    let consumer = consumer.to_owned();
    let reply = reply.to_vec();
    runtime.spawn(async move {
        let (rank, seq) = batch.from;
        let from = PeekCursor { rank, seq };
        let page = streams
            .reads()
            .peek(&account.name, &stream, &consumer, from, batch.peek)
            .await;
        respond(&jetstream, &account, &reply, page);
        drop(permit);
    });
    true
}

fn respond(jetstream: &JetStream, account: &Arc<Account>, reply: &[u8], page: Result<PeekPage, Error>) {
    let (code, text, cursor) = match page.as_ref().map(|page| page.next) {
        Ok(Some(PeekCursor { rank, seq })) => (204, "EOB", format!("[{rank},{seq}]")),
        Ok(None) => (404, "No Messages", String::new()),
        Err(Error::NotAvailable) => (503, "Queue Unavailable", String::new()),
        Err(Error::TooManyRequests) => (503, "Too Many Requests", String::new()),
        Err(Error::StreamNotFound | Error::ConsumerNotFound) => (409, "Queue Deleted", String::new()),
        Err(_) => (500, "Storage Failure", String::new()),
    };
    let mut injection = Injection::new(account);
    for (message, redelivered) in page.unwrap_or_default().messages {
        let subject = message.subject.clone();
        let message = StoredMessage::new(message, true);
        // Strings and numbers always serialize.
        let json = serde_json::to_vec(&PeekedMessage { message, redelivered }).unwrap_or_default();
        injection.push(reply, &subject, b"", b"", &json);
    }
    let status = Builder::status(code, text).finish();
    injection.push(reply, reply, b"", &status, cursor.as_bytes());
    jetstream.front.node.inject(injection);
}
