//! Model test: deliveries do not depend on when a consumer is evicted for idleness, or the node restarts.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_streams::config::{AckPolicy, ConsumerConfig, DeliverPolicy, StreamConfig};
use mainstem_streams::{AckKind, PurgeOptions, Status};
use proptest::prelude::*;

use crate::common::{ACCOUNT, Delivered, Harness};
use crate::consumers::advance_until_evicted;

const SUBJECTS: [&str; 3] = ["S.a", "S.b", "S.c"];
const START_SEQ: u64 = 3;
const HOUR_NS: i64 = 3_600_000_000_000;

#[derive(Clone, Debug)]
enum Step {
    Publish(usize),
    /// Pulls all pending redeliveries plus this many new messages.
    Pull(u64),
    /// Acknowledges the unacknowledged message at this index.
    Ack(usize),
    Nak(usize),
    Delete(u64),
    /// The purge variants: below a sequence, all but the newest, one subject, or everything.
    PurgeBelow(u64),
    PurgeKeep(u64),
    PurgeSubject(usize),
    Purge,
    /// Advances the clock until all messages expire.
    Age,
    Idle,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..3_usize).prop_map(Step::Publish),
        6 => (1..5_u64).prop_map(Step::Pull),
        4 => any::<usize>().prop_map(Step::Ack),
        2 => any::<usize>().prop_map(Step::Nak),
        2 => any::<u64>().prop_map(Step::Delete),
        1 => any::<u64>().prop_map(Step::PurgeBelow),
        1 => (1..5_u64).prop_map(Step::PurgeKeep),
        1 => (0..3_usize).prop_map(Step::PurgeSubject),
        1 => Just(Step::Purge),
        1 => Just(Step::Age),
        3 => Just(Step::Idle),
        4 => Just(Step::Restart),
    ]
}

/// The stream and consumer configuration of one run.
#[derive(Clone, Debug)]
struct Scenario {
    policy: DeliverPolicy,
    filters: Vec<&'static str>,
    ack: AckPolicy,
    max_deliver: i64,
    max_ack_pending: i64,
    max_msgs: i64,
    max_per_subject: i64,
}

fn scenario() -> impl Strategy<Value = Scenario> {
    let policy = prop::sample::select(vec![
        DeliverPolicy::All,
        DeliverPolicy::New,
        DeliverPolicy::Last,
        DeliverPolicy::ByStartSequence,
        DeliverPolicy::LastPerSubject,
        DeliverPolicy::LastPerSubject,
    ]);
    let filters = prop::sample::select(vec![vec!["S.*"], vec!["S.a"], vec!["S.a", "S.b"]]);
    let ack = prop::sample::select(vec![AckPolicy::Explicit, AckPolicy::All]);
    let limits = prop::sample::select(vec![(-1, -1), (6, -1), (-1, 1), (-1, 2)]);
    let consumer = (
        prop::sample::select(vec![-1, 1, 2]),
        prop::sample::select(vec![2, 1000]),
    );
    (policy, filters, ack, consumer, limits).prop_map(|(policy, filters, ack, consumer, limits)| Scenario {
        policy,
        filters,
        ack,
        max_deliver: consumer.0,
        max_ack_pending: consumer.1,
        max_msgs: limits.0,
        max_per_subject: limits.1,
    })
}

/// An unacknowledged delivery.
struct Unacked {
    got: Delivered,
    /// The message awaits redelivery.
    is_requeued: bool,
}

struct Model {
    scenario: Scenario,
    messages: BTreeMap<u64, &'static str>,
    last_seq: u64,
    /// The messages that existed at the consumer's creation and that it must receive.
    initial: BTreeSet<u64>,
    /// The stream's last sequence at the consumer's creation.
    created_at_seq: u64,
    delivered: u64,
    unacked: BTreeMap<u64, Unacked>,
}

impl Model {
    fn matches(&self, subject: &str) -> bool {
        self.scenario
            .filters
            .iter()
            .any(|&filter| filter == "S.*" || filter == subject)
    }

    fn seqs_of_subject(&self, subject: &str) -> Vec<u64> {
        let same = self.messages.iter().filter(|(_, stored)| **stored == subject);
        same.map(|(seq, _)| *seq).collect()
    }

    fn publish(&mut self, subject: &'static str) {
        self.last_seq += 1;
        self.messages.insert(self.last_seq, subject);
        let seqs_of_subject = self.seqs_of_subject(subject);
        if self.scenario.max_per_subject > 0 && seqs_of_subject.len() > self.scenario.max_per_subject as usize
        {
            self.remove(seqs_of_subject[0]);
        }
        if self.scenario.max_msgs > 0 && self.messages.len() > self.scenario.max_msgs as usize {
            self.remove(*self.messages.keys().next().unwrap());
        }
    }

    fn remove(&mut self, seq: u64) {
        self.messages.remove(&seq);
        self.unacked.remove(&seq);
    }

    /// Creates the consumer in the model.
    fn create_consumer(&mut self) {
        let matching = self.messages.iter().filter(|(_, subject)| self.matches(subject));
        let matching: Vec<u64> = matching.map(|(seq, _)| *seq).collect();
        self.created_at_seq = self.last_seq;
        if self.scenario.policy == DeliverPolicy::ByStartSequence {
            self.delivered = START_SEQ - 1;
        }
        self.initial = match self.scenario.policy {
            DeliverPolicy::New => BTreeSet::new(),
            DeliverPolicy::Last => matching.into_iter().next_back().into_iter().collect(),
            DeliverPolicy::All | DeliverPolicy::ByStartSequence => matching.into_iter().collect(),
            DeliverPolicy::LastPerSubject => {
                let last = SUBJECTS.map(|subject| self.seqs_of_subject(subject).into_iter().next_back());
                let last = last.into_iter().flatten();
                last.filter(|seq| matching.contains(seq)).collect()
            }
            DeliverPolicy::ByStartTime => unreachable!(),
        };
    }

    /// Iterates over the messages that the consumer has yet to receive for the first time.
    fn undelivered(&self) -> impl Iterator<Item = u64> {
        let since = self.messages.range(self.delivered + 1..);
        let wanted = since.filter(|(seq, subject)| {
            if **seq <= self.created_at_seq {
                self.initial.contains(seq)
            } else {
                self.matches(subject)
            }
        });
        wanted.map(|(seq, _)| *seq)
    }

    /// Returns the expected deliveries: all redeliveries, then up to `more` new messages.
    fn expected_deliveries(&self, more: u64) -> Vec<(u64, u64)> {
        let again = self.unacked.iter().filter(|(_, unacked)| unacked.is_requeued);
        let mut expected_deliveries: Vec<_> = again
            .map(|(seq, unacked)| (*seq, unacked.got.delivered + 1))
            .collect();
        let capacity = (self.scenario.max_ack_pending as usize).saturating_sub(self.unacked.len());
        expected_deliveries.extend(
            self.undelivered()
                .take(capacity.min(more as usize))
                .map(|seq| (seq, 1)),
        );
        expected_deliveries
    }

    /// Whether deleting `seq` would expose an earlier message of its subject to a last-per-subject consumer. After a restart
    /// that message would be delivered instead, which is a known limitation.
    fn has_earlier_substitute(&self, seq: u64) -> bool {
        let is_first = seq > self.delivered && self.initial.contains(&seq);
        let is_earlier = |subject: &&str| self.seqs_of_subject(subject)[0] < seq;
        self.scenario.policy == DeliverPolicy::LastPerSubject
            && is_first
            && self.messages.get(&seq).is_some_and(is_earlier)
    }
}

struct Run {
    harness: Harness,
    model: Model,
}

impl Run {
    async fn begin(scenario: Scenario, before: &[usize]) -> Self {
        let harness = Harness::simulated(|log| log).await;
        let limits = |config: &mut StreamConfig| {
            config.max_msgs = scenario.max_msgs;
            config.max_msgs_per_subject = scenario.max_per_subject;
            config.max_age_ns = 10 * HOUR_NS;
        };
        harness.create_stream("S", limits).await;
        let model = Model {
            scenario: scenario.clone(),
            messages: BTreeMap::new(),
            last_seq: 0,
            initial: BTreeSet::new(),
            created_at_seq: 0,
            delivered: 0,
            unacked: BTreeMap::new(),
        };
        let mut run = Self { harness, model };
        for subject in before {
            run.publish(SUBJECTS[*subject]).await;
        }
        run.model.create_consumer();
        let configure = |config: &mut ConsumerConfig| {
            config.deliver_policy = scenario.policy;
            config.opt_start_seq = match scenario.policy {
                DeliverPolicy::ByStartSequence => START_SEQ,
                _ => 0,
            };
            config.filter_subjects = scenario.filters.iter().map(|&filter| filter.into()).collect();
            config.ack_policy = scenario.ack;
            config.ack_wait_ns = 100_000 * HOUR_NS;
            (config.max_deliver, config.max_ack_pending) = (scenario.max_deliver, scenario.max_ack_pending);
        };
        run.harness.create_consumer("S", "c", configure).await;
        run
    }

    async fn publish(&mut self, subject: &'static str) {
        self.model.publish(subject);
        let stored = self.harness.publish("S", subject, "x").await.unwrap();
        assert_eq!(stored.seq, self.model.last_seq);
    }

    async fn pull(&mut self, more: u64) {
        let expected = self.model.expected_deliveries(more);
        let again = expected.iter().filter(|(_, count)| *count > 1).count();
        let batch = again as u64 + more;
        self.harness.pull_with("S", "c", "inbox", |request| {
            (request.batch, request.expires_ns) = (batch, 1_000_000_000);
        });
        let mut got = self.harness.recorder.take(expected.len()).await;
        // Redeliveries can arrive in any order.
        got[..again].sort_by_key(|got| got.seq);
        let seqs: Vec<_> = got.iter().map(|got| (got.seq, got.delivered)).collect();
        assert_eq!(seqs, expected);
        for got in got {
            self.model.delivered = self.model.delivered.max(got.seq);
            let delivered = Unacked {
                got,
                is_requeued: false,
            };
            self.model.unacked.insert(delivered.got.seq, delivered);
        }
        // The info response shows that the pull was processed. Then let it expire.
        self.harness.consumer_info("S", "c").await;
        if (expected.len() as u64) < batch {
            self.harness.clock.advance(std::time::Duration::from_secs(2));
            let (_, status) = self.harness.recorder.status().await;
            assert!(matches!(status, Status::RequestTimeout { .. }), "{status:?}");
        }
        assert!(self.harness.recorder.is_quiet());
    }

    fn unacked(&self, which: usize) -> Option<Delivered> {
        let count = self.model.unacked.len().max(1);
        let unacked = self.model.unacked.values().nth(which % count);
        unacked.map(|unacked| unacked.got.clone())
    }

    async fn ack(&mut self, which: usize) {
        let Some(got) = self.unacked(which) else { return };
        self.harness.ack_sync("S", "c", &got).await;
        match self.model.scenario.ack {
            AckPolicy::All => self.model.unacked.retain(|seq, _| *seq > got.seq),
            _ => drop(self.model.unacked.remove(&got.seq)),
        }
    }

    fn nak(&mut self, which: usize) {
        let Some(got) = self.unacked(which) else { return };
        self.harness.ack("S", "c", &got, AckKind::Nak { delay_ns: 0 });
        let max_deliver = self.model.scenario.max_deliver;
        if max_deliver > 0 && got.delivered >= max_deliver as u64 {
            self.model.unacked.remove(&got.seq);
        } else if let Some(unacked) = self.model.unacked.get_mut(&got.seq) {
            unacked.is_requeued = true;
        }
    }

    async fn delete(&mut self, which: u64) {
        let count = self.model.messages.len().max(1);
        let Some(seq) = self.model.messages.keys().nth(which as usize % count).copied() else {
            return;
        };
        if !self.model.has_earlier_substitute(seq) {
            let deleted = self.harness.streams.delete_message(ACCOUNT, "S", seq, false);
            deleted.await.unwrap();
            self.model.remove(seq);
        }
    }

    async fn purge(&mut self, options: PurgeOptions, is_gone: impl Fn(&Model, u64) -> bool) {
        self.harness.streams.purge(ACCOUNT, "S", options).await.unwrap();
        let all: Vec<u64> = self.model.messages.keys().copied().collect();
        let gone: Vec<u64> = all.into_iter().filter(|&seq| is_gone(&self.model, seq)).collect();
        gone.into_iter().for_each(|seq| self.model.remove(seq));
    }

    async fn age(&mut self) {
        self.harness
            .clock
            .advance(std::time::Duration::from_secs(11 * 3600));
        let harness = &self.harness;
        let is_empty = || async { harness.info("S").await.state.msgs == 0 };
        harness.until("all messages are too old", is_empty).await;
        self.model.messages.clear();
        self.model.unacked.clear();
    }

    async fn step(mut self, step: &Step) -> Self {
        let default = PurgeOptions::default;
        match *step {
            Step::Publish(subject) => self.publish(SUBJECTS[subject]).await,
            Step::Pull(more) => self.pull(more).await,
            Step::Ack(which) => self.ack(which).await,
            Step::Nak(which) => self.nak(which),
            Step::Delete(which) => self.delete(which).await,
            Step::PurgeBelow(which) => {
                let below = which % (self.model.last_seq + 1) + 1;
                let options = PurgeOptions {
                    below_seq: below,
                    ..default()
                };
                self.purge(options, |_, seq| seq < below).await;
            }
            Step::PurgeKeep(keep) => {
                let left = |model: &Model, seq| model.messages.range(seq..).count() as u64;
                let options = PurgeOptions { keep, ..default() };
                self.purge(options, |model, seq| left(model, seq) > keep).await;
            }
            Step::PurgeSubject(subject) => {
                let options = PurgeOptions {
                    filter: Some(SUBJECTS[subject].into()),
                    ..default()
                };
                self.purge(options, |model, seq| model.messages[&seq] == SUBJECTS[subject])
                    .await;
            }
            Step::Purge => self.purge(default(), |_, _| true).await,
            Step::Age => self.age().await,
            Step::Idle => advance_until_evicted(&self.harness, "S", "c").await,
            Step::Restart => {
                // The info response shows that all earlier input was processed.
                self.harness.consumer_info("S", "c").await;
                self.harness = self.harness.restart().await;
            }
        }
        self
    }

    async fn check(&self) {
        let info = self.harness.consumer_info("S", "c").await;
        assert_eq!(info.num_ack_pending, self.model.unacked.len());
        assert_eq!(info.num_pending, self.model.undelivered().count() as u64);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, max_shrink_iters: 400, ..ProptestConfig::default() })]

    #[test]
    fn deliveries_do_not_depend_on_idling_or_restarts(
        scenario in scenario(),
        before in prop::collection::vec(0..3_usize, 0..8),
        steps in prop::collection::vec(step(), 1..40),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let mut run = Run::begin(scenario, &before).await;
            run.check().await;
            for step in &steps {
                run = run.step(step).await;
                run.check().await;
            }
            run.harness.stop().await;
        });
    }
}
