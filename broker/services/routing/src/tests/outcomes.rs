//! Tests of how the outcomes from a message's destinations are combined into one response.

use mainstem_streams::error::StoreRefusal;
use mainstem_streams::{Error, FrontId, Published, Stored};

use super::fixture::{ACCOUNT, Fixture, stream};
use crate::failures::Failures;
use crate::outcomes::{Outcome, SUCCESS, Waiter};
use crate::{is_permanent, is_transient};

const FULL: Error = Error::StoreFailed(StoreRefusal::MaxMsgs);

#[test]
fn failures_are_counted_and_retried_by_their_cause() {
    // The error, its label in `mainstem_routing_failures_total`, and whether it is permanent.
    for (error, label, is_final) in [
        (Error::NotAvailable, "unavailable", false),
        (Error::OutcomeUnknown, "unavailable", false),
        (Error::Moving, "unavailable", false),
        (Error::TooManyRequests, "unavailable", false),
        (FULL, "full", false),
        (Error::InsufficientResources, "full", false),
        (Error::AccountResourcesExceeded, "full", false),
        (Error::StoreFailed(StoreRefusal::TooLarge), "too_large", true),
        (Error::MessageTooLarge, "too_large", true),
        (Error::HeaderTooLarge, "too_large", true),
        (Error::SchemaViolation, "refused", true),
        (Error::StreamSealed, "refused", true),
        (Error::IN_CYCLE, "cycle", true),
    ] {
        let failures = Failures::default();
        failures.record(ACCOUNT, None, &error);
        assert_eq!(
            failures.counts().find(|(_, count)| *count > 0),
            Some((label, 1)),
            "{error}"
        );
        assert_eq!(is_permanent(&error), is_final, "{error}");
        assert_eq!(is_transient(&error), label == "unavailable", "{error}");
    }
}

#[tokio::test]
async fn the_publisher_gets_one_outcome_whatever_the_order_of_the_copies() {
    let fixture = Fixture::start().await;
    let duplicate = Stored {
        duplicate: true,
        ..SUCCESS
    };
    // Outcomes in ascending precedence. "Full" outranks a permanent refusal, because a retry may succeed.
    let ranked: [Outcome; 4] = [Ok(duplicate), Ok(SUCCESS), Err(Error::StreamSealed), Err(FULL)];
    for combination in 0..64_usize {
        let ranks = [combination % 4, combination / 4 % 4, combination / 16];
        let waiter = Waiter::Front(FrontId::AMQP, b"tag".as_slice().into());
        let ticket = fixture.routes.shared.ticket(waiter, ranks.len(), None);
        for rank in ranks {
            assert!(fixture.take_responses().is_empty(), "{ranks:?}: answered early");
            let published = Published {
                ticket: &ticket,
                stream: "S",
                result: ranked[rank].clone(),
                total: "",
            };
            fixture.router.published(ACCOUNT, &mut std::iter::once(published));
        }
        let expected = ranked[ranks.into_iter().max().unwrap()].clone();
        assert_eq!(fixture.take_responses(), [(FrontId::AMQP, expected)], "{ranks:?}");
    }
}

#[tokio::test]
async fn a_pub_ack_never_denies_that_the_stream_has_the_message() {
    let fixture = Fixture::start().await;
    let orders = fixture.create(stream("ORDERS", &[])).await;
    let stored = Stored {
        seq: 7,
        duplicate: false,
    };
    let pub_ack = |others: Outcome| {
        let waiter = Waiter::PubAck {
            reply: b"_INBOX.1".to_vec(),
            stream: orders.clone(),
            stored,
            total: Box::default(),
        };
        fixture.routes.shared.complete(ACCOUNT, waiter, others);
        fixture.take_responses().pop().map(|(_, outcome)| outcome)
    };
    assert_eq!(pub_ack(Ok(SUCCESS)), Some(Ok(stored)));
    assert_eq!(pub_ack(Err(Error::NotAvailable)), None);
    let refusal = pub_ack(Err(FULL)).unwrap().unwrap_err().to_string();
    assert!(
        refusal.contains("stored as sequence 7, but another destination refused it"),
        "{refusal}"
    );
}
