//! The sending half of an open link, with its fences and flow control window.

use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_transport::{CallError, SendError, Service};
use tokio::time::Instant;

use crate::cluster::Shared;
use crate::codec::{Malformed, Packer, Request, Status};
use crate::link::Link;

/// The reason that a link ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkEnd {
    /// The link must be reopened immediately, to resynchronize.
    #[error("resynchronizing: {0}")]
    Resync(&'static str),
    #[error("RPC stream closed")]
    Disconnected,
    #[error("{0}")]
    Call(#[from] CallError),
    #[error("{0}")]
    Send(#[from] SendError),
    #[error("peer cannot decode this node's messages")]
    Refused,
    #[error("peer cannot reach this node")]
    PeerNotReady,
    #[error("malformed response from peer: {0}")]
    BadResponse(#[from] Malformed),
}

/// Delay before retrying when the transport's queue is full, which the window normally prevents.
const QUEUE_FULL_DELAY: Duration = Duration::from_millis(2);

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Bytes, CallError>> + Send>>;

/// A pending request that the peer answers once it has handled all earlier messages.
struct Fence {
    response: ResponseFuture,
    sent_at: Instant,
    /// Bytes sent between the previous fence and this one.
    bytes: usize,
}

/// Send state of a link, from one open until it ends.
pub(crate) struct Outgoing<'a> {
    link: &'a Link,
    shared: &'a Shared,
    /// Messages sent since the link opened.
    sent_messages: u64,
    /// Bytes sent since the last fence.
    unfenced_bytes: usize,
    /// Bytes sent that no fence response has acknowledged.
    unacked_bytes: usize,
    fences: VecDeque<Fence>,
}

impl<'a> Outgoing<'a> {
    /// Opens the link with a request to the peer.
    pub(crate) async fn open(link: &'a Link, shared: &'a Shared) -> Result<Self, LinkEnd> {
        let request = Request::Open {
            name: shared.options.name.clone(),
            needs_interest: !link.inbound().is_open(),
        };
        let timeout = shared.options.response_timeout;
        let response = shared
            .transport
            .call(link.id(), Service::Live, request.encode(), timeout);
        let response = response.await?;
        check_status(&response)?;
        Ok(Self {
            link,
            shared,
            sent_messages: 0,
            unfenced_bytes: 0,
            unacked_bytes: 0,
            fences: VecDeque::new(),
        })
    }

    /// Whether the window allows more data to be sent.
    pub(crate) fn has_capacity(&self) -> bool {
        self.unacked_bytes < self.shared.options.window_bytes
    }

    pub(crate) fn has_pending_fence(&self) -> bool {
        !self.fences.is_empty()
    }

    /// Sends all packed messages, waiting for window space as needed.
    pub(crate) async fn send_all(&mut self, packer: &mut Packer) -> Result<(), LinkEnd> {
        for message in packer.take() {
            self.send(message).await?;
        }
        Ok(())
    }

    async fn send(&mut self, message: Bytes) -> Result<(), LinkEnd> {
        while !self.has_capacity() {
            self.wait_for_ack().await?;
        }
        let bytes = message.len();
        loop {
            let sent = self
                .shared
                .transport
                .send(self.link.id(), Service::Live, message.clone());
            match sent {
                Err(SendError::Full) => tokio::time::sleep(QUEUE_FULL_DELAY).await,
                sent => break sent?,
            }
        }
        self.sent_messages += 1;
        self.unfenced_bytes += bytes;
        self.unacked_bytes += bytes;
        self.link.set_unacked_bytes(self.unacked_bytes);
        if self.unfenced_bytes >= self.shared.options.window_bytes / 4 {
            self.send_fence();
        }
        Ok(())
    }

    /// Sends a fence that covers all messages sent so far.
    pub(crate) fn send_fence(&mut self) {
        let request = Request::Fence {
            count: self.sent_messages,
        }
        .encode();
        let timeout = self.shared.options.response_timeout;
        let transport = Arc::clone(&self.shared.transport);
        let to = self.link.id();
        let mut call = transport.call(to, Service::Live, request.clone(), timeout);
        // Limit the retries, because a hung peer never drains the transport's queue.
        let deadline = Instant::now() + timeout;
        let with_retries = async move {
            loop {
                match call.await {
                    // A single large message can fill the transport's queue.
                    Err(CallError::Full) if Instant::now() < deadline => {
                        tokio::time::sleep(QUEUE_FULL_DELAY).await
                    }
                    response => return response,
                }
                call = transport.call(to, Service::Live, request.clone(), timeout);
            }
        };
        self.fences.push_back(Fence {
            response: Box::pin(with_retries),
            sent_at: Instant::now(),
            bytes: std::mem::take(&mut self.unfenced_bytes),
        });
    }

    /// Waits for the response to the oldest fence, and releases its bytes from the window. Cancel-safe.
    pub(crate) async fn wait_for_ack(&mut self) -> Result<(), LinkEnd> {
        let response = poll_fn(|cx| match self.fences.front_mut() {
            Some(send_fence) => send_fence.response.as_mut().poll(cx),
            None => std::task::Poll::Pending,
        });
        check_status(&response.await?)?;
        if let Some(send_fence) = self.fences.pop_front() {
            self.unacked_bytes -= send_fence.bytes;
            self.link.set_unacked_bytes(self.unacked_bytes);
            self.link.set_rtt(send_fence.sent_at.elapsed());
        }
        Ok(())
    }
}

fn check_status(response: &[u8]) -> Result<(), LinkEnd> {
    match Status::decode(response)? {
        Status::Accepted => Ok(()),
        Status::Resync => Err(LinkEnd::Resync("peer did not receive all data sent")),
        Status::Refused => Err(LinkEnd::Refused),
        Status::NotReady => Err(LinkEnd::PeerNotReady),
    }
}
