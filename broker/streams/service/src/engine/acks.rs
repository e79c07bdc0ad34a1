//! Handles acknowledgements and flow control responses from clients.

use std::hash::BuildHasher;

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::Engine;
use super::consumer::Consumer;
use super::input::Key;
use crate::command::StreamId;
use crate::config::AckPolicy;
use crate::handle::{ConsumerRef, StreamRef};
use crate::outlet::{Advisory, Status, Target};
use crate::types::{Ack, AckKind};

impl Engine {
    pub(super) fn ack(&mut self, stream: StreamId, name: &str, ack: Ack) {
        let Some(key) = self.in_use(stream, name).filter(|key| self.takes_acks(*key)) else {
            // Send no response while the stream is moving; the client retries.
            if self.is_on_its_way(stream) {
                return;
            }
            if let (Some(reply), Some(stream)) = (ack.reply, self.stream(stream)) {
                self.nobody(&stream, name, reply, ack.asker);
            }
            return;
        };
        if matches!(ack.kind, AckKind::Ack | AckKind::Next(_)) {
            self.sample(key, &ack);
        }
        match ack.kind {
            AckKind::Ack | AckKind::Term { .. } | AckKind::Next(_) if self.is_anothers(key, &ack) => {}
            AckKind::Ack => self.acknowledge(key, ack.stream_seq, ack.reply),
            AckKind::Unknown => self.confirm_at_once(key, ack.reply),
            AckKind::Nak { .. } | AckKind::Unseen if !self.is_of_owner(key, &ack) => {
                self.confirm_at_once(key, ack.reply);
            }
            AckKind::Unseen => {
                self.requeue_unseen(key, ack.stream_seq);
                self.confirm_at_once(key, ack.reply);
            }
            AckKind::Nak { delay_ns } => {
                self.nak(key, &ack, delay_ns);
                self.confirm_at_once(key, ack.reply);
            }
            AckKind::Progress if self.claim(key, &ack) => {}
            AckKind::Progress => {
                self.extend(key, ack.stream_seq);
                self.confirm_at_once(key, ack.reply);
            }
            AckKind::Term { ref reason } => {
                let reason = reason.clone();
                self.terminate(key, &ack, reason);
                if !self.reject(key, &ack) {
                    self.acknowledge(key, ack.stream_seq, ack.reply);
                }
            }
            AckKind::Next(mut request) => {
                request.asker = ack.asker;
                self.acknowledge(key, ack.stream_seq, None);
                self.pull_of(key, request);
            }
        }
        let owners = self
            .consumers
            .get(&key)
            .and_then(|consumer| consumer.owners.as_ref());
        if owners.is_some_and(|owners| owners.awaits_claims()) {
            self.make_ready(key);
        }
        self.arm(key);
    }

    fn takes_acks(&self, key: Key) -> bool {
        let consumer = self.consumers.get(&key);
        consumer.is_some_and(|consumer| consumer.takes_acks())
    }

    pub(super) fn acknowledge(&mut self, key: Key, seq: u64, reply: Option<Bytes>) {
        let wall_ns = self.parts.clock.wall_ns();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.used_ns = self.now_ns;
        // This leader never delivered the sequence: it is bogus, or a previous leader was further ahead.
        if seq >= consumer.next_seq {
            return;
        }
        match consumer.config.ack_policy {
            AckPolicy::All => consumer.exhausted = consumer.exhausted.split_off(&(seq + 1)),
            _ => drop(consumer.exhausted.remove(&seq)),
        }
        let was_full = consumer.room() == 0;
        let acknowledged = match consumer.config.ack_policy {
            AckPolicy::Explicit => ack_one(consumer, seq),
            AckPolicy::All => ack_up_to(consumer, seq),
            AckPolicy::FlowControl => ack_pending_up_to(consumer, seq),
            AckPolicy::None => false,
        };
        if acknowledged {
            consumer.activity.acked_ns = wall_ns;
            consumer.move_floor();
        } else if consumer.config.ack_policy == AckPolicy::Explicit
            && consumer.removes()
            && seq <= consumer.delivered.stream
            && self
                .parts
                .machine
                .with(|view| view.is_match(key.0, &consumer.filters, seq))
                .unwrap_or(false)
        {
            // The message is no longer pending, as after reaching the delivery limit, but the ack still removes it from the
            // stream.
            consumer.done(seq);
        }
        if let Some(dead) = &mut consumer.dead {
            dead.left(seq, None);
            // A client that rejected the message is waiting for its removal to be confirmed.
            let rejected = dead.waiting.remove(&seq).and_then(|death| death.reply);
            consumer.news.confirm.extend(rejected.map(|reply| (seq, reply)));
        }
        let urgent = !consumer.news.is_empty();
        match reply {
            // Confirm only once all earlier progress is committed.
            Some(reply) if urgent || self.proposal.is_some() => consumer.news.confirm.push((seq, reply)),
            Some(reply) => self
                .parts
                .outlet
                .confirmed(consumer.handle.stream().account(), reply),
            None => {}
        }
        if urgent || !consumer.news.confirm.is_empty() {
            self.dirty.insert(key);
        }
        if was_full {
            self.make_ready(key);
        }
    }

    /// Emits an ack latency advisory for the share of acks that `sample_freq` selects.
    fn sample(&self, key: Key, ack: &Ack) {
        let Some(consumer) = self.consumers.get(&key) else {
            return;
        };
        let config = &consumer.config;
        // A delivery count of 0 marks an ack forwarded by the previous leader, which already sampled it.
        let is_handed_on = ack.delivered == 0;
        if is_handed_on || config.sample_freq.is_empty() || config.ack_policy != AckPolicy::Explicit {
            return;
        }
        let Some(unacked) = consumer.pending.get(ack.stream_seq) else {
            return;
        };
        let freq = config
            .sample_freq
            .strip_suffix('%')
            .unwrap_or(&config.sample_freq);
        let percent = freq.parse::<u64>().unwrap_or(0);
        if FixedState::default().hash_one(ack.consumer_seq) % 100 >= percent {
            return;
        }
        let delivered_ns = unacked.delivered_ns(consumer.ack_wait_ns(unacked.count));
        let handle = &consumer.handle;
        self.parts.outlet.advisory(
            handle.stream().account(),
            Advisory::Acknowledged {
                stream: handle.stream().name().clone(),
                consumer: handle.name().clone(),
                stream_seq: ack.stream_seq,
                consumer_seq: ack.consumer_seq,
                deliveries: ack.delivered,
                took_ns: self.now_ns.saturating_sub(delivered_ns),
            },
        );
    }

    fn nak(&mut self, key: Key, ack: &Ack, delay_ns: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.used_ns = self.now_ns;
        // Queue messages are requeued in any order, so the ack floor cannot identify a stale nak for them.
        let is_below = consumer.owners.is_none() && ack.consumer_seq <= consumer.floor.consumer;
        if is_below || consumer.pending.get(ack.stream_seq).is_none() {
            return;
        }
        let handle = consumer.handle.clone();
        self.parts.outlet.advisory(
            handle.stream().account(),
            Advisory::Nak {
                stream: handle.stream().name().clone(),
                consumer: handle.name().clone(),
                stream_seq: ack.stream_seq,
                consumer_seq: ack.consumer_seq,
                deliveries: ack.delivered,
            },
        );
        match delay_ns {
            0 => {
                // Cancel any earlier delay.
                self.put_off(key, ack.stream_seq, 0);
                self.again(key, ack.stream_seq);
            }
            _ => self.put_off(key, ack.stream_seq, delay_ns),
        }
    }

    /// Handles an in-progress ack by restarting the message's ack wait.
    pub(super) fn extend(&mut self, key: Key, seq: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.used_ns = self.now_ns;
        if let Some(unacked) = consumer.pending.get(seq) {
            let wait_ns = consumer.ack_wait_ns(unacked.count);
            self.put_off(key, seq, wait_ns);
        }
    }

    /// Schedules redelivery `delay_ns` from now, and replicates that deadline so that it survives a failover.
    pub(super) fn put_off(&mut self, key: Key, seq: u64, delay_ns: u64) {
        let wall_ns = self.parts.clock.wall_ns();
        if let Some(consumer) = self.consumers.get_mut(&key) {
            let deadline_ns = self.now_ns.saturating_add(delay_ns);
            consumer.pending.set_deadline(seq, deadline_ns);
            consumer.note_put_off(seq, wall_ns.saturating_add(delay_ns));
            self.dirty.insert(key);
        }
    }

    fn terminate(&mut self, key: Key, ack: &Ack, reason: String) {
        let Some(consumer) = self.consumers.get(&key) else {
            return;
        };
        let handle = &consumer.handle;
        self.parts.outlet.advisory(
            handle.stream().account(),
            Advisory::Terminated {
                stream: handle.stream().name().clone(),
                consumer: handle.name().clone(),
                stream_seq: ack.stream_seq,
                consumer_seq: ack.consumer_seq,
                deliveries: ack.delivered,
                reason,
            },
        );
    }

    /// Confirms an ack whose effect need not be durable, without waiting for a commit.
    fn confirm_at_once(&self, key: Key, reply: Option<Bytes>) {
        if let (Some(reply), Some(consumer)) = (reply, self.consumers.get(&key)) {
            self.parts
                .outlet
                .confirmed(consumer.handle.stream().account(), reply);
        }
    }

    /// Replies that the consumer does not exist.
    pub(super) fn nobody(&self, stream: &StreamRef, name: &str, reply: Bytes, asker: Bytes) {
        let to = Target {
            account: stream.account().clone(),
            subject: reply,
        };
        let consumer = ConsumerRef::new(stream.clone(), name.into());
        let status = Status::NoConsumer { asker };
        self.parts.outlet.status(&to, &consumer, &status);
    }

    pub(super) fn flow_control(&mut self, stream: StreamId, name: &str, id: u64, stored_seq: u64) {
        let Some(key) = self.in_use(stream, name) else {
            return;
        };
        let flow = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.push.as_mut()?.flow.as_mut());
        if flow.is_some_and(|flow| flow.answered(id)) {
            let consumer = self.consumers.get(&key);
            if consumer.is_some_and(|consumer| consumer.config.ack_policy == AckPolicy::FlowControl) {
                self.acknowledge(key, stored_seq, None);
            }
            self.make_ready(key);
        }
    }
}

/// Acknowledges one message. Returns whether it was pending.
fn ack_one(consumer: &mut Consumer, seq: u64) -> bool {
    let known = consumer.pending.remove(seq).is_some();
    if let Some(owners) = &mut consumer.owners {
        owners.let_go(seq);
    }
    if known {
        consumer.done(seq);
    }
    known
}

/// Acknowledges all messages up to `seq`. Returns whether any was above the ack floor.
fn ack_up_to(consumer: &mut Consumer, seq: u64) -> bool {
    if seq <= consumer.floor.stream {
        return false;
    }
    let first = consumer.floor.stream + 1;
    consumer.pending.remove_range(first..=seq);
    consumer.news.range_done(first, seq);
    true
}

/// Acknowledges the pending messages up to `seq` one by one. Unlike a range, this spares the messages that a work queue holds
/// for other consumers.
fn ack_pending_up_to(consumer: &mut Consumer, seq: u64) -> bool {
    let acknowledged = consumer.pending.remove_range(0..=seq);
    for &seq in &acknowledged {
        consumer.done(seq);
    }
    !acknowledged.is_empty()
}
