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
use crate::codec::{Malformed, Packer, Request, Status, takes_websocket_urls};
use crate::link::Link;

/// The reason that a link ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum End {
    /// The link must be reopened immediately, to resynchronize.
    #[error("resynchronizing: {0}")]
    Again(&'static str),
    #[error("RPC stream closed")]
    Down,
    #[error("{0}")]
    Call(#[from] CallError),
    #[error("{0}")]
    Send(#[from] SendError),
    #[error("peer cannot decode this node's messages")]
    Refused,
    #[error("peer cannot reach this node")]
    Unready,
    #[error("malformed response from peer: {0}")]
    Answer(#[from] Malformed),
}

/// Delay before retrying when the transport's queue is full, which the window normally prevents.
const NO_ROOM: Duration = Duration::from_millis(2);

type Answered = Pin<Box<dyn Future<Output = Result<Bytes, CallError>> + Send>>;

/// A pending request that the peer answers once it has handled all earlier messages.
struct Fence {
    answered: Answered,
    since: Instant,
    /// Bytes sent between the previous fence and this one.
    bytes: usize,
}

/// Send state of a link, from one open until it ends.
pub(crate) struct Outgoing<'a> {
    link: &'a Link,
    shared: &'a Shared,
    /// Messages sent since the link opened.
    count: u64,
    /// Bytes sent since the last fence.
    unfenced: usize,
    /// Bytes sent that no fence response has acknowledged.
    unanswered: usize,
    fences: VecDeque<Fence>,
    takes_websocket_urls: bool,
}

impl<'a> Outgoing<'a> {
    /// Opens the link with a request to the peer.
    pub(crate) async fn open(link: &'a Link, shared: &'a Shared) -> Result<Self, End> {
        let request = Request::Open {
            name: shared.options.name.clone(),
            asks: !link.inbound().is_open(),
        };
        let timeout = shared.options.answer_timeout;
        let answer = shared
            .transport
            .call(link.id(), Service::Live, request.encode(), timeout);
        let answer = answer.await?;
        check(&answer)?;
        Ok(Self {
            link,
            shared,
            count: 0,
            unfenced: 0,
            unanswered: 0,
            fences: VecDeque::new(),
            takes_websocket_urls: takes_websocket_urls(&answer),
        })
    }

    pub(crate) fn takes_websocket_urls(&self) -> bool {
        self.takes_websocket_urls
    }

    /// Whether the window allows more data to be sent.
    pub(crate) fn has_room(&self) -> bool {
        self.unanswered < self.shared.options.window_bytes
    }

    pub(crate) fn has_fence(&self) -> bool {
        !self.fences.is_empty()
    }

    /// Sends all packed messages, waiting for window space as needed.
    pub(crate) async fn send_all(&mut self, packer: &mut Packer) -> Result<(), End> {
        for message in packer.take() {
            self.send(message).await?;
        }
        Ok(())
    }

    async fn send(&mut self, message: Bytes) -> Result<(), End> {
        while !self.has_room() {
            self.answered().await?;
        }
        let bytes = message.len();
        loop {
            let sent = self
                .shared
                .transport
                .send(self.link.id(), Service::Live, message.clone());
            match sent {
                Err(SendError::Full) => tokio::time::sleep(NO_ROOM).await,
                sent => break sent?,
            }
        }
        self.count += 1;
        self.unfenced += bytes;
        self.unanswered += bytes;
        self.link.set_unanswered(self.unanswered);
        if self.unfenced >= self.shared.options.window_bytes / 4 {
            self.fence();
        }
        Ok(())
    }

    /// Sends a fence that covers all messages sent so far.
    pub(crate) fn fence(&mut self) {
        let request = Request::Fence { count: self.count }.encode();
        let timeout = self.shared.options.answer_timeout;
        let (transport, to) = (Arc::clone(&self.shared.transport), self.link.id());
        let mut answered = transport.call(to, Service::Live, request.clone(), timeout);
        // Limit the retries, because a hung peer never drains the transport's queue.
        let deadline = Instant::now() + timeout;
        let asking = async move {
            loop {
                match answered.await {
                    // A single large message can fill the transport's queue.
                    Err(CallError::Full) if Instant::now() < deadline => tokio::time::sleep(NO_ROOM).await,
                    answer => return answer,
                }
                answered = transport.call(to, Service::Live, request.clone(), timeout);
            }
        };
        self.fences.push_back(Fence {
            answered: Box::pin(asking),
            since: Instant::now(),
            bytes: std::mem::take(&mut self.unfenced),
        });
    }

    /// Waits for the response to the oldest fence, and releases its bytes from the window. Cancel-safe.
    pub(crate) async fn answered(&mut self) -> Result<(), End> {
        let answer = poll_fn(|cx| match self.fences.front_mut() {
            Some(fence) => fence.answered.as_mut().poll(cx),
            None => std::task::Poll::Pending,
        });
        check(&answer.await?)?;
        if let Some(fence) = self.fences.pop_front() {
            self.unanswered -= fence.bytes;
            self.link.set_unanswered(self.unanswered);
            self.link.set_rtt(fence.since.elapsed());
        }
        Ok(())
    }
}

fn check(answer: &[u8]) -> Result<(), End> {
    match Status::decode(answer)? {
        Status::Good => Ok(()),
        Status::Again => Err(End::Again("peer did not receive all data sent")),
        Status::Refused => Err(End::Refused),
        Status::Unready => Err(End::Unready),
    }
}
