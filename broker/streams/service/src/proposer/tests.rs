//! Tests that each publish ticket is returned exactly once, on success and on failure.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::chunk::{Chunk, Waiters};
use super::pipeline::Pipeline;
use super::proposal_queue::ProposalQueue;
use super::responses::Responses;
use super::tickets::{Publishers, Tickets};
use crate::command::{Outcome, StreamId};
use crate::error::Error;
use crate::events::{Advisory, Delivery, DeliveryCapacity, FrontId, Published, Status, StreamEvents, Target};
use crate::handle::ConsumerRef;
use crate::options::Options;
use crate::registry::Registry;
use crate::types::ConsumerInput;

/// A frontend, a ticket and the result of its publish.
type Reported = (FrontId, String, Result<u64, Error>);

/// Records the results reported to frontends, one vector per callback.
#[derive(Default)]
struct EventRecorder(Mutex<Vec<Vec<Reported>>>);

impl EventRecorder {
    fn take(&self) -> Vec<Vec<Reported>> {
        std::mem::take(&mut self.0.lock())
    }
}

impl StreamEvents for EventRecorder {
    fn deliver(
        &self,
        _to: &Target,
        _consumer: &ConsumerRef,
        _deliveries: &[Delivery<'_>],
    ) -> DeliveryCapacity {
        DeliveryCapacity::Available
    }

    fn send_status(&self, _to: &Target, _consumer: &ConsumerRef, _status: &Status) {}

    fn added_bytes(&self, _consumer: &ConsumerRef, _delivery: &Delivery<'_>) -> isize {
        0
    }

    fn has_interest(&self, _account: &str, _subject: &[u8]) -> bool {
        false
    }

    fn on_published(
        &self,
        front: FrontId,
        _account: &str,
        outcomes: &mut dyn Iterator<Item = Published<'_>>,
    ) {
        let reported = outcomes.map(|published| {
            let ticket = String::from_utf8_lossy(published.ticket).into_owned();
            (front, ticket, published.result.map(|stored| stored.seq))
        });
        self.0.lock().push(reported.collect());
    }

    fn on_ack_committed(&self, _account: &str, _reply: Bytes) {}

    fn forward_to_leader(&self, _consumer: &ConsumerRef, _message: ConsumerInput) {}

    fn publish_advisory(&self, _account: &str, _advisory: Advisory) {}
}

fn publishers(front: FrontId, account: &Arc<str>, all: &[&str]) -> Publishers {
    let mut tickets = Tickets::new(front, Arc::clone(account));
    for ticket in all {
        tickets.push(StreamId(1), "S", ticket.as_bytes());
    }
    Publishers::new(tickets)
}

#[test]
fn replies_are_batched_per_frontend_and_account() {
    let recorder = EventRecorder::default();
    let one = Arc::from("one");
    let two = Arc::from("two");
    let mut replies = Responses::new(&recorder);
    let all = [
        (FrontId::NATS, &one, "a"),
        (FrontId::NATS, &one, "b"),
        (FrontId::MQTT, &one, "c"),
        (FrontId::MQTT, &two, "d"),
    ];
    for (seq, (front, account, ticket)) in (1..).zip(all) {
        let waiters = Waiters::Publishers(publishers(front, account, &[ticket]));
        replies.complete(waiters, [Outcome::Stored { seq }].into_iter());
    }
    replies.send();
    let reported = |front, ticket: &str, seq| (front, ticket.to_owned(), Ok(seq));
    assert_eq!(
        recorder.take(),
        [
            vec![reported(FrontId::NATS, "a", 1), reported(FrontId::NATS, "b", 2)],
            vec![reported(FrontId::MQTT, "c", 3)],
            vec![reported(FrontId::MQTT, "d", 4)],
        ]
    );
}

#[test]
fn unknown_outcomes_are_reported_to_mqtt_but_not_nats() {
    let recorder = EventRecorder::default();
    let account = Arc::from("one");
    for front in [FrontId::NATS, FrontId::MQTT] {
        let mut replies = Responses::new(&recorder);
        replies.abandon(Waiters::Publishers(publishers(front, &account, &["a", "", "b"])));
        // Only the first publish has an outcome.
        let some = Waiters::Publishers(publishers(front, &account, &["c", "d"]));
        replies.complete(some, [Outcome::Stored { seq: 1 }].into_iter());
        replies.send();
    }
    let reported = |front, ticket: &str, result| (front, ticket.to_owned(), result);
    let unknown = |ticket| reported(FrontId::MQTT, ticket, Err(Error::OutcomeUnknown));
    assert_eq!(
        recorder.take(),
        [
            vec![reported(FrontId::NATS, "c", Ok(1))],
            vec![
                unknown("a"),
                unknown("b"),
                reported(FrontId::MQTT, "c", Ok(1)),
                unknown("d"),
            ],
        ]
    );
}

#[test]
fn only_a_failed_publish_breaks_its_pipeline() {
    let recorder = EventRecorder::default();
    let pipeline = Pipeline::default();
    let mut tickets = Tickets::new(FrontId::MQTT, Arc::from("one"));
    tickets.pipeline = Some(pipeline.clone());
    tickets.push(StreamId(1), "S", b"a");
    let mut remainder = Publishers::new(tickets);
    let publish = remainder.take(1);

    let mut replies = Responses::new(&recorder);
    replies.abandon(Waiters::Publishers(remainder));
    assert!(!pipeline.is_broken());
    replies.abandon(Waiters::Publishers(publish));
    assert!(pipeline.is_broken());
}

#[test]
fn chunks_enqueued_after_close_are_refused() {
    let recorder = Arc::new(EventRecorder::default());
    let registry = Arc::new(Registry::new(&Options::default()));
    let proposals = ProposalQueue::new(Arc::clone(&recorder) as Arc<dyn StreamEvents>, &registry);
    let account = Arc::from("one");
    let chunk =
        |ticket| Chunk::from_publishers(vec![0], vec![1], publishers(FrontId::MQTT, &account, &[ticket]));
    let refused = |ticket: &str| {
        vec![(
            FrontId::MQTT,
            ticket.to_owned(),
            Err::<u64, _>(Error::NotAvailable),
        )]
    };
    // Simulates a sender that passed the closure check and then pushes, once before and once after the proposer exits.
    proposals.close();
    proposals.push(chunk("before"));
    assert!(recorder.take().is_empty());
    proposals.on_proposer_exit();
    assert_eq!(recorder.take(), [refused("before")]);
    proposals.push(chunk("after"));
    proposals.refuse_if_ended();
    assert_eq!(recorder.take(), [refused("after")]);
}
