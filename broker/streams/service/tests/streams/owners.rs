//! Consumers whose deliveries are owned by the inbox that received them.

use std::time::Duration;

use crate::common::{Delivered, Harness};
use mainstem_streams::config::Retention;
use mainstem_streams::{AckKind, OWNED_KEY, Window};

/// Creates a queue with five messages.
async fn start_with_queue() -> Harness {
    let harness = Harness::new().await;
    harness
        .create_stream("Q", |config| config.retention = Retention::WorkQueue)
        .await;
    harness
        .create_consumer("Q", "c", |config| {
            config.ack_wait_ns = Duration::from_secs(1800).as_nanos() as i64;
            config.metadata.insert(OWNED_KEY.into(), "true".into());
        })
        .await;
    harness.fill("Q", "Q.a", 5).await;
    harness
}

async fn take(harness: &Harness, inbox: &str, count: usize) -> Vec<Delivered> {
    harness.pull("Q", "c", inbox, count as u64);
    let got = harness.recorder.take(count).await;
    assert!(got.iter().all(|got| got.to == inbox), "{got:?}");
    got
}

/// Acknowledges as the delivery's owner, and waits for the commit.
async fn ack_as_owner(harness: &Harness, got: &Delivered) {
    let reply = format!("{}.{}", got.to, got.seq);
    harness.ack_with("Q", "c", got, AckKind::Ack, Some(&reply));
    assert_eq!(harness.recorder.confirmation().await, reply);
}

/// Unsubscribes an inbox without a last ack, as when its node fails. Advances the clock by 400 ms, which requeues its messages.
pub async fn lose_reader(harness: &Harness, inbox: &str) {
    harness.consumer_info("Q", "c").await;
    harness.recorder.set_unsubscribed(inbox, true);
    for _ in 0..2 {
        harness.clock.advance(Duration::from_millis(200));
        // Timers run after the inputs of a turn, so only the second response shows that they have.
        harness.consumer_info("Q", "c").await;
        harness.consumer_info("Q", "c").await;
    }
}

/// The sequences of first attempts, each with whether it is marked as redelivered.
fn seqs_and_marks(got: &[Delivered]) -> Vec<(u64, bool)> {
    assert!(got.iter().all(|got| got.delivered == 1), "{got:?}");
    got.iter().map(|got| (got.seq, got.is_marked)).collect()
}

fn seqs_and_counts(got: &[Delivered]) -> Vec<(u64, u64)> {
    got.iter().map(|got| (got.seq, got.delivered)).collect()
}

#[tokio::test]
async fn departed_owners_messages_are_requeued_in_order() {
    let harness = start_with_queue().await;
    let of_a = take(&harness, "a", 2).await;
    take(&harness, "b", 1).await;
    take(&harness, "a", 1).await;
    ack_as_owner(&harness, &of_a[0]).await;
    lose_reader(&harness, "a").await;
    assert_eq!(
        seqs_and_marks(&take(&harness, "b", 3).await),
        [(2, true), (4, true), (5, false)]
    );
}

#[tokio::test]
async fn former_owner_cannot_settle_a_message() {
    let harness = start_with_queue().await;
    let of_a = take(&harness, "a", 2).await;
    // Requeue in reverse order.
    harness.ack("Q", "c", &of_a[1], AckKind::Nak { delay_ns: 0 });
    harness.ack("Q", "c", &of_a[0], AckKind::Nak { delay_ns: 0 });
    let of_b = take(&harness, "b", 2).await;
    assert_eq!(seqs_and_counts(&of_b), [(1, 2), (2, 2)]);
    harness.ack_with("Q", "c", &of_a[0], AckKind::Nak { delay_ns: 0 }, Some("heard"));
    assert_eq!(harness.recorder.confirmation().await, "heard");
    // A former owner's ack is not confirmed until the current owner acknowledges.
    harness.ack_with("Q", "c", &of_a[0], AckKind::Ack, Some("a.early"));
    ack_as_owner(&harness, &of_b[0]).await;
    ack_as_owner(&harness, &of_a[0]).await;
    assert_eq!(seqs_and_counts(&take(&harness, "b", 1).await), [(3, 1)]);
}

#[tokio::test]
async fn claimed_deliveries_keep_their_owner_after_a_crash() {
    let harness = start_with_queue().await;
    let of_a = take(&harness, "a", 2).await;
    take(&harness, "b", 1).await;
    // This acknowledgement also commits the earlier deliveries.
    let last = take(&harness, "b", 1).await;
    ack_as_owner(&harness, &last[0]).await;
    let harness = harness.crash().await;
    for got in &of_a {
        harness.ack_with("Q", "c", got, AckKind::Progress, Some("a"));
    }
    harness.consumer_info("Q", "c").await;
    harness.clock.advance(Duration::from_secs(3));
    harness.consumer_info("Q", "c").await;
    let again = take(&harness, "c", 2).await;
    assert_eq!(again.iter().map(|got| got.seq).collect::<Vec<_>>(), [3, 5]);
    lose_reader(&harness, "a").await;
    assert_eq!(
        seqs_and_marks(&take(&harness, "c", 2).await),
        [(1, true), (2, true)]
    );
}

/// Sends a pull request that allows `credit` further deliveries after consumer sequence `seen`.
fn pull_window(harness: &Harness, inbox: &str, batch: u64, (seen, credit): (u64, u64)) {
    harness.pull_with("Q", "c", inbox, |request| {
        request.batch = batch;
        request.expires_ns = Duration::from_secs(10).as_nanos() as u64;
        request.window = Some(Window {
            seen,
            credit,
            is_drain: false,
        });
    });
}

#[tokio::test]
async fn repeated_window_counts_deliveries_in_flight() {
    let harness = start_with_queue().await;
    pull_window(&harness, "a", 2, (0, 2));
    let of_a = harness.recorder.take(2).await;
    pull_window(&harness, "a", 2, (0, 2));
    pull_window(&harness, "a", 2, (of_a[0].consumer_seq, 2));
    assert_eq!(seqs_and_counts(&harness.recorder.take(1).await), [(3, 1)]);
    assert_eq!(seqs_and_counts(&take(&harness, "b", 2).await), [(4, 1), (5, 1)]);
}

#[tokio::test]
async fn repeated_pulls_renew_a_readers_single_request() {
    let harness = start_with_queue().await;
    for got in take(&harness, "b", 5).await {
        ack_as_owner(&harness, &got).await;
    }
    for (batch, credit) in [(1, 1), (1, 2), (2, 2), (2, 2)] {
        pull_window(&harness, "a", batch, (0, credit));
        assert_eq!(harness.consumer_info("Q", "c").await.num_waiting, 1);
        harness.clock.advance(Duration::from_secs(9));
    }
    harness.fill("Q", "Q.a", 3).await;
    assert_eq!(seqs_and_counts(&harness.recorder.take(2).await), [(6, 1), (7, 1)]);
    assert_eq!(seqs_and_counts(&take(&harness, "b", 1).await), [(8, 1)]);
}

#[tokio::test]
async fn a_delivery_that_reached_no_client_does_not_count() {
    let harness = start_with_queue().await;
    for (kind, count) in [
        (AckKind::Unseen, 1),
        (AckKind::Nak { delay_ns: 0 }, 1),
        (AckKind::Unseen, 2),
    ] {
        let got = take(&harness, "a", 1).await;
        assert_eq!(seqs_and_counts(&got), [(1, count)]);
        harness.ack("Q", "c", &got[0], kind);
    }
    assert_eq!(seqs_and_counts(&take(&harness, "a", 2).await), [(1, 2), (2, 1)]);
    assert_eq!(harness.consumer_info("Q", "c").await.num_redelivered, 1);
}

#[tokio::test]
async fn an_unseen_message_is_a_redelivery_once_a_later_one_has_overtaken_it() {
    for withdraws in [true, false] {
        let harness = start_with_queue().await;
        let mut unseen = take(&harness, "a", 2).await;
        assert_eq!(seqs_and_counts(&take(&harness, "b", 1).await), [(3, 1)]);
        unseen.extend(take(&harness, "a", 1).await);
        if withdraws {
            pull_window(&harness, "a", 1, (0, 0));
        } else {
            unseen
                .iter()
                .for_each(|got| harness.ack("Q", "c", got, AckKind::Unseen));
        }
        let of_b = take(&harness, "b", 4).await;
        assert_eq!(
            seqs_and_marks(&of_b),
            [(1, true), (2, true), (4, false), (5, false)]
        );
        harness.ack("Q", "c", &of_b[0], AckKind::Unseen);
        assert_eq!(seqs_and_marks(&take(&harness, "b", 1).await), [(1, true)]);
    }
}

#[tokio::test]
async fn the_last_acks_of_an_unsubscribed_reader_decide_what_is_charged() {
    let harness = start_with_queue().await;
    let of_a = take(&harness, "a", 2).await;
    harness.recorder.set_unsubscribed("a", true);
    harness.clock.advance(Duration::from_millis(150));
    harness.consumer_info("Q", "c").await;
    harness.consumer_info("Q", "c").await;
    harness.ack("Q", "c", &of_a[0], AckKind::Release);
    harness.ack("Q", "c", &of_a[1], AckKind::Nak { delay_ns: 0 });
    assert_eq!(seqs_and_counts(&take(&harness, "b", 2).await), [(1, 1), (2, 2)]);
}

#[tokio::test]
async fn a_late_nak_does_not_end_the_next_delivery_with_the_same_count() {
    let harness = start_with_queue().await;
    let of_a = take(&harness, "a", 1).await;
    lose_reader(&harness, "a").await;
    assert_eq!(seqs_and_marks(&take(&harness, "b", 1).await), [(1, true)]);
    harness.ack("Q", "c", &of_a[0], AckKind::Nak { delay_ns: 0 });
    assert_eq!(seqs_and_marks(&take(&harness, "b", 1).await), [(2, false)]);
}
