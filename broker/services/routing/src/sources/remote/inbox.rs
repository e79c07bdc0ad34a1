//! The subscriptions of a remote mirror or source, on an in-process connection that has no socket.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::{
    BufferPool, Conn, ConnIo, DisconnectReason, Encoder, Entry, Node, Outbound, Run, RunSelection, leaf,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::route::Route;
use crate::sources::feed::FeedError;

/// Maximum bytes that wait in one inbox: twice nats-server's flow control window.
const MAX_BYTES: usize = 64 << 20;
const FRAME_OVERHEAD_BYTES: usize = size_of::<Frame>();

thread_local! {
    /// This worker thread's inbox connections. They are not registered with the worker, so they do not count as clients.
    static CONNS: RefCell<HashMap<u64, Rc<Conn>>> = RefCell::default();
}

/// What an inbox subscribes to: API responses, or the consumer's deliveries.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Channel {
    Responses,
    Deliveries,
}

pub(super) struct Frame {
    pub(super) channel: Channel,
    pub(super) subject: Bytes,
    pub(super) reply: Bytes,
    pub(super) headers: Bytes,
    pub(super) payload: Bytes,
    /// Reserves the frame's bytes in the memory budget that all inboxes of the node share.
    pub(super) permit: OwnedSemaphorePermit,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// Whether a frame was dropped for lack of memory. All later frames are then dropped too.
    has_overflowed: bool,
}

struct Shared {
    queue: Mutex<Queue>,
    arrived: Notify,
    budget: Arc<Semaphore>,
}

pub(super) struct Inbox {
    node: Arc<Node>,
    pub(super) route: Route,
    worker: usize,
    conn: u64,
    shared: Arc<Shared>,
}

impl Inbox {
    /// Creates an inbox in the link's account. `budget` has one permit for each byte that the node's inboxes may buffer.
    pub(super) fn new(node: &Arc<Node>, route: Route, budget: &Arc<Semaphore>) -> Self {
        let id = node.next_conn_id();
        let inbox = Self {
            node: Arc::clone(node),
            route,
            worker: id as usize % node.worker_count(),
            conn: id,
            shared: Arc::new(Shared {
                queue: Mutex::default(),
                arrived: Notify::new(),
                budget: Arc::clone(budget),
            }),
        };
        let account = inbox.route.link_account.id;
        let io = Io(Arc::clone(&inbox.shared));
        node.call(inbox.worker, move |_| {
            let conn = Conn::new(id, account, &NoFrames, Box::new(io));
            conn.set_filters_runs(true);
            CONNS.with_borrow_mut(|conns| conns.insert(id, conn));
        });
        inbox
    }

    pub(super) async fn subscribe(&self, channel: Channel, subject: &str) -> Result<(), FeedError> {
        let (done, result) = oneshot::channel();
        let id = self.conn;
        let subject = subject.to_owned();
        self.node.call(self.worker, move |worker| {
            let conn = CONNS.with_borrow(|conns| conns.get(&id).cloned());
            let subscribed = conn.is_some_and(|conn| {
                // The private inbox comes first, since the origin starts to deliver once it learns of the public one.
                let private = leaf::private_inbox(subject.as_bytes());
                if channel == Channel::Deliveries
                    && worker
                        .subscribe_internal(&conn, &private, None, b"private")
                        .is_err()
                {
                    return false;
                }
                let subscribed = worker.subscribe(&conn, subject.as_bytes(), None, &[channel as u8]);
                subscribed.is_ok()
            });
            worker.finish_batch();
            // Ignore a send error: the task that asked to subscribe may have stopped.
            let _ = done.send(subscribed);
        });
        let reason =
            "cannot subscribe: the deliver subject is invalid, or the account is at its subscription limit";
        let subscribed = result.await.unwrap_or(false);
        subscribed.then_some(()).ok_or(FeedError::Interrupted(reason))
    }

    pub(super) fn request(&self, subject: &str, reply: &str, body: &[u8]) -> Result<(), FeedError> {
        self.route.request(&self.node, subject, reply, body)
    }

    pub(super) fn answer_flow_control(&self, subject: &[u8], headers: &[u8]) {
        self.route.publish(&self.node, subject, "", headers, b"");
    }

    pub(super) fn pop(&self) -> Option<Frame> {
        let mut queue = self.shared.queue.lock();
        let frame = queue.frames.pop_front()?;
        queue.bytes -= frame.permit.num_permits();
        Some(frame)
    }

    /// Waits for a frame. Cancel safe.
    pub(super) async fn next(&self) -> Result<Frame, FeedError> {
        loop {
            let has_overflowed = self.shared.queue.lock().has_overflowed;
            match self.pop() {
                Some(frame) => return Ok(frame),
                None if has_overflowed => {
                    return Err(FeedError::Interrupted(
                        "messages arrived faster than they were stored",
                    ));
                }
                None => self.shared.arrived.notified().await,
            }
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        let id = self.conn;
        self.node.call(self.worker, move |worker| {
            if let Some(conn) = CONNS.with_borrow_mut(|conns| conns.remove(&id)) {
                worker.unsubscribe_all(&conn);
                worker.finish_batch();
            }
        });
    }
}

struct Io(Arc<Shared>);

impl ConnIo for Io {
    fn select(&self, run: &Run<'_>, id: &[u8], _own: bool, _out: &mut Vec<u8>) -> RunSelection {
        let channel = if id == [Channel::Responses as u8] {
            Channel::Responses
        } else {
            Channel::Deliveries
        };
        let mut queue = self.0.queue.lock();
        for entry in run.entries {
            let parts = [run.subject, run.reply(entry), run.body(entry)];
            let bytes = FRAME_OVERHEAD_BYTES + parts.iter().map(|part| part.len()).sum::<usize>();
            let fits = !queue.has_overflowed && (queue.bytes == 0 || queue.bytes + bytes <= MAX_BYTES);
            let permit = Arc::clone(&self.0.budget).try_acquire_many_owned(bytes as u32);
            let Some(permit) = permit.ok().filter(|_| fits) else {
                queue.has_overflowed = true;
                break;
            };
            let mut rest = Bytes::from(parts.concat());
            queue.bytes += bytes;
            queue.frames.push_back(Frame {
                channel,
                subject: rest.split_to(parts[0].len()),
                reply: rest.split_to(parts[1].len()),
                headers: rest.split_to(entry.header_len as usize),
                payload: rest,
                permit,
            });
        }
        self.0.arrived.notify_one();
        RunSelection::Written(run.entries.len())
    }

    // `select` takes every message, so the core never buffers output for this connection.
    fn flush(&self, _: &mut Outbound, _: &mut BufferPool) {}

    fn disconnect(&self, _: DisconnectReason) {}

    fn no_responders(&self, _subject: &[u8], _reply: &[u8]) {}
}

struct NoFrames;

impl Encoder for NoFrames {
    fn run(&self, _: &mut Vec<u8>, _: &Run<'_>, _: &[u8]) {}

    fn head(&self, _: &mut Vec<u8>, _: &Run<'_>, _: &Entry, _: &[u8]) -> usize {
        0
    }

    fn tail(&self) -> &'static [u8] {
        b""
    }
}
