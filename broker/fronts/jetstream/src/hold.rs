//! Holds pull requests, direct gets and acknowledgements while their stream has no reachable leader, because of an election or a
//! link that is not up yet. Once there is a leader, they are injected again as if newly published.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::{Injection, Run};
use mainstem_streams::{LeaderLocation, StreamRef, Streams};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{JetStream, status};

/// Limit on the total size of held messages. Messages beyond it get "no responders".
const MAX_HELD_KIB: usize = 64 << 10;

/// Time limit for waiting for a leader. An election takes one to two seconds.
const LEADER_TIMEOUT: Duration = Duration::from_secs(4);

/// Delay before each check, so that two nodes that each take the other for the leader do not bounce messages in a busy loop.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The runtime and the memory budget for held messages.
pub(super) struct HoldBuffer {
    /// Runs the waiting tasks. Unset until JetStream is opened.
    pub(super) runtime: OnceLock<Handle>,
    budget_kib: Arc<Semaphore>,
}

impl Default for HoldBuffer {
    fn default() -> Self {
        Self {
            runtime: OnceLock::new(),
            budget_kib: Arc::new(Semaphore::new(MAX_HELD_KIB)),
        }
    }
}

/// A run of messages that waits for one stream's leader.
struct HeldRun {
    account: Arc<Account>,
    stream: StreamRef,
    subject: Bytes,
    messages: Injection,
    /// Reply subjects, for sending "no responders" on timeout.
    replies: Vec<Bytes>,
}

impl JetStream {
    /// Holds a run until its stream has a reachable leader. Returns false if the stream is unknown or the budget is exhausted.
    pub(super) fn hold_until_leader(
        self: &Arc<Self>,
        account: &Arc<Account>,
        stream: &str,
        run: &Run<'_>,
    ) -> bool {
        let streams = self.streams();
        let found = streams.and_then(|streams| Some((streams.find(&account.name, stream).ok()?, streams)));
        let (Some((stream, streams)), Some(runtime)) = (found, self.hold_buffer.runtime.get()) else {
            return false;
        };
        let held = HeldRun::new(account, stream, run);
        let kib = u32::try_from(held.messages.size_bytes() / 1024 + 1).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(&self.hold_buffer.budget_kib).try_acquire_many_owned(kib) else {
            return false;
        };
        let jetstream = Arc::clone(self);
        runtime.spawn(async move {
            if jetstream.wait_for_leader(&streams, &held.stream).await {
                jetstream.front.node.inject(held.messages);
            } else {
                jetstream.abandon_held(&held);
            }
            drop(permit);
        });
        true
    }

    /// Waits until the stream has a reachable leader. Returns false on timeout.
    async fn wait_for_leader(&self, streams: &Streams, stream: &StreamRef) -> bool {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        while Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            match streams.cluster().await_leader_location(stream).await {
                LeaderLocation::Local => return true,
                LeaderLocation::Remote(node) if self.front.node.is_connected(node) => return true,
                LeaderLocation::Remote(_) | LeaderLocation::Unknown => {}
            }
        }
        false
    }

    fn abandon_held(&self, held: &HeldRun) {
        let block = status::no_responders(&held.subject);
        for reply in &held.replies {
            self.send(&held.account, reply, &block, b"");
        }
    }
}

impl HeldRun {
    fn new(account: &Arc<Account>, stream: StreamRef, run: &Run<'_>) -> Self {
        let mut messages = Injection::new(account).deliver_to_taps().without_imports();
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
