//! Serves a consumer: delivers one batch (slice) of its messages at a time.

use mainstem_storage::StorageError;

use super::ConsumerEngine;
use super::consumer::Consumer;
use super::input::ConsumerKey;
use super::picks::{self, Pick, Picks, StopReason};
use super::reading::{DiskRead, Entries};
use super::slice::dispatch;
use super::waiting::WaitingPull;
use crate::command;
use crate::events::{DeliveryCapacity, Status};
use crate::instants::{Now, SteadyTime, WallTime};
use crate::machine::View;

/// Delay before a consumer's next delivery, after the queue to a recipient's worker or node was full.
const BACKPRESSURE_DELAY_NS: u64 = 2_000_000;

/// Delivery delay after a read error.
const READ_ERROR_DELAY_NS: u64 = 1_000_000_000;

impl ConsumerEngine {
    /// Delivers at most one batch (slice) of the messages that the consumer may receive now.
    pub(super) fn serve(&mut self, key: ConsumerKey) {
        self.serve_with(key, &Entries::default());
    }

    /// Delivers at most one batch like [`serve`](Self::serve), using the log entries in `read` that were just loaded from disk.
    pub(super) fn serve_with(&mut self, key: ConsumerKey, read: &Entries) {
        if self
            .consumers
            .get(&key)
            .is_some_and(|consumer| consumer.is_share())
        {
            return self.serve_share(key);
        }
        self.check_implicit_priorities(key);
        let is_clear = self.remove_dead_messages(key, read);
        self.send_dead_letters(key, read);
        if is_clear && self.may_deliver(key) {
            if self
                .consumers
                .get(&key)
                .is_some_and(|consumer| consumer.has_selectors())
            {
                self.deliver_selected(key, read)
            } else {
                self.deliver(key, read);
            }
        }
        if mainstem_core::telemetry::is_enabled() {
            self.trace_dropped(key);
        }
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.release_credit(self.now);
        }
        self.arm_timer(key);
    }

    /// Whether the consumer has a recipient and nothing blocks delivery.
    fn may_deliver(&mut self, key: ConsumerKey) -> bool {
        self.expire_requests(key);
        if self.is_leaving(key.0) {
            return false;
        }
        let consumers = self.consumers.len();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return false;
        };
        if consumer.is_paused || consumer.reset.is_some() {
            return false;
        }
        // Wait until queue readers have claimed the messages that a previous leader delivered to them: unclaimed messages must be
        // redelivered before newer messages.
        if consumer.read.is_running || consumer.awaits_claims() || consumer.pace.not_before > self.now {
            return false;
        }
        if consumer.kind.needs_initial_info() {
            return self.save_initial_info(key) && self.may_deliver(key);
        }
        let events = &self.parts.events;
        let has_recipient = match consumer.kind.push_mut() {
            Some(push) => {
                let was_active = push.active;
                if was_active && !push.has_subscriber(&**events) {
                    push.record_interest(false, self.now, consumers);
                }
                push.may_deliver() && push.authorize(&**events, &consumer.handle, &consumer.config)
            }
            None => {
                // Only the first pull request is checked for a subscriber. Later ones are checked when they reach the front, or
                // by the timer.
                consumer.waiting.drop_unsubscribed_front(&**events);
                !consumer.waiting.is_empty()
            }
        };
        has_recipient && !consumer.waits_for_credit()
    }

    /// Selects and delivers one batch (slice), and returns why the batch ended. `None` if state machine data must be loaded from
    /// disk first, or cannot be read.
    pub(super) fn deliver(&mut self, key: ConsumerKey, read: &Entries) -> Option<StopReason> {
        let now = self.now;
        let collect = |view: &mut View, consumer: &mut Consumer, _: &_| {
            let (wanted, max_bytes) = consumer.demand();
            picks::pick_messages(view, consumer, wanted, max_bytes)
        };
        let mut picks = self.cached_lookup(key, collect)?;
        let consumer = self.consumers.get_mut(&key)?;

        consumer.apply_replay_pace(&mut picks, now);
        let before = consumer.delivered.consumer;
        if !picks.list.is_empty() {
            consumer.end_stale_pins(&self.parts);
        }
        let others = consumer.take_credit(&self.parts, &mut picks, now);
        let is_new_pin = !picks.list.is_empty() && consumer.offer_pin(&self.parts, now);
        let outcome = dispatch(&self.parts, consumer, &mut picks, (now, read));
        consumer.restore_requests(others, &mut picks);
        // Keep the cache miss history if the lookup will be repeated after a read or a credit grant: the repeated lookup must get
        // past the same misses, or the read or grant would be wasted.
        let is_repeated =
            !picks.unread.is_empty() || picks.compressed.is_some() || picks.stop == StopReason::NeedsCredit;
        if consumer.delivered.consumer > before || !is_repeated {
            consumer.read.misses = None;
        }
        if picks.deferred_count > 0 {
            consumer.adjust_cached_count(&picks);
        }
        if is_new_pin {
            let was_delivered = consumer.delivered.consumer > before;
            self.confirm_or_withdraw_pin(key, was_delivered);
        }
        let unread = std::mem::take(&mut picks.unread);
        self.finish_slice(key, &picks);
        if let Some((position, entry)) = picks.compressed.take() {
            self.decompress_for(key, position, entry);
        } else if !unread.is_empty() {
            self.read_for(key, DiskRead::Entries(unread));
        }
        match outcome {
            Ok(DeliveryCapacity::Available) => {}
            Ok(DeliveryCapacity::Full) => self.delay_delivery(key, BACKPRESSURE_DELAY_NS),
            Err(error) => self.on_read_error(key, &error),
        }
        Some(picks.stop)
    }

    /// Completes a delivery batch: handles messages that reached the delivery limit or were deleted, extends the sequence
    /// reservation, and schedules the next batch.
    fn finish_slice(&mut self, key: ConsumerKey, picks: &Picks) {
        for &(seq, count) in &picks.exhausted {
            self.abandon(key, seq, count);
        }
        for &seq in &picks.deleted {
            self.drop_deleted_pending(key, seq);
        }
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let needed = match picks.stop {
            StopReason::NeedsReservation(seq) => Some(seq),
            _ => None,
        };
        if let Some(up_to) = consumer.next_reservation(needed) {
            consumer.delta.reserve = up_to;
            consumer.reservation.requested = up_to;
        }
        if !consumer.delta.is_empty() {
            self.dirty.insert(key);
        }
        match picks.stop {
            StopReason::SliceFull => self.make_ready(key),
            StopReason::End => self.end_of_stream(key),
            StopReason::Blocked if consumer.has_too_many_delayed() => {
                consumer.report_too_many_delayed();
                self.end_of_stream(key);
            }
            StopReason::Blocked
            | StopReason::NeedsReservation(_)
            | StopReason::NeedsRead
            | StopReason::NeedsCredit => {}
        }
    }

    /// Ends `no_wait` requests once no more messages are available.
    pub(super) fn end_of_stream(&mut self, key: ConsumerKey) {
        self.end_of_stream_for(key, |_| true);
    }

    /// Ends `no_wait` requests like [`end_of_stream`](Self::end_of_stream), but only those for which `is_at_end` returns `true`.
    pub(super) fn end_of_stream_for(&mut self, key: ConsumerKey, is_at_end: impl Fn(&WaitingPull) -> bool) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let events = &self.parts.events;
        let handle = &consumer.handle;
        if !consumer.waiting.any_no_wait {
            return;
        }
        consumer.waiting.requests.retain(|request| {
            let ends = request.is_satisfied() && is_at_end(request);
            if ends {
                let status = if request.is_drain() {
                    Status::Drained
                } else {
                    Status::NoMessages
                };
                events.send_status(&request.to, handle, &status);
            }
            !ends
        });
        consumer.waiting.refresh();
    }

    /// Drops a pending message that was removed from the stream.
    pub(super) fn drop_deleted_pending(&mut self, key: ConsumerKey, seq: u64) {
        if let Some(consumer) = self.consumers.get_mut(&key)
            && consumer.pending.remove(seq).is_some()
        {
            consumer.delta.mark_deleted(seq);
            consumer.update_ack_floor();
            self.dirty.insert(key);
        }
    }

    pub(super) fn delay_delivery(&mut self, key: ConsumerKey, delay_ns: u64) {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            let until = self.now + delay_ns;
            consumer.pace.not_before = consumer.pace.not_before.max(until);
        }
    }

    pub(super) fn on_read_error(&mut self, key: ConsumerKey, error: &StorageError) {
        if let Some(consumer) = self.consumers.get(&key) {
            tracing::error!(consumer = ?consumer.handle, %error, "cannot read message: delivery is stalled");
        }
        self.delay_delivery(key, READ_ERROR_DELAY_NS);
    }
}

impl Consumer {
    /// Number of messages and bytes that the recipients can accept now.
    pub(super) fn demand(&self) -> (u64, u64) {
        let rate_bytes = match self.config.rate_limit_bits_per_s {
            0 => u64::MAX,
            // The bytes that the rate limit allows in 10 ms.
            bits => (bits / 800).max(1),
        };
        match self.kind.push() {
            Some(push) => {
                let window = push.flow.as_ref().map_or(u64::MAX, |flow| flow.capacity());
                (u64::MAX, window.min(rate_bytes))
            }
            None => (
                self.waiting.wanted(picks::MAX_SLICE_MESSAGES as u64) + self.lookahead(),
                u64::MAX,
            ),
        }
    }

    /// During a replay at the original pace, keeps only the selected messages that are due, and schedules the next delivery.
    fn apply_replay_pace(&mut self, picks: &mut Picks, now: SteadyTime) {
        let Some(up_to) = self.pace.original_up_to else {
            return;
        };
        for at in 0..picks.list.len() {
            let Pick { position, is_new, .. } = picks.list[at];
            if !is_new {
                continue;
            }
            if position.seq > up_to {
                self.pace.original_up_to = None;
                return;
            }
            let stored = WallTime::from_ns(position.timestamp_ns);
            let due = match self.pace.last_replayed {
                Some((previous, sent_at)) => sent_at + stored.ns_since(previous),
                None => now,
            };
            if due > now {
                picks.list.truncate(at);
                self.cached_count = None;
                picks.stop = StopReason::Blocked;
                self.pace.not_before = due;
                return;
            }
            self.pace.last_replayed = Some((stored, now));
        }
        if picks.stop == StopReason::End && picks.list.is_empty() {
            self.pace.original_up_to = None;
        }
    }

    /// Advances the consumer's stream position past `seq`.
    pub(super) fn advance_past(&mut self, seq: u64) {
        self.delivered.stream = self.delivered.stream.max(seq);
        self.kind.unlist_below(seq + 1);
        self.next_seq = self.next_seq.max(seq + 1);
    }

    /// Updates the consumer's state and progress for a delivery.
    pub(super) fn record_delivery(&mut self, pick: &Pick, now: Now) {
        let seq = pick.position.seq;
        if let Some(dead) = self.kind.dead_letters_mut() {
            dead.mark_unready(seq, Some(pick.position.size));
            // The head of the queue has changed, so its cached TTL is stale.
            dead.head_ttl = None;
        }
        self.delivered.consumer += 1;
        let consumer_seq = self.delivered.consumer;
        if pick.is_new {
            self.advance_past(seq);
        }
        self.delta.position_changed = true;
        self.activity.delivered_ns = now.wall.as_ns();
        self.last_used = now.steady;
        if self.takes_acks() {
            let deadline = now.steady + self.ack_wait_ns(pick.count);
            if pick.is_new && seq <= self.reservation.maybe_delivered {
                self.pending.mark_redelivered(seq);
            }
            self.pending
                .record_delivery(seq, consumer_seq, pick.count, deadline);
            let unacked = self.pending.get(seq);
            self.delta.pending.insert(
                seq,
                command::Pending {
                    stream_seq: seq,
                    consumer_seq: unacked.map_or(consumer_seq, |unacked| unacked.consumer_seq),
                    delivered_ns: now.wall.as_ns(),
                    delivery_count: unacked.map_or(1, |unacked| unacked.stored_count()),
                    annotations: self.pending.annotations(seq),
                },
            );
        } else {
            self.ack_floor = self.delivered;
            if self.ack_removes_message() {
                self.delta.mark_acked(seq);
            }
        }
    }

    /// Returns the redeliveries among `picks`, which were selected but not sent, to the redelivery queue.
    pub(super) fn put_back(&mut self, picks: &[Pick]) {
        for pick in picks.iter().rev().filter(|pick| !pick.is_new) {
            self.pending.put_back(pick.position.seq);
        }
    }
}
