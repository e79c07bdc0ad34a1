//! Responses to the requests of one incoming stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use mainstem_rpc::Body;
use mainstem_rpc::cluster::{Frames, Greeting};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::NodeId;
use crate::outbox::{FRAME_OVERHEAD_BYTES, Outbox};

/// The response side of one incoming stream.
pub struct Responses {
    peer: NodeId,
    outbox: Mutex<Outbox>,
    max_bytes: usize,
    /// Total size of the requests that await a response.
    outstanding_bytes: AtomicUsize,
    request_completed: Notify,
}

impl Responses {
    pub fn new(peer: NodeId, max_bytes: usize, greeting: Greeting) -> Arc<Responses> {
        Arc::new(Responses {
            peer,
            outbox: Mutex::new(Outbox::new(max_bytes, greeting)),
            max_bytes,
            outstanding_bytes: AtomicUsize::new(0),
            request_completed: Notify::new(),
        })
    }

    fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock()
    }

    /// Registers a request and returns its responder. Waits while too many request bytes are outstanding, which applies
    /// backpressure to the peer.
    pub async fn register(self: &Arc<Responses>, call: u64, body_bytes: usize) -> Responder {
        let bytes = body_bytes + FRAME_OVERHEAD_BYTES;
        loop {
            let request_completed = self.request_completed.notified();
            let outstanding = self.outstanding_bytes.load(Ordering::Acquire);
            if outstanding == 0 || outstanding + bytes <= self.max_bytes {
                break;
            }
            request_completed.await;
        }
        self.outstanding_bytes.fetch_add(bytes, Ordering::AcqRel);
        Responder {
            responses: self.clone(),
            call,
            bytes,
            is_sent: false,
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
pub struct Responder {
    responses: Arc<Responses>,
    call: u64,
    bytes: usize,
    is_sent: bool,
}

impl Responder {
    pub fn send(mut self, body: impl Into<Body>) {
        self.is_sent = true;
        self.responses.push(self.call, body.into(), false);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        if !self.is_sent {
            self.responses.push(self.call, Body::default(), true);
        }
        self.responses
            .outstanding_bytes
            .fetch_sub(self.bytes, Ordering::AcqRel);
        self.responses.request_completed.notify_one();
    }
}
