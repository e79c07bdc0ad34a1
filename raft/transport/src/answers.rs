//! Responses to the requests of one incoming stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use mainstem_rpc::Body;
use mainstem_rpc::cluster::{Frames, Greeting};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::NodeId;
use crate::outbox::{FRAME_BYTES, Outbox};

/// The response side of one incoming stream.
pub struct Answers {
    peer: NodeId,
    outbox: Mutex<Outbox>,
    max_bytes: usize,
    /// Total size of the requests that await a response.
    open_bytes: AtomicUsize,
    closed_one: Notify,
}

impl Answers {
    pub fn new(peer: NodeId, max_bytes: usize, greeting: Greeting) -> Arc<Answers> {
        Arc::new(Answers {
            peer,
            outbox: Mutex::new(Outbox::new(max_bytes, greeting)),
            max_bytes,
            open_bytes: AtomicUsize::new(0),
            closed_one: Notify::new(),
        })
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// Registers a request and returns its responder. Waits while too many request bytes are outstanding, which applies
    /// backpressure to the peer.
    pub async fn open(self: &Arc<Answers>, call: u64, body_bytes: usize) -> Answer {
        let bytes = body_bytes + FRAME_BYTES;
        loop {
            let closed_one = self.closed_one.notified();
            let open = self.open_bytes.load(Ordering::Acquire);
            if open == 0 || open + bytes <= self.max_bytes {
                break;
            }
            closed_one.await;
        }
        self.open_bytes.fetch_add(bytes, Ordering::AcqRel);
        Answer {
            answers: self.clone(),
            call,
            bytes,
            is_given: false,
        }
    }

    fn push(&self, call: u64, body: Body, lost: bool) {
        let mut outbox = self.outbox();
        if let Err(error @ (crate::SendError::Full | crate::SendError::TooLarge)) =
            outbox.push(body, lost, |_| call)
        {
            // Closing the stream fails the call, whose caller would otherwise wait for a response that never comes.
            tracing::warn!(peer = self.peer, %error, "cannot send response: closing the RPC stream");
            outbox.close();
        }
    }

    pub fn report_progress(&self) {
        self.outbox().report_progress();
    }

    pub fn close(&self) {
        self.outbox().close();
    }

    pub fn poll_frames(&self, cx: &mut Context<'_>) -> Poll<Option<Frames>> {
        self.outbox().poll_frames(cx)
    }
}

/// Sends the response to one request. If it is dropped unused, the caller gets [`CallError::Lost`](crate::CallError::Lost).
pub struct Answer {
    answers: Arc<Answers>,
    call: u64,
    bytes: usize,
    is_given: bool,
}

impl Answer {
    pub fn send(mut self, body: impl Into<Body>) {
        self.is_given = true;
        self.answers.push(self.call, body.into(), false);
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if !self.is_given {
            self.answers.push(self.call, Body::default(), true);
        }
        self.answers.open_bytes.fetch_sub(self.bytes, Ordering::AcqRel);
        self.answers.closed_one.notify_one();
    }
}
