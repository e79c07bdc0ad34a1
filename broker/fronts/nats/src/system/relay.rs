//! Forwards `$SYS` requests from the requester's node to the other nodes, on internal subjects of the system account.
//!
//! The message has the request's reply subject. Its payload is the [`Request`] as one line of JSON, followed by the request's body.
//! A node that lacks these services has no interest in the subjects, and gets nothing.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::{ImportContext, Injection, Run, Source, Tap};

use super::Context;
use super::queues::RequestQueues;
use super::request::Request;

const TO_ALL: &str = "$MAINSTEM.SYSREQ.ALL";

fn subject_of(server_id: &str) -> String {
    format!("$MAINSTEM.SYSREQ.SERVER.{server_id}")
}

pub(super) fn install(context: &Context, queues: &Arc<RequestQueues>) {
    let tap: Arc<dyn Tap> = Arc::new(RelayTap(Arc::clone(queues)));
    for subject in [TO_ALL, &subject_of(&context.front.server_id)] {
        context.account.add_tap(subject.as_bytes(), Arc::clone(&tap));
    }
}

/// Whether `server_id` belongs to this node or to a connected node.
pub(super) fn is_known(system: &Account, server_id: &str) -> bool {
    system.has_receivers(subject_of(server_id).as_bytes())
}

/// Sends a request to the server with this ID, or else to all others.
pub(super) fn send(context: &Context, server_id: Option<&str>, request: &Request, body: &[u8]) {
    let subject = server_id.map_or_else(|| TO_ALL.to_owned(), subject_of);
    let subject = subject.as_bytes();
    if context.account.has_interest(subject) {
        // Strings and booleans always serialize.
        let head = serde_json::to_vec(request).unwrap_or_default();
        let mut injection = Injection::new(&context.account).deliver_to_taps();
        injection.push(
            subject,
            subject,
            &request.reply,
            b"",
            &[&head, &b"\n"[..], body].concat(),
        );
        context.front.node.inject(injection);
    }
}

struct RelayTap(Arc<RequestQueues>);

impl Tap for RelayTap {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        for entry in run.entries.iter().filter(|_| source.node != 0) {
            let mut parts = run.body(entry).splitn(2, |byte| *byte == b'\n');
            match serde_json::from_slice(parts.next().unwrap_or_default()) {
                Ok(request) => self.0.push(Request {
                    reply: Bytes::copy_from_slice(run.reply(entry)),
                    body: parts.next().map(Bytes::copy_from_slice),
                    ..request
                }),
                Err(error) => tracing::warn!(peer = source.node, "malformed system request: {error}"),
            }
        }
    }

    fn is_shared(&self) -> bool {
        true
    }
}
