//! Dead-lettering in queues: by age, queue length, delivery count, or rejection.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::TestCaseResult;

use crate::common::{ACCOUNT, Bench, Got};
use mainstem_streams::config::Retention;
use mainstem_streams::{AckKind, Cause, OWNED_KEY};

/// Large enough that the linger time which proposals add to the clock does not matter.
const AGE: Duration = Duration::from_secs(1_000);
const STEP: Duration = Duration::from_secs(300);
const CLIENTS: [&str; 2] = ["a", "b"];
/// One subject per priority, lowest first.
const SUBJECTS: [&str; 3] = ["Q.a", "Q.b", "Q.c"];

async fn queue(policy: &[(&str, String)]) -> Bench {
    let bench = Bench::simulated(|log| log).await;
    bench
        .stream("Q", |config| {
            config.retention = Retention::WorkQueue;
            let policy = policy
                .iter()
                .map(|(key, value)| ((*key).into(), value.as_str().into()));
            config.metadata.extend(policy);
        })
        .await;
    bench
        .consumer("Q", "c", |config| {
            config.ack_wait_ns = Duration::from_secs(1 << 30).as_nanos() as i64;
            config.metadata.insert(OWNED_KEY.into(), "true".into());
        })
        .await;
    bench
}

async fn take(bench: &Bench, inbox: &str, count: usize) -> Vec<Got> {
    bench.pull("Q", "c", inbox, count as u64);
    let got = bench.outlet.take(count).await;
    for got in &got {
        assert_eq!(got.to, inbox);
        bench.ack_with("Q", "c", got, AckKind::Progress, Some(inbox));
    }
    got
}

#[derive(Clone, Copy, Debug)]
enum Act {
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

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let act = prop_oneof![
        4 => (1..4_u64, 0..3_usize).prop_map(|(count, rank)| Act::Publish(count, rank)),
        4 => (0..2_usize, 1..4_usize).prop_map(|(client, count)| Act::Take(client, count)),
        2 => any::<usize>().prop_map(Act::Ack),
        3 => any::<usize>().prop_map(Act::Nack),
        2 => any::<usize>().prop_map(Act::Reject),
        1 => (0..2_usize).prop_map(Act::Leave),
        2 => (1..3_u32).prop_map(Act::Wait),
        1 => Just(Act::Purge),
        1 => Just(Act::Restart),
    ];
    proptest::collection::vec(act, 1..40)
}

/// The expected state of the queue.
#[derive(Default)]
struct Model {
    max_msgs: Option<u64>,
    max_deliver: Option<u64>,
    now: Duration,
    /// The priority of every message published, in sequence order.
    ranks: Vec<usize>,
    /// Ready messages in delivery order, each with its publish time and delivery count.
    ready: BTreeMap<(Reverse<usize>, u64), (Duration, u64)>,
    held: Vec<(Got, Duration)>,
    dead: Vec<(u64, Cause)>,
}

impl Model {
    /// Returns a message's sort key in `ready`.
    fn place(&self, seq: u64) -> (Reverse<usize>, u64) {
        (Reverse(self.ranks[seq as usize - 1]), seq)
    }

    /// Takes the next messages to deliver. Expired ones that reach the head are dead-lettered.
    fn next(&mut self, count: usize) -> Vec<(u64, Duration, u64)> {
        let mut next = Vec::new();
        while next.len() < count
            && let Some(((_, seq), (came, delivered))) = self.ready.pop_first()
        {
            match self.now - came >= AGE {
                true => self.dead.push((seq, Cause::Expired)),
                false => next.push((seq, came, delivered)),
            }
        }
        next
    }

    fn again(&mut self, at: usize) {
        let (got, came) = self.held.remove(at);
        match self.max_deliver.is_some_and(|max| got.delivered >= max) {
            true => self.dead.push((got.seq, Cause::TooOften)),
            false => drop(self.ready.insert(self.place(got.seq), (came, got.delivered))),
        }
    }

    fn all_again(&mut self, client: Option<&str>) {
        for at in (0..self.held.len()).rev() {
            if client.is_none_or(|client| self.held[at].0.to == client) {
                self.again(at);
            }
        }
    }

    fn reap(&mut self) {
        let mut excess = (self.ready.len() as u64).saturating_sub(self.max_msgs.unwrap_or(u64::MAX));
        while let Some((&(rank, seq), &(came, _))) = self.ready.first_key_value() {
            let cause = match self.now - came >= AGE {
                true => Cause::Expired,
                false if excess > 0 => Cause::TooMany,
                false => break,
            };
            excess = excess.saturating_sub(1);
            self.ready.remove(&(rank, seq));
            self.dead.push((seq, cause));
        }
    }
}

async fn run(
    acts: Vec<Act>,
    (max_msgs, max_deliver): (Option<u64>, Option<u64>),
    (keeps, has_ranks): (bool, bool),
) -> TestCaseResult {
    let limits = [("max_msgs", max_msgs), ("max_deliver", max_deliver)];
    let limits = limits
        .into_iter()
        .filter_map(|(key, limit)| Some((key, limit?.to_string())));
    let age = [("max_age_ns", AGE.as_nanos().to_string())];
    let keeps_dead = keeps.then(|| ("keeps_dead", String::new()));
    let urgent = has_ranks.then(|| ("urgent", format!("{} {}", SUBJECTS[2], SUBJECTS[1])));
    let policy: Vec<_> = limits.chain(age).chain(keeps_dead).chain(urgent).collect();
    let mut bench = queue(&policy).await;
    let mut model = Model {
        max_msgs,
        max_deliver,
        ..Model::default()
    };
    for act in acts {
        let mut before = model.dead.len();
        match act {
            Act::Publish(count, rank) => {
                bench.fill("Q", SUBJECTS[rank], count).await;
                for _ in 0..count {
                    model.ranks.push(if has_ranks { rank } else { 0 });
                    let place = model.place(model.ranks.len() as u64);
                    model.ready.insert(place, (model.now, 0));
                }
            }
            Act::Take(client, count) => {
                let next = model.next(count);
                if next.is_empty() {
                    continue;
                }
                let got = take(&bench, CLIENTS[client], next.len()).await;
                for (got, (seq, came, delivered)) in got.into_iter().zip(next) {
                    prop_assert_eq!((got.seq, got.delivered), (seq, delivered + 1));
                    model.held.push((got, came));
                }
            }
            Act::Ack(_) | Act::Nack(_) | Act::Reject(_) if model.held.is_empty() => continue,
            Act::Ack(at) => {
                let (got, _) = model.held.remove(at % model.held.len());
                bench.ack("Q", "c", &got, AckKind::Ack);
            }
            Act::Nack(at) => {
                let at = at % model.held.len();
                bench.ack("Q", "c", &model.held[at].0, AckKind::Nak { delay_ns: 0 });
                model.again(at);
            }
            Act::Reject(at) => {
                let (got, _) = model.held.remove(at % model.held.len());
                let reason = String::new();
                bench.ack("Q", "c", &got, AckKind::Term { reason });
                if keeps {
                    model.dead.push((got.seq, Cause::Rejected));
                }
            }
            Act::Leave(client) => {
                bench.outlet.set_deaf(CLIENTS[client], true);
                bench.clock.advance(Duration::from_millis(200));
                model.now += Duration::from_millis(200);
                bench.consumer_info("Q", "c").await;
                bench.consumer_info("Q", "c").await;
                bench.outlet.set_deaf(CLIENTS[client], false);
                model.all_again(Some(CLIENTS[client]));
            }
            Act::Wait(steps) => {
                model.now += STEP * steps;
                bench.clock.advance(STEP * steps);
            }
            Act::Purge => {
                let count = model.ready.len() as u64;
                bench
                    .streams
                    .purge_waiting(ACCOUNT, "Q", "c", count)
                    .await
                    .unwrap();
                model.ready.clear();
            }
            Act::Restart => {
                let died = bench.outlet.died();
                prop_assert_eq!(died, model.dead.len() as u64);
                bench = bench.restart().await;
                bench.consumer_info("Q", "c").await;
                // No client claims its deliveries within the grace period, so they are requeued.
                bench.clock.advance(Duration::from_secs(3));
                model.now += Duration::from_secs(3);
                model.dead.clear();
                before = 0;
                model.all_again(None);
            }
        }
        model.reap();
        model.dead[before..].sort_unstable_by_key(|(seq, _)| *seq);
        let (died, left) = (
            model.dead.len() as u64,
            (model.ready.len() + model.held.len()) as u64,
        );
        let ready = model.ready.len() as u64;
        let is_there = || async {
            let info = bench.consumer_info("Q", "c").await;
            let is_ready = info.num_pending + info.num_returned as u64 == ready;
            is_ready && bench.outlet.died() == died && bench.info("Q").await.state.msgs == left
        };
        bench
            .until(
                &format!("{died} are dead, {left} left and {ready} ready after {act:?}"),
                is_there,
            )
            .await;
        if keeps {
            let mut letters = bench.outlet.letters();
            if has_ranks {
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
    fn a_queue_is_as_its_model(
        acts in acts(),
        limits in (proptest::option::of(1..5_u64), proptest::option::of(1..4_u64)),
        kind: (bool, bool),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run(acts, limits, kind))?;
    }
}

#[tokio::test]
async fn letters_that_nobody_takes_come_again() {
    let bench = queue(&[("max_msgs", "1".into()), ("keeps_dead", String::new())]).await;
    bench.outlet.refuse_letters(true);
    bench.fill("Q", "Q.a", 2).await;
    let expected = [(1, Cause::TooMany)];
    assert_eq!(bench.outlet.some_letters().await, expected);
    // Dead messages are not delivered, even while their letters are unsettled.
    assert_eq!(take(&bench, "a", 1).await[0].seq, 2);
    bench.clock.advance(Duration::from_secs(2));
    assert_eq!(bench.outlet.some_letters().await, expected);
    bench.outlet.refuse_letters(false);
    bench.clock.advance(Duration::from_secs(2));
    assert_eq!(bench.outlet.some_letters().await, expected);
    left(&bench, 1).await;
}

async fn left(bench: &Bench, msgs: u64) {
    let is_left = || async { bench.info("Q").await.state.msgs == msgs };
    bench.until(&format!("{msgs} are left"), is_left).await;
}

#[tokio::test]
async fn who_rejects_a_message_hears_when_it_is_safe() {
    let bench = queue(&[("keeps_dead", String::new())]).await;
    bench.outlet.refuse_letters(true);
    bench.fill("Q", "Q.a", 1).await;
    let got = take(&bench, "a", 1).await;
    let reason = String::new();
    bench.ack_with("Q", "c", &got[0], AckKind::Term { reason }, Some("a.1"));
    bench.outlet.some_letters().await;
    assert_eq!(bench.info("Q").await.state.msgs, 1);
    bench.outlet.refuse_letters(false);
    bench.clock.advance(Duration::from_secs(2));
    assert_eq!(bench.outlet.confirmation().await, "a.1");
    assert_eq!(bench.info("Q").await.state.msgs, 0);
}

#[tokio::test]
async fn bytes_of_what_clients_have_do_not_count() {
    let bench = queue(&[("max_bytes", "100".into())]).await;
    // Each message counts 30 bytes of overhead.
    for payload in ["1", "2", "3"] {
        bench.publish("Q", "Q.a", payload).await.unwrap();
    }
    left(&bench, 2).await;
    assert_eq!(take(&bench, "a", 1).await[0].payload, "2");
    bench.publish("Q", "Q.a", "4").await.unwrap();
    bench.consumer_info("Q", "c").await;
    bench.outlet.set_deaf("a", true);
    bench.clock.advance(Duration::from_millis(200));
    bench.consumer_info("Q", "c").await;
    left(&bench, 2).await;
    let left = take(&bench, "b", 2).await;
    assert_eq!(
        left.iter().map(|got| &*got.payload).collect::<Vec<_>>(),
        ["3", "4"]
    );
}
