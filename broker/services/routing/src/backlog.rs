//! Ordered buffer for messages that cannot be dispatched on their publisher's thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mainstem_core::config::allowances::PENDING_WRITES;
use mainstem_streams::{Error, GetMessage, StreamRef};
use parking_lot::Mutex;

use crate::dispatch::flush;
use crate::message::OwnedMessage;
use crate::outcomes::Waiter;
use crate::pressure::LocalClient;
use crate::{Message, Routes};

/// Per-account buffered bytes at which publishers are paused, and at which messages are refused.
const PAUSE_BYTES: usize = 16 << 20;
const REFUSE_BYTES: usize = 64 << 20;
const PER_MESSAGE_OVERHEAD_BYTES: usize = 256;
/// Messages dispatched before yielding to other tasks.
const DISPATCH_BATCH: usize = 1024;

/// A message that counts against its account's buffer.
pub(crate) struct BufferedMessage {
    pub(crate) routes: Arc<Routes>,
    pub(crate) message: OwnedMessage,
    client: Option<LocalClient>,
    bytes: usize,
    is_early: bool,
}

impl Drop for BufferedMessage {
    fn drop(&mut self) {
        self.routes
            .buffered_bytes
            .fetch_sub(self.bytes, Ordering::Relaxed);
        self.routes
            .early_publishes
            .fetch_sub(self.is_early.into(), Ordering::Relaxed);
    }
}

#[derive(Default)]
pub(crate) struct Backlog {
    queue: Mutex<VecDeque<(BufferedMessage, Waiter<'static>)>>,
    /// A task is draining the queue. Changes only under its lock.
    is_active: AtomicBool,
}

impl Backlog {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }
}

type BacklogSelector = fn(&Routes) -> &Backlog;

impl BufferedMessage {
    /// Replaces a duplicate with the message that its stream stored, since their contents may differ. Returns `None` if this
    /// node cannot read it.
    async fn replace_with_original(&mut self, stream: &StreamRef, seq: u64) -> Option<()> {
        let streams = self.routes.shared.streams()?;
        let account = stream.account();
        let name = stream.name();
        if streams.reads().bounds(account, name).ok()?.last_seq < seq {
            streams.reads().catch_up(account, name).await.ok()?;
        }
        let stored = streams
            .reads()
            .get_message_local(account, name, &GetMessage::Seq(seq))
            .await
            .ok()?;
        let original = Message {
            subject: &stored.subject,
            headers: &stored.headers,
            payload: &stored.payload,
            ..self.message.as_message()
        };
        *self = self.routes.buffer(&original, self.client, self.is_early).ok()?;
        Some(())
    }

    pub(crate) fn enqueue(self, select: BacklogSelector, waiter: Waiter<'static>) {
        let routes = Arc::clone(&self.routes);
        let backlog = select(&routes);
        let mut queue = backlog.queue.lock();
        queue.push_back((self, waiter));
        if !backlog.is_active.swap(true, Ordering::AcqRel) {
            routes.shared.runtime.spawn(Arc::clone(&routes).drain(select));
        }
    }
}

impl Routes {
    /// Copies a message and charges its size to the account's buffer. `is_early` marks a publish that arrived while the routing
    /// table was not current, and counts it in [`Routes::early_publishes`].
    pub(crate) fn buffer(
        self: &Arc<Self>,
        message: &Message<'_>,
        client: Option<LocalClient>,
        is_early: bool,
    ) -> Result<BufferedMessage, Error> {
        if self.buffered_bytes.load(Ordering::Relaxed) >= REFUSE_BYTES {
            return Err(Error::TooManyRequests);
        }
        let bytes = message.bytes() + PER_MESSAGE_OVERHEAD_BYTES;
        self.buffered_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.early_publishes.fetch_add(is_early.into(), Ordering::Relaxed);
        Ok(BufferedMessage {
            routes: Arc::clone(self),
            message: OwnedMessage::new(message),
            client,
            bytes,
            is_early,
        })
    }

    /// Whether publishers of buffered messages should pause.
    pub(crate) fn is_congested(&self) -> bool {
        self.buffered_bytes.load(Ordering::Relaxed) >= PAUSE_BYTES.min(PENDING_WRITES.limit() / 2)
    }

    async fn drain(self: Arc<Self>, select: BacklogSelector) {
        let backlog = select(&self);
        loop {
            // Take the messages before checking the table, which must be current at some point after they arrived.
            let mut taken = {
                let mut queue = backlog.queue.lock();
                if queue.is_empty() {
                    return backlog.is_active.store(false, Ordering::Release);
                }
                std::mem::take(&mut *queue)
            };
            for (buffered, waiter) in &mut taken {
                if let Waiter::PubAck { stream, stored, .. } = waiter
                    && stored.duplicate
                {
                    buffered.replace_with_original(stream, stored.seq).await;
                }
            }
            let ready = if !taken.iter().any(|(_, waiter)| waiter.is_some()) {
                Ok(())
            } else if std::ptr::eq(backlog, &self.held) {
                self.ready_with_streams().await
            } else {
                self.ready().await
            };
            while !taken.is_empty() {
                for (buffered, waiter) in taken.drain(..taken.len().min(DISPATCH_BATCH)) {
                    match &ready {
                        Err(error) if waiter.is_some() => {
                            self.refuse(&buffered.message.as_message(), waiter, error.clone())
                        }
                        _ => self.dispatch_or_complete(
                            &buffered.message.as_message(),
                            waiter,
                            buffered.client,
                            None,
                        ),
                    }
                }
                flush();
                tokio::task::yield_now().await;
            }
        }
    }
}
