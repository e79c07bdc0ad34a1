//! Consumers whose deliveries are owned by the inbox that received them.

use std::time::Duration;

use crate::common::{Bench, Got};
use mainstem_streams::config::Retention;
use mainstem_streams::{AckKind, OWNED_KEY, Window};

/// Creates a queue with five messages.
async fn queue() -> Bench {
    let bench = Bench::new().await;
    bench
        .stream("Q", |config| config.retention = Retention::WorkQueue)
        .await;
    bench
        .consumer("Q", "c", |config| {
            config.ack_wait_ns = Duration::from_secs(1800).as_nanos() as i64;
            config.metadata.insert(OWNED_KEY.into(), "true".into());
        })
        .await;
    bench.fill("Q", "Q.a", 5).await;
    bench
}

async fn take(bench: &Bench, inbox: &str, count: usize) -> Vec<Got> {
    bench.pull("Q", "c", inbox, count as u64);
    let got = bench.outlet.take(count).await;
    assert!(got.iter().all(|got| got.to == inbox), "{got:?}");
    got
}

/// Acknowledges as the delivery's owner, and waits for the commit.
async fn done(bench: &Bench, got: &Got) {
    let reply = format!("{}.{}", got.to, got.seq);
    bench.ack_with("Q", "c", got, AckKind::Ack, Some(&reply));
    assert_eq!(bench.outlet.confirmation().await, reply);
}

fn seqs(got: &[Got]) -> Vec<(u64, u64)> {
    got.iter().map(|got| (got.seq, got.delivered)).collect()
}

#[tokio::test]
async fn what_a_client_had_comes_first_and_in_order_when_it_is_gone() {
    let bench = queue().await;
    let of_a = take(&bench, "a", 2).await;
    take(&bench, "b", 1).await;
    take(&bench, "a", 1).await;
    done(&bench, &of_a[0]).await;
    bench.outlet.set_deaf("a", true);
    bench.clock.advance(Duration::from_millis(200));
    bench.consumer_info("Q", "c").await;
    assert_eq!(seqs(&take(&bench, "b", 3).await), [(2, 2), (4, 2), (5, 1)]);
}

#[tokio::test]
async fn who_has_a_message_no_more_has_no_say() {
    let bench = queue().await;
    let of_a = take(&bench, "a", 2).await;
    // Requeue in reverse order.
    bench.ack("Q", "c", &of_a[1], AckKind::Nak { delay_ns: 0 });
    bench.ack("Q", "c", &of_a[0], AckKind::Nak { delay_ns: 0 });
    let of_b = take(&bench, "b", 2).await;
    assert_eq!(seqs(&of_b), [(1, 2), (2, 2)]);
    bench.ack_with("Q", "c", &of_a[0], AckKind::Nak { delay_ns: 0 }, Some("heard"));
    assert_eq!(bench.outlet.confirmation().await, "heard");
    // A former owner's ack is not confirmed until the current owner acknowledges.
    bench.ack_with("Q", "c", &of_a[0], AckKind::Ack, Some("a.early"));
    done(&bench, &of_b[0]).await;
    done(&bench, &of_a[0]).await;
    assert_eq!(seqs(&take(&bench, "b", 1).await), [(3, 1)]);
}

#[tokio::test]
async fn behind_a_crash_a_message_stays_with_those_who_say_that_they_have_it() {
    let bench = queue().await;
    let of_a = take(&bench, "a", 2).await;
    take(&bench, "b", 1).await;
    // This acknowledgement also commits the earlier deliveries.
    let last = take(&bench, "b", 1).await;
    done(&bench, &last[0]).await;
    let bench = bench.crash().await;
    for got in &of_a {
        bench.ack_with("Q", "c", got, AckKind::Progress, Some("a"));
    }
    bench.consumer_info("Q", "c").await;
    bench.clock.advance(Duration::from_secs(3));
    bench.consumer_info("Q", "c").await;
    let again = take(&bench, "c", 2).await;
    assert_eq!(again.iter().map(|got| got.seq).collect::<Vec<_>>(), [3, 5]);
    bench.outlet.set_deaf("a", true);
    bench.clock.advance(Duration::from_millis(200));
    bench.consumer_info("Q", "c").await;
    assert_eq!(seqs(&take(&bench, "c", 2).await), [(1, 2), (2, 2)]);
}

/// Sends a pull request with a window of `credit` messages after delivery `seen`.
fn ask(bench: &Bench, inbox: &str, batch: u64, (seen, room): (u64, u64)) {
    bench.pull_with("Q", "c", inbox, |request| {
        request.batch = batch;
        request.expires_ns = Duration::from_secs(10).as_nanos() as u64;
        request.window = Some(Window { seen, room });
    });
}

#[tokio::test]
async fn who_asks_again_does_not_get_twice_what_is_on_its_way() {
    let bench = queue().await;
    ask(&bench, "a", 2, (0, 2));
    let of_a = bench.outlet.take(2).await;
    ask(&bench, "a", 2, (0, 2));
    ask(&bench, "a", 2, (of_a[0].consumer_seq, 2));
    assert_eq!(seqs(&bench.outlet.take(1).await), [(3, 1)]);
    assert_eq!(seqs(&take(&bench, "b", 2).await), [(4, 1), (5, 1)]);
}

#[tokio::test]
async fn a_reader_has_one_request_which_stands_as_long_as_it_asks() {
    let bench = queue().await;
    for got in take(&bench, "b", 5).await {
        done(&bench, &got).await;
    }
    for (batch, room) in [(1, 1), (1, 2), (2, 2), (2, 2)] {
        ask(&bench, "a", batch, (0, room));
        assert_eq!(bench.consumer_info("Q", "c").await.num_waiting, 1);
        bench.clock.advance(Duration::from_secs(9));
    }
    bench.fill("Q", "Q.a", 3).await;
    assert_eq!(seqs(&bench.outlet.take(2).await), [(6, 1), (7, 1)]);
    assert_eq!(seqs(&take(&bench, "b", 1).await), [(8, 1)]);
}

#[tokio::test]
async fn a_delivery_that_reached_no_client_does_not_count() {
    let bench = queue().await;
    for (kind, count) in [
        (AckKind::Unseen, 1),
        (AckKind::Nak { delay_ns: 0 }, 1),
        (AckKind::Unseen, 2),
    ] {
        let got = take(&bench, "a", 1).await;
        assert_eq!(seqs(&got), [(1, count)]);
        bench.ack("Q", "c", &got[0], kind);
    }
    assert_eq!(seqs(&take(&bench, "a", 2).await), [(1, 2), (2, 1)]);
    assert_eq!(bench.consumer_info("Q", "c").await.num_redelivered, 1);
}

#[tokio::test]
async fn an_unseen_message_is_a_redelivery_once_a_later_one_has_overtaken_it() {
    for withdraws in [true, false] {
        let bench = queue().await;
        let mut unseen = take(&bench, "a", 2).await;
        assert_eq!(seqs(&take(&bench, "b", 1).await), [(3, 1)]);
        unseen.extend(take(&bench, "a", 1).await);
        match withdraws {
            true => ask(&bench, "a", 1, (0, 0)),
            false => unseen
                .iter()
                .for_each(|got| bench.ack("Q", "c", got, AckKind::Unseen)),
        }
        let of_b = take(&bench, "b", 4).await;
        assert_eq!(seqs(&of_b), [(1, 2), (2, 2), (4, 1), (5, 1)]);
        bench.ack("Q", "c", &of_b[0], AckKind::Unseen);
        assert_eq!(seqs(&take(&bench, "b", 1).await), [(1, 2)], "it counts once");
    }
}
