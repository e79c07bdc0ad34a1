//! A push consumer on a stream behind a leaf link. The consumer yields the stream's messages without gaps, or fails.

use std::time::Duration;

use bytes::Bytes;
use mainstem_core::{domain, leaf};
use mainstem_record::headers::{self, Builder};
use mainstem_streams::command::SourceSeq;
use mainstem_streams::{Error, StoredMessage};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::RemoteFeed;
use super::api::{self, Created, Delivery, Start};
use super::inbox::{Channel, Frame, Inbox};
use crate::sources::Sources;
use crate::sources::feed::FeedError;

const MAX_BATCH_BYTES: usize = 1 << 20;
/// The unit of this module's timeouts. An idle remote consumer sends one heartbeat per tick.
const TICK: Duration = Duration::from_secs(1);
/// Ticks of silence before the consumer is probed with an `INFO` request. The response queues behind any deliveries on a slow
/// link, so the consumer counts as stopped only if the response arrives first.
const PROBE_TICKS: u32 = 2;
const MAX_SILENT_TICKS: u32 = 60;
/// After this many heartbeats and flow control requests, a consumer that gets no acknowledgements counts as stalled.
const MAX_EMPTY_BATCHES: u32 = 3;

/// The messages received until a size limit, a flow control request or an empty receive queue ended the batch.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) messages: Vec<StoredMessage>,
    /// The subject of a flow control request, to be answered once the messages are stored.
    flow_control: Option<Bytes>,
    permit: Option<OwnedSemaphorePermit>,
}

pub(super) struct Consumer<'a> {
    feed: &'a RemoteFeed,
    inbox: Inbox,
    reply: String,
    pub(super) info: Created,
    consumer_seq: u64,
    stream_seq: u64,
    /// The consumer's pending message count, as reported with the last delivery.
    pub(super) pending: u64,
    peeked: Option<Batch>,
    /// An error that ended the last batch, and that the next read returns.
    fault: Option<FeedError>,
    is_subscribed: bool,
}

impl<'a> Consumer<'a> {
    /// Creates or resets the consumer. It delivers nothing until it is read.
    pub(super) async fn open(
        feed: &'a RemoteFeed,
        sources: &Sources,
        start: Start,
        timeout_ticks: u32,
    ) -> Result<Self, FeedError> {
        let inbox = Inbox::new(&sources.node, feed.check_linked()?, &sources.received);
        let reply = api::reply_subject();
        inbox.subscribe(Channel::Responses, &reply).await?;
        let call = |subject, body| call(feed, &inbox, (subject, &reply, body), timeout_ticks);
        let mut info = call(feed.open_subject(), feed.open_request(start)).await;
        // nats-server does not change a deliver subject while any subscription matches it, so continue with the old one.
        if matches!(info, Err(FeedError::Streams(Error::ConsumerNameInUse))) {
            info = call(feed.consumer_subject("RESET", &feed.consumer_name), Vec::new()).await;
        }
        let info = info?;
        if feed.source.consumer.is_some() && !info.is_durable {
            return Err(FeedError::AckPolicy);
        }
        feed.check_imports(&inbox.route, &info)?;
        Ok(Self {
            feed,
            inbox,
            reply,
            pending: info.pending,
            info,
            consumer_seq: 0,
            stream_seq: 0,
            peeked: None,
            fault: None,
            is_subscribed: false,
        })
    }

    /// Returns the stream's creation time, or `None` if that takes a request that the link does not permit. Call it before reading.
    pub(super) async fn stream_created_ns(&self, timeout_ticks: u32) -> Result<Option<u64>, FeedError> {
        let subject = self.feed.stream_info_subject();
        if self.info.stream_created_ns.is_some() || !self.inbox.route.permits(&subject) {
            return Ok(self.info.stream_created_ns);
        }
        self.inbox.request(&subject, &self.reply, b"")?;
        let response = await_response(self.feed, &self.inbox, timeout_ticks).await?;
        api::parse_stream_created(&response)
            .map(Some)
            .ok_or(FeedError::NoAnswer)
    }

    /// Returns the position of the consumer's first message, without consuming the message.
    pub(super) async fn peek(&mut self) -> Result<Option<SourceSeq>, FeedError> {
        if self.info.pending == 0 {
            return Ok(None);
        }
        let batch = self.next().await?;
        Ok(self.peeked.insert(batch).messages.first().map(super::position_of))
    }

    /// Whether the consumer delivers the message at `position`. Discards what it reads, and acknowledges nothing.
    pub(super) async fn redelivers(&mut self, position: SourceSeq) -> Result<bool, FeedError> {
        let mut empty_batches = 0;
        while self.info.first_seq <= position.seq && self.pending > 0 && empty_batches < MAX_EMPTY_BATCHES {
            let messages = self.next().await?.messages;
            if let Some(found) = messages.iter().find(|message| message.seq >= position.seq) {
                return Ok(super::position_of(found) == position);
            }
            empty_batches += u32::from(messages.is_empty());
        }
        Ok(false)
    }

    /// Waits for messages or a heartbeat.
    pub(super) async fn next(&mut self) -> Result<Batch, FeedError> {
        if let Some(batch) = self.peeked.take() {
            return Ok(batch);
        }
        if let Some(fault) = self.fault.take() {
            return Err(fault);
        }
        let is_first = !std::mem::replace(&mut self.is_subscribed, true);
        if is_first {
            let named = self.feed.source.consumer.as_ref();
            let subject = named.map_or(&*self.info.deliver_subject, |named| &named.deliver_subject);
            self.inbox.subscribe(Channel::Deliveries, subject).await?;
        }
        let mut batch = Batch::default();
        let mut next = Some(self.receive(is_first).await?);
        self.feed.check_imports(&self.inbox.route, &self.info)?;
        while let Some(frame) = next {
            match self.add(frame, &mut batch) {
                Err(fault) if batch.messages.is_empty() => return Err(fault),
                result => self.fault = result.err(),
            }
            let bytes = batch.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
            let is_complete =
                self.fault.is_some() || batch.flow_control.is_some() || bytes >= MAX_BATCH_BYTES;
            next = if is_complete { None } else { self.inbox.pop() };
        }
        Ok(batch)
    }

    async fn receive(&self, is_first: bool) -> Result<Frame, FeedError> {
        let mut silent_ticks = 0;
        while silent_ticks < MAX_SILENT_TICKS {
            let Ok(frame) = timeout(TICK, self.inbox.next()).await else {
                self.feed.check_linked()?;
                silent_ticks += 1;
                if silent_ticks >= PROBE_TICKS {
                    self.request("INFO")?;
                }
                continue;
            };
            let frame = frame?;
            if frame.channel == Channel::Deliveries {
                return Ok(frame);
            }
            if silent_ticks >= PROBE_TICKS {
                return Err(if is_first {
                    FeedError::NoDeliveries(self.info.deliver_subject.clone())
                } else {
                    FeedError::Interrupted("the origin's consumer has stopped")
                });
            }
        }
        Err(FeedError::NoAnswer)
    }

    fn add(&mut self, frame: Frame, batch: &mut Batch) -> Result<(), FeedError> {
        if frame.channel == Channel::Responses {
            return Ok(());
        }
        if frame.reply == leaf::DENIAL_NOTICE {
            return Err(FeedError::LinkDenies(
                String::from_utf8_lossy(&frame.subject).into_owned(),
            ));
        }
        let Some(delivery) = Delivery::parse(&frame.reply) else {
            batch.flow_control = self.control(&frame)?;
            return Ok(());
        };
        let SourceSeq { seq, stored_ns } = delivery.position;
        if delivery.consumer_seq != self.consumer_seq + 1 || seq <= self.stream_seq {
            return Err(self.gap());
        }
        self.consumer_seq += 1;
        self.stream_seq = seq;
        self.pending = delivery.pending;
        match &mut batch.permit {
            Some(permit) => permit.merge(frame.permit),
            None => batch.permit = Some(frame.permit),
        }
        batch.messages.push(StoredMessage {
            seq,
            timestamp_ns: stored_ns,
            subject: frame.subject,
            headers: frame.headers,
            payload: frame.payload,
            last_seq: 0,
            pending: 0,
        });
        Ok(())
    }

    /// The error for missing deliveries. Each new consumer starts at the missing message, so a permanent loss hits its first.
    fn gap(&self) -> FeedError {
        if self.consumer_seq == 0 {
            FeedError::NextMessageLost
        } else {
            FeedError::Interrupted("messages were lost on the link")
        }
    }

    /// Checks a heartbeat or a flow control request. Returns the subject on which the origin awaits a response.
    fn control(&self, frame: &Frame) -> Result<Option<Bytes>, FeedError> {
        let header = |name| headers::value(&frame.headers, name);
        if header("Nats-Last-Consumer").is_some_and(|last| headers::number(last) != self.consumer_seq) {
            return Err(self.gap());
        }
        let subject = header("Nats-Consumer-Stalled").map_or(frame.reply.clone(), Bytes::copy_from_slice);
        let is_valid = subject.starts_with(b"$JS.FC.") && mainstem_core::subject::is_valid_literal(&subject);
        // A heartbeat names the subject once the origin has stopped for lack of a response.
        if is_valid && frame.reply.is_empty() && !domain::is_linked(&self.inbox.route.link_account, &subject)
        {
            self.feed.check_linked()?;
            return Err(FeedError::LinkDenies(
                String::from_utf8_lossy(&subject).into_owned(),
            ));
        }
        Ok(is_valid.then_some(subject))
    }

    /// Declares that the destination has all messages up to the end of `batch`, which must be the last one that was read.
    pub(super) fn confirm(&self, batch: Batch) {
        if let Some(subject) = batch.flow_control {
            let block = Builder::from(b"")
                .number("Nats-Last-Consumer", self.consumer_seq)
                .number("Nats-Last-Stream", self.stream_seq);
            self.inbox.answer_flow_control(&subject, &block.finish());
        }
    }

    pub(super) fn crosses_accounts(&self) -> bool {
        self.inbox.route.crosses_accounts()
    }

    fn request(&self, verb: &str) -> Result<(), FeedError> {
        let subject = self.feed.consumer_subject(verb, &self.info.name);
        self.inbox.request(&subject, &self.reply, b"")
    }
}

async fn call(
    feed: &RemoteFeed,
    inbox: &Inbox,
    (subject, reply, body): (String, &str, Vec<u8>),
    timeout_ticks: u32,
) -> Result<Created, FeedError> {
    inbox.request(&subject, reply, &body)?;
    Created::parse(&await_response(feed, inbox, timeout_ticks).await?)
}

async fn await_response(feed: &RemoteFeed, inbox: &Inbox, timeout_ticks: u32) -> Result<Bytes, FeedError> {
    for _ in 0..timeout_ticks {
        match timeout(TICK, inbox.next()).await {
            Ok(response) => return Ok(response?.payload),
            Err(_) => drop(feed.check_linked()?),
        }
    }
    Err(FeedError::NoResponse)
}

impl Drop for Consumer<'_> {
    /// Asks the origin to delete an ephemeral consumer. If the request fails, the inactivity threshold removes the consumer.
    fn drop(&mut self) {
        if !self.info.is_durable {
            let _ = self.request("DELETE");
        }
    }
}
