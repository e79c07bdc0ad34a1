//! Holds pull requests, direct gets and acknowledgements while their stream has no reachable leader, because of an election or a
//! link that is not up yet. Once there is a leader, they are injected again as if newly published.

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

/// Limit on the total size of held messages. Messages beyond it get "no responders".
const ROOM_KIB: usize = 64 << 10;

/// Time limit for waiting for a leader. An election takes one to two seconds.
const PATIENCE: Duration = Duration::from_secs(4);

/// Delay before each check, so that two nodes that each take the other for the leader do not bounce messages in a busy loop.
const PAUSE: Duration = Duration::from_millis(5);

/// The runtime and the memory budget for held messages.
pub(super) struct Hold {
    /// Runs the waiting tasks. Unset until JetStream is opened.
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

/// A run of messages that waits for one stream's leader.
struct Held {
    account: Arc<Account>,
    stream: StreamRef,
    subject: Bytes,
    messages: Injection,
    /// Reply subjects, for sending "no responders" on timeout.
    replies: Vec<Bytes>,
}

impl JetStream {
    /// Holds a run until its stream has a reachable leader. Returns false if the stream is unknown or the budget is exhausted.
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

    /// Waits until the stream has a reachable leader. Returns false on timeout.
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
