//! Passes clients' pull requests, acknowledgements and subscriptions to the consumer engines.

use tokio::sync::oneshot;

use crate::Consumers;
use crate::error::Error;
use crate::events::reply_no_consumer;
use crate::handle::{ConsumerRef, StreamRef};
use crate::metadata::cluster::LeaderLocation;
use crate::types::{Ack, ConsumerInput, PullRequest};

impl Consumers<'_> {
    /// Whether a consumer engine's inbox is so full that clients that pull or acknowledge should get backpressure.
    pub fn is_full(self) -> bool {
        self.streams.replicas.any(|replica| replica.inbox.is_full())
    }

    /// Whether any push consumer waits for a subscriber.
    pub fn awaits_subscribers(self) -> bool {
        !self.streams.registry.subscription_waiters().is_empty()
    }

    /// Reports a new subscription, so that push consumers waiting for it start at once.
    pub fn on_subscribed(self, account: &str, filter: &[u8]) {
        self.streams
            .registry
            .subscription_waiters()
            .subscribed(account, filter);
    }

    /// Submits a pull request. If the consumer does not exist, that is reported to the request's reply subject.
    pub fn pull(
        self,
        account: &str,
        stream: &str,
        consumer: &str,
        request: PullRequest,
    ) -> Result<(), Error> {
        let stream = self.streams.find(account, stream)?;
        stream.inbox().pull(&stream, consumer, request);
        Ok(())
    }

    /// Submits an acknowledgement of a delivered message.
    pub fn ack(self, account: &str, stream: &str, consumer: &str, ack: Ack) -> Result<(), Error> {
        let stream = self.streams.find(account, stream)?;
        let inbox = stream.inbox();
        if inbox.is_closed() {
            return Err(Error::NotAvailable);
        }
        inbox.ack(stream.id(), consumer, ack);
        Ok(())
    }

    /// Sends a pull request or acknowledgement to a consumer, on whichever node leads its group. Without a leader, it is queued
    /// or lost.
    pub fn send(self, stream: &StreamRef, consumer: &str, input: ConsumerInput) {
        match (self.streams.cluster().leader_location(stream), input) {
            // No other node responds for a deleted stream.
            (LeaderLocation::Remote(_), ConsumerInput::Pull(request))
                if self.streams.by_id(stream.id()).is_none() =>
            {
                let consumer = ConsumerRef::new(stream.clone(), consumer.into());
                reply_no_consumer(&*self.streams.events, &consumer, request.reply, request.requester);
            }
            (LeaderLocation::Remote(_), input) => {
                let consumer = ConsumerRef::new(stream.clone(), consumer.into());
                self.streams.events.forward_to_leader(&consumer, input);
            }
            (_, ConsumerInput::Pull(request)) => stream.inbox().pull(stream, consumer, request),
            (_, ConsumerInput::Ack(ack)) => stream.inbox().ack(stream.id(), consumer, ack),
        }
    }

    /// Handles a client's response to flow control request `id`. With the flow-control ack policy, it also acknowledges all
    /// messages up to `stored_seq`.
    pub fn flow_control(self, account: &str, stream: &str, consumer: &str, id: u64, stored_seq: u64) {
        if let Some(stream) = self.streams.registry.find(account, stream) {
            stream.inbox().flow_control(stream.id(), consumer, id, stored_seq);
        }
    }

    /// Ends all waiting pull requests because the node is shutting down. Returns once the frontends have the status messages, so
    /// call it while clients are still connected.
    pub async fn end_requests(self) {
        for replica in self.streams.replicas.all() {
            let (done_tx, done) = oneshot::channel();
            replica.inbox.run(move |engine| {
                engine.end_all_requests();
                // The caller may have stopped waiting.
                let _ = done_tx.send(());
            });
            // An engine that has exited has already ended its requests.
            let _ = done.await;
        }
    }
}
