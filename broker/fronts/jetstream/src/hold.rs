//! Pull requests, direct gets and acknowledgements for a stream that nobody answers for at the moment: another node takes the
//! lead of its group, or the link to the one that has it is not there yet. They wait here, and then come in as if they were
//! published again.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::{Injection, Run};
use mainstem_streams::{Place, StreamRef, Streams};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{JetStream, status};

/// What waits at most. What finds no room has no responders.
const ROOM_KIB: usize = 64 << 10;

/// How long somebody is waited for who answers: an election takes one to two seconds.
const PATIENCE: Duration = Duration::from_secs(4);

/// Time between two looks. Two nodes that take each other for the leader must not keep each other busy.
const PAUSE: Duration = Duration::from_millis(5);

/// Where they wait.
pub(super) struct Hold {
    /// Tasks that wait run here; not set: nothing is served yet.
    pub(super) runtime: OnceLock<Handle>,
    room: Arc<Semaphore>,
}

impl Default for Hold {
    fn default() -> Self {
        Self {
            runtime: OnceLock::new(),
            room: Arc::new(Semaphore::new(ROOM_KIB)),
        }
    }
}

/// Messages that wait, all for one stream.
struct Held {
    account: Arc<Account>,
    stream: StreamRef,
    subject: Bytes,
    messages: Injection,
    /// Where their senders wait.
    replies: Vec<Bytes>,
}

impl JetStream {
    /// Has a run wait for whoever answers for its stream next. `false`: it can not wait, and nobody answers.
    pub(super) fn hold(self: &Arc<Self>, account: &Arc<Account>, stream: &str, run: &Run<'_>) -> bool {
        let streams = self.streams();
        let found = streams.and_then(|streams| Some((streams.find(&account.name, stream).ok()?, streams)));
        let (Some((stream, streams)), Some(runtime)) = (found, self.hold.runtime.get()) else {
            return false;
        };
        let held = Held::new(account, stream, run);
        let kib = u32::try_from(held.messages.size_bytes() / 1024 + 1).unwrap_or(u32::MAX);
        let Ok(room) = Arc::clone(&self.hold.room).try_acquire_many_owned(kib) else {
            return false;
        };
        let jetstream = Arc::clone(self);
        runtime.spawn(async move {
            match jetstream.is_answered_for(&streams, &held.stream).await {
                true => drop(jetstream.front.node.inject(held.messages)),
                false => jetstream.give_up(&held),
            }
            drop(room);
        });
        true
    }

    /// Returns when a node that can be reached answers for the stream, or it took too long.
    async fn is_answered_for(&self, streams: &Streams, stream: &StreamRef) -> bool {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            tokio::time::sleep(PAUSE).await;
            match streams.place_when_led(stream).await {
                Place::Here => return true,
                Place::There(node) if self.front.node.is_connected(node) => return true,
                Place::There(_) | Place::Nowhere => {}
            }
        }
        false
    }

    fn give_up(&self, held: &Held) {
        let block = status::no_responders(&held.subject);
        for reply in &held.replies {
            self.send(&held.account, reply, &block, b"");
        }
    }
}

impl Held {
    fn new(account: &Arc<Account>, stream: StreamRef, run: &Run<'_>) -> Self {
        let mut messages = Injection::new(account).captured();
        let mut replies = Vec::new();
        for entry in run.entries {
            let (block, payload) = run.bytes(entry.body).split_at(entry.header_len as usize);
            let reply = run.reply(entry);
            messages.push(run.subject, run.subject, reply, block, payload);
            if !reply.is_empty() {
                replies.push(Bytes::copy_from_slice(reply));
            }
        }
        Self {
            account: Arc::clone(account),
            stream,
            subject: Bytes::copy_from_slice(run.subject),
            messages,
            replies,
        }
    }
}
