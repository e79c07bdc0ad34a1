//! Dead-lettering in queues: by age, queue length, delivery count, or rejection.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use crate::common::{ACCOUNT, Delivered, Harness};
use crate::owners::lose_reader;
use mainstem_streams::config::Retention;
use mainstem_streams::{AckKind, DeadLetterCause, OWNED_KEY};

/// The queue's maximum message age. Large enough that the linger time which proposals add to the clock does not matter.
const MAX_AGE: Duration = Duration::from_secs(1_000);
const CLOCK_STEP: Duration = Duration::from_secs(300);
const CLIENTS: [&str; 2] = ["a", "b"];
/// One subject per priority, lowest first.
const SUBJECTS: [&str; 3] = ["Q.a", "Q.b", "Q.c"];

async fn start_with_queue(policy: &[(&str, String)]) -> Harness {
    let harness = Harness::simulated(|log| log).await;
    harness
        .create_stream("Q", |config| {
            config.retention = Retention::WorkQueue;
            let policy = policy
                .iter()
                .map(|(key, value)| ((*key).into(), value.as_str().into()));
            config.metadata.extend(policy);
        })
        .await;
    harness
        .create_consumer("Q", "c", |config| {
            config.ack_wait_ns = Duration::from_secs(1 << 30).as_nanos() as i64;
            config.max_ack_pending = -1;
            config.metadata.insert(OWNED_KEY.into(), "true".into());
        })
        .await;
    harness
}

async fn pull_and_claim(harness: &Harness, inbox: &str, count: usize) -> Vec<Delivered> {
    harness.pull("Q", "c", inbox, count as u64);
    let got = harness.recorder.take(count).await;
    for got in &got {
        assert_eq!(got.to, inbox);
        harness.ack_with("Q", "c", got, AckKind::Progress, Some(inbox));
    }
    got
}

#[derive(Clone, Copy, Debug)]
enum Op {
    /// Message count and priority.
    Publish(u64, usize),
    Take(usize, usize),
    Ack(usize),
    Nack(usize),
    Reject(usize),
    Leave(usize),
    Wait(u32),
    Purge,
    Restart,
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        4 => (1..4_u64, 0..3_usize).prop_map(|(count, priority)| Op::Publish(count, priority)),
        4 => (0..2_usize, 1..4_usize).prop_map(|(client, count)| Op::Take(client, count)),
        2 => any::<usize>().prop_map(Op::Ack),
        3 => any::<usize>().prop_map(Op::Nack),
        2 => any::<usize>().prop_map(Op::Reject),
        1 => (0..2_usize).prop_map(Op::Leave),
        2 => (1..3_u32).prop_map(Op::Wait),
        1 => Just(Op::Purge),
        1 => Just(Op::Restart),
    ];
    proptest::collection::vec(op, 1..40)
}

/// The expected state of the queue.
#[derive(Default)]
struct Model {
    max_msgs: Option<u64>,
    max_deliver: Option<u64>,
    now: Duration,
    /// The priority of every message published, in sequence order.
    priorities: Vec<usize>,
    /// Ready messages in delivery order, each with its publish time and delivery count.
    ready: BTreeMap<(Reverse<usize>, u64), (Duration, u64)>,
    unacked: Vec<(Delivered, Duration)>,
    dead: Vec<(u64, DeadLetterCause)>,
}

impl Model {
    /// Returns a message's sort key in `ready`.
    fn sort_key(&self, seq: u64) -> (Reverse<usize>, u64) {
        (Reverse(self.priorities[seq as usize - 1]), seq)
    }

    /// Takes the next messages to deliver. Expired ones that reach the head are dead-lettered.
    fn next(&mut self, count: usize) -> Vec<(u64, Duration, u64)> {
        let mut next = Vec::new();
        while next.len() < count
            && let Some(((_, seq), (published_at, delivered))) = self.ready.pop_first()
        {
            if self.now - published_at >= MAX_AGE {
                self.dead.push((seq, DeadLetterCause::Expired))
            } else {
                next.push((seq, published_at, delivered))
            }
        }
        next
    }

    fn requeue(&mut self, at: usize) {
        let (got, published_at) = self.unacked.remove(at);
        if self.max_deliver.is_some_and(|max| got.delivered >= max) {
            self.dead.push((got.seq, DeadLetterCause::DeliveryLimit))
        } else {
            self.ready
                .insert(self.sort_key(got.seq), (published_at, got.delivered));
        }
    }

    /// Requeues messages whose reader was lost, which is not charged.
    fn requeue_all(&mut self, client: Option<&str>) {
        for at in (0..self.unacked.len()).rev() {
            if client.is_none_or(|client| self.unacked[at].0.to == client) {
                self.unacked[at].0.delivered -= 1;
                self.requeue(at);
            }
        }
    }

    fn remove_dead_messages(&mut self) {
        let mut excess = (self.ready.len() as u64).saturating_sub(self.max_msgs.unwrap_or(u64::MAX));
        while let Some((&(priority, seq), &(published_at, _))) = self.ready.first_key_value() {
            let cause = if self.now - published_at >= MAX_AGE {
                DeadLetterCause::Expired
            } else if excess > 0 {
                DeadLetterCause::MaxLength
            } else {
                break;
            };
            excess = excess.saturating_sub(1);
            self.ready.remove(&(priority, seq));
            self.dead.push((seq, cause));
        }
    }
}

async fn run(
    ops: Vec<Op>,
    (max_msgs, max_deliver): (Option<u64>, Option<u64>),
    (keeps, has_priorities): (bool, bool),
) -> TestCaseResult {
    let limits = [("max_msgs", max_msgs), ("max_deliver", max_deliver)];
    let limits = limits
        .into_iter()
        .filter_map(|(key, limit)| Some((key, limit?.to_string())));
    let age = [("max_age_ns", MAX_AGE.as_nanos().to_string())];
    let keeps_dead = keeps.then(|| ("keeps_dead", String::new()));
    let urgent = has_priorities.then(|| ("urgent", format!("{} {}", SUBJECTS[2], SUBJECTS[1])));
    let policy: Vec<_> = limits.chain(age).chain(keeps_dead).chain(urgent).collect();
    let mut harness = start_with_queue(&policy).await;
    let mut model = Model {
        max_msgs,
        max_deliver,
        ..Model::default()
    };
    for op in ops {
        let mut before = model.dead.len();
        match op {
            Op::Publish(count, priority) => {
                harness.fill("Q", SUBJECTS[priority], count).await;
                for _ in 0..count {
                    model.priorities.push(if has_priorities { priority } else { 0 });
                    let sort_key = model.sort_key(model.priorities.len() as u64);
                    model.ready.insert(sort_key, (model.now, 0));
                }
            }
            Op::Take(client, count) => {
                let next = model.next(count);
                if next.is_empty() {
                    continue;
                }
                let got = pull_and_claim(&harness, CLIENTS[client], next.len()).await;
                for (got, (seq, published_at, delivered)) in got.into_iter().zip(next) {
                    prop_assert_eq!((got.seq, got.delivered), (seq, delivered + 1));
                    model.unacked.push((got, published_at));
                }
            }
            Op::Ack(_) | Op::Nack(_) | Op::Reject(_) if model.unacked.is_empty() => continue,
            Op::Ack(at) => {
                let (got, _) = model.unacked.remove(at % model.unacked.len());
                harness.ack("Q", "c", &got, AckKind::Ack);
            }
            Op::Nack(at) => {
                let at = at % model.unacked.len();
                harness.ack("Q", "c", &model.unacked[at].0, AckKind::Nak { delay_ns: 0 });
                model.requeue(at);
            }
            Op::Reject(at) => {
                let (got, _) = model.unacked.remove(at % model.unacked.len());
                let reason = String::new();
                harness.ack("Q", "c", &got, AckKind::Term { reason });
                if keeps {
                    model.dead.push((got.seq, DeadLetterCause::Rejected));
                }
            }
            Op::Leave(client) => {
                lose_reader(&harness, CLIENTS[client]).await;
                model.now += Duration::from_millis(400);
                harness.recorder.set_unsubscribed(CLIENTS[client], false);
                model.requeue_all(Some(CLIENTS[client]));
            }
            Op::Wait(steps) => {
                model.now += CLOCK_STEP * steps;
                harness.clock.advance(CLOCK_STEP * steps);
            }
            Op::Purge => {
                let count = model.ready.len() as u64;
                harness
                    .streams
                    .consumers()
                    .purge_ready(ACCOUNT, "Q", "c", count)
                    .await
                    .unwrap();
                model.ready.clear();
            }
            Op::Restart => {
                let died = harness.recorder.dead_count();
                prop_assert_eq!(died, model.dead.len() as u64);
                harness = harness.restart().await;
                harness.consumer_info("Q", "c").await;
                // No client claims its deliveries within the grace period, so they are requeued.
                harness.clock.advance(Duration::from_secs(3));
                model.now += Duration::from_secs(3);
                model.dead.clear();
                before = 0;
                model.requeue_all(None);
            }
        }
        model.remove_dead_messages();
        model.dead[before..].sort_unstable_by_key(|(seq, _)| *seq);
        let died = model.dead.len() as u64;
        let left = (model.ready.len() + model.unacked.len()) as u64;
        let ready = model.ready.len() as u64;
        let matches_model = || async {
            let info = harness.consumer_info("Q", "c").await;
            let is_ready = info.num_pending + info.num_returned as u64 == ready;
            is_ready && harness.recorder.dead_count() == died && harness.info("Q").await.state.msgs == left
        };
        harness
            .until(
                &format!("{died} are dead, {left} left and {ready} ready after {op:?}"),
                matches_model,
            )
            .await;
        if keeps {
            let mut letters = harness.recorder.take_dead_letters();
            if has_priorities {
                letters.sort_unstable_by_key(|(seq, _)| *seq);
            }
            prop_assert_eq!(&letters, &model.dead[before..]);
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn queue_matches_its_model(
        ops in ops(),
        limits in (proptest::option::of(1..5_u64), proptest::option::of(1..4_u64)),
        kind: (bool, bool),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(ops, limits, kind))?;
    }
}

#[tokio::test]
async fn unsettled_dead_letters_are_retried() {
    let harness = start_with_queue(&[("max_msgs", "1".into()), ("keeps_dead", String::new())]).await;
    harness.recorder.refuse_dead_letters(true);
    harness.fill("Q", "Q.a", 2).await;
    let expected = [(1, DeadLetterCause::MaxLength)];
    assert_eq!(harness.recorder.wait_for_dead_letters().await, expected);
    // Dead messages are not delivered, even while their letters are unsettled.
    assert_eq!(pull_and_claim(&harness, "a", 1).await[0].seq, 2);
    harness.clock.advance(Duration::from_secs(2));
    assert_eq!(harness.recorder.wait_for_dead_letters().await, expected);
    harness.recorder.refuse_dead_letters(false);
    harness.clock.advance(Duration::from_secs(2));
    assert_eq!(harness.recorder.wait_for_dead_letters().await, expected);
    wait_for_count(&harness, 1).await;
}

#[tokio::test]
async fn deliveries_pass_expired_messages_while_dead_letters_are_refused() {
    const EXPIRED: u64 = 3000;
    let policy = [
        ("max_age_ns", MAX_AGE.as_nanos().to_string()),
        ("keeps_dead", String::new()),
    ];
    let mut harness = start_with_queue(&policy).await;
    harness.recorder.refuse_dead_letters(true);
    harness.fill("Q", "Q.a", EXPIRED).await;
    harness.clock.advance(MAX_AGE + CLOCK_STEP);
    for fresh in [EXPIRED + 1, EXPIRED + 2] {
        harness.fill("Q", "Q.a", 1).await;
        let got = pull_and_claim(&harness, "a", 1).await.remove(0);
        assert_eq!(got.seq, fresh);
        harness.ack_with("Q", "c", &got, AckKind::Ack, Some("a.1"));
        harness.recorder.confirmation().await;
        assert!(harness.consumer_info("Q", "c").await.num_ack_pending <= 1024);
        if fresh == EXPIRED + 1 {
            // A new leader finds the skipped messages again.
            harness = harness.restart().await;
            harness.recorder.refuse_dead_letters(true);
            harness.consumer_info("Q", "c").await;
            harness.clock.advance(Duration::from_secs(3));
        }
    }

    // A waiting reader neither gets the expired messages nor keeps them from leaving.
    harness.pull("Q", "c", "a", 1);
    harness.consumer_info("Q", "c").await;
    harness.recorder.take_dead_letters();
    harness.recorder.refuse_dead_letters(false);
    harness.clock.advance(Duration::from_secs(2));
    wait_for_count(&harness, 0).await;
    let letters = harness.recorder.take_dead_letters();
    assert!(letters.iter().map(|(seq, _)| *seq).eq(1..=EXPIRED));
    harness.fill("Q", "Q.a", 1).await;
    assert_eq!(harness.recorder.take(1).await[0].seq, EXPIRED + 3);
}

async fn wait_for_count(harness: &Harness, msgs: u64) {
    let is_left = || async { harness.info("Q").await.state.msgs == msgs };
    harness.until(&format!("{msgs} are left"), is_left).await;
}

#[tokio::test]
async fn reject_is_confirmed_after_its_dead_letter_is_settled() {
    let harness = start_with_queue(&[("keeps_dead", String::new())]).await;
    harness.recorder.refuse_dead_letters(true);
    harness.fill("Q", "Q.a", 1).await;
    let got = pull_and_claim(&harness, "a", 1).await;
    let reason = String::new();
    harness.ack_with("Q", "c", &got[0], AckKind::Term { reason }, Some("a.1"));
    harness.recorder.wait_for_dead_letters().await;
    assert_eq!(harness.info("Q").await.state.msgs, 1);
    harness.recorder.refuse_dead_letters(false);
    harness.clock.advance(Duration::from_secs(2));
    assert_eq!(harness.recorder.confirmation().await, "a.1");
    assert_eq!(harness.info("Q").await.state.msgs, 0);
}

#[tokio::test]
async fn unacked_messages_do_not_count_towards_max_bytes() {
    let harness = start_with_queue(&[("max_bytes", "100".into())]).await;
    // Each message counts 30 bytes of overhead.
    for payload in ["1", "2", "3"] {
        harness.publish("Q", "Q.a", payload).await.unwrap();
    }
    wait_for_count(&harness, 2).await;
    assert_eq!(pull_and_claim(&harness, "a", 1).await[0].payload, "2");
    harness.publish("Q", "Q.a", "4").await.unwrap();
    lose_reader(&harness, "a").await;
    wait_for_count(&harness, 2).await;
    let left = pull_and_claim(&harness, "b", 2).await;
    assert_eq!(
        left.iter().map(|got| &*got.payload).collect::<Vec<_>>(),
        ["3", "4"]
    );
}
