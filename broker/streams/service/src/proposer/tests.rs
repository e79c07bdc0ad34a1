//! Tests that each publish ticket is returned exactly once, on success and on failure.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::answers::Answers;
use super::chunk::{Chunk, Waiters};
use super::door::Door;
use super::tickets::{Publishers, Tickets};
use crate::command::{Outcome, StreamId};
use crate::error::Error;
use crate::handle::ConsumerRef;
use crate::options::Options;
use crate::outlet::{Advisory, Delivery, FrontId, Outlet, Published, Room, Status, Target};
use crate::registry::Registry;
use crate::types::Said;

/// A frontend, a ticket and the result of its publish.
type Told = (FrontId, String, Result<u64, Error>);

/// Records the results reported to frontends, one vector per callback.
#[derive(Default)]
struct Ear(Mutex<Vec<Vec<Told>>>);

impl Ear {
    fn take(&self) -> Vec<Vec<Told>> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Outlet for Ear {
    fn deliver(&self, _to: &Target, _consumer: &ConsumerRef, _deliveries: &[Delivery<'_>]) -> Room {
        Room::More
    }

    fn status(&self, _to: &Target, _consumer: &ConsumerRef, _status: &Status) {}

    fn added_bytes(&self, _consumer: &ConsumerRef, _delivery: &Delivery<'_>) -> isize {
        0
    }

    fn has_interest(&self, _account: &str, _subject: &[u8]) -> bool {
        false
    }

    fn published(&self, front: FrontId, _account: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        let told = outcomes.map(|published| {
            let ticket = String::from_utf8_lossy(published.ticket).into_owned();
            (front, ticket, published.result.map(|stored| stored.seq))
        });
        self.0.lock().push(told.collect());
    }

    fn confirmed(&self, _account: &str, _reply: Bytes) {}

    fn pass_on(&self, _consumer: &ConsumerRef, _said: Said) {}

    fn advisory(&self, _account: &str, _advisory: Advisory) {}
}

fn publishers(front: FrontId, account: &Arc<str>, all: &[&str]) -> Publishers {
    let mut tickets = Tickets::new(front, Arc::clone(account));
    for ticket in all {
        tickets.push((StreamId(1), "S"), ticket.as_bytes());
    }
    Publishers::new(tickets)
}

#[test]
fn answers_are_collected_as_long_as_front_and_account_are_the_same() {
    let ear = Ear::default();
    let (one, two) = (Arc::from("one"), Arc::from("two"));
    let mut answers = Answers::new(&ear);
    let all = [
        (FrontId::NATS, &one, "a"),
        (FrontId::NATS, &one, "b"),
        (FrontId::MQTT, &one, "c"),
        (FrontId::MQTT, &two, "d"),
    ];
    for (seq, (front, account, ticket)) in (1..).zip(all) {
        let waiters = Waiters::Publishers(publishers(front, account, &[ticket]));
        answers.answer(waiters, [Outcome::Stored { seq }].into_iter());
    }
    answers.send();
    let told = |front, ticket: &str, seq| (front, ticket.to_owned(), Ok(seq));
    assert_eq!(
        ear.take(),
        [
            vec![told(FrontId::NATS, "a", 1), told(FrontId::NATS, "b", 2)],
            vec![told(FrontId::MQTT, "c", 3)],
            vec![told(FrontId::MQTT, "d", 4)],
        ]
    );
}

#[test]
fn what_nobody_knows_is_said_to_those_who_can_not_stop_waiting() {
    let ear = Ear::default();
    let account = Arc::from("one");
    for front in [FrontId::NATS, FrontId::MQTT] {
        let mut answers = Answers::new(&ear);
        answers.let_go(Waiters::Publishers(publishers(front, &account, &["a", "", "b"])));
        // Only the first publish has an outcome.
        let some = Waiters::Publishers(publishers(front, &account, &["c", "d"]));
        answers.answer(some, [Outcome::Stored { seq: 1 }].into_iter());
        answers.send();
    }
    let told = |front, ticket: &str, result| (front, ticket.to_owned(), result);
    let unknown = |ticket| told(FrontId::MQTT, ticket, Err(Error::OutcomeUnknown));
    assert_eq!(
        ear.take(),
        [
            vec![told(FrontId::NATS, "c", Ok(1))],
            vec![
                unknown("a"),
                unknown("b"),
                told(FrontId::MQTT, "c", Ok(1)),
                unknown("d"),
            ],
        ]
    );
}

#[test]
fn what_comes_in_too_late_is_refused() {
    let ear = Arc::new(Ear::default());
    let registry = Arc::new(Registry::new(&Options::default()));
    let door = Door::new(Arc::clone(&ear) as Arc<dyn Outlet>, &registry);
    let account = Arc::from("one");
    let chunk =
        |ticket| Chunk::of_publishers(vec![0], vec![1], publishers(FrontId::MQTT, &account, &[ticket]));
    let refused = |ticket: &str| {
        vec![(
            FrontId::MQTT,
            ticket.to_owned(),
            Err::<u64, _>(Error::NotAvailable),
        )]
    };
    // Simulates a sender that passed the closure check and then pushes, once before and once after the proposer exits.
    door.close();
    door.push(chunk("before"));
    assert!(ear.take().is_empty());
    door.end();
    assert_eq!(ear.take(), [refused("before")]);
    door.push(chunk("after"));
    door.refuse_late();
    assert_eq!(ear.take(), [refused("after")]);
}
