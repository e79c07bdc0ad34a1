//! Enforces a queue's policy: removes dead messages, dead-letters them, and reports unused queues.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::Native;
use mainstem_storage::StorageError;

use super::dead_messages::{HeadScan, scan_head};
use crate::dead_letters::{DeadLetter, DeadLetterCause, DeadLetters};
use crate::delivery::ConsumerEngine;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;
use crate::delivery::picks::Pick;
use crate::delivery::reading::{DiskRead, Entries};
use crate::delivery::slice::{FrameLocation, load};
use crate::events::StreamEvents;
use crate::machine::{CacheMiss, Padding, View};
use crate::trusted_time::TrustedClock;
use crate::types::Ack;
use crate::unpack::{EntryRecord, Unpacked, find_record};

/// Maximum dead letters in flight per queue. `MAX_DEAD_LETTER_BYTES` approximately limits their total size.
const MAX_DEAD_LETTERS_IN_FLIGHT: usize = 256;
const MAX_DEAD_LETTER_BYTES: u64 = 1 << 20;

/// Retry delay after a batch in which no dead letter was accepted.
const RETRY_DELAY_NS: u64 = 1_000_000_000;

/// Interval between checks for readers of a queue that expires when unused.
const USAGE_CHECK_INTERVAL_NS: u64 = 1_000_000_000;

/// Maximum scans of a queue's head in one turn of the event loop.
const MAX_SCANS_PER_TURN: usize = 64;

impl ConsumerEngine {
    /// Loads the queue policy and priorities from the stream's configuration. Does nothing for other consumers.
    pub(in crate::delivery) fn load_queue_policy(&mut self, key: ConsumerKey) {
        if self
            .consumers
            .get(&key)
            .is_none_or(|consumer| !consumer.is_queue())
        {
            return;
        }
        self.load_priorities(key);
        let machine = Arc::clone(&self.parts.machine);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let config = machine.with(|view| Some(Arc::clone(&view.stream(key.0)?.config)));
        let policy = config
            .as_ref()
            .map(|config| self.parts.events.queues().queue_policy(config));
        let policy = policy.unwrap_or_default();
        let Some(queue) = consumer.kind.queue_mut() else {
            return;
        };
        let dead = &mut queue.dead_letters;
        dead.policy = policy;
        dead.padding = config.as_deref().map(Padding::from_config).unwrap_or_default();
        dead.used_until = self.now;
        dead.has_readers = false;
        if queue.single_active.is_some() != policy.is_single_active {
            queue.single_active = policy.is_single_active.then(Box::default);
        }
        if policy.max_bytes.is_none() {
            return;
        }
        let result = machine.with(|view| {
            consumer.pending.sequences().try_for_each(|seq| {
                let size = view.position(key.0, seq)?.map(|position| position.size);
                dead.mark_unready(seq, size);
                if consumer
                    .pending
                    .get(seq)
                    .is_some_and(|unacked| unacked.is_queued())
                {
                    dead.requeue(seq);
                }
                Ok::<_, StorageError>(())
            })
        });
        if let Err(error) = result {
            self.on_read_error(key, &error);
        }
    }

    /// Marks the queue as used now, which postpones its expiry.
    pub(in crate::delivery) fn touch_queue(&mut self, key: ConsumerKey) {
        let now = self.now;
        if let Some(dead) = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.kind.dead_letters_mut())
        {
            dead.used_until = dead.used_until.max(now);
        }
    }

    /// Reports the queue as unused if it has had no readers or requests for the policy's timeout.
    pub(in crate::delivery) fn check_unused(&mut self, key: ConsumerKey) {
        let now = self.now;
        let events = &self.parts.events;
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(queue) = consumer.kind.queue_mut() else {
            return;
        };
        let dead = &mut queue.dead_letters;
        let Some(unused_ns) = dead.policy.unused_ns else {
            return;
        };
        consumer.waiting.drop_unsubscribed(&**events);
        let account = consumer.handle.stream().account();
        let has_owners = queue.owners.count() > 0 || queue.owners.prune_idle(account, &**events);
        dead.has_readers = has_owners || !consumer.waiting.is_empty();
        if dead.has_readers {
            // The readers may leave at any time before the next check, so count the queue as used until then.
            dead.used_until = now + USAGE_CHECK_INTERVAL_NS;
            return;
        }
        if dead.used_until + unused_ns <= now {
            // Restart the timeout, so that the report repeats if the queue is not deleted.
            dead.used_until = now;
            events.queues().on_queue_unused(&consumer.handle);
        }
    }

    /// Removes expired, rejected and excess messages from the head of the queue. Returns whether delivery may proceed.
    pub(in crate::delivery) fn remove_dead_messages(&mut self, key: ConsumerKey, read: &Entries) -> bool {
        if self.bypass_stalled_dead_letters(key) {
            return true;
        }
        let times = self.times();
        let needs_scan = |consumer: &Consumer| {
            let dead = consumer.kind.dead_letters();
            dead.is_some_and(|dead| {
                dead.limits_backlog() || consumer.waiting.is_empty() || consumer.is_bypassing()
            })
        };
        if !self.consumers.get(&key).is_some_and(|active| needs_scan(active)) || self.is_leaving(key.0) {
            return true;
        }
        let may_expire = self.parts.expiry.is_open(&self.parts.clock);
        let mut is_clear = false;
        for _ in 0..MAX_SCANS_PER_TURN {
            match self.cached_lookup(key, |view, consumer, clock| {
                scan_head(clock, view, consumer, times, may_expire)
            }) {
                Some(HeadScan::Alive) => {
                    is_clear = true;
                    break;
                }
                Some(HeadScan::UnknownTtl(pick)) if self.read_head_ttl(key, &pick, read) => {}
                Some(HeadScan::Incomplete) => self.make_ready(key),
                Some(HeadScan::UnknownTtl(_) | HeadScan::Blocked) | None => break,
            }
        }
        if let Some(consumer) = self.consumers.get_mut(&key) {
            if !consumer.delta.is_empty() {
                self.dirty.insert(key);
            }
            if consumer.waiting.is_empty() {
                consumer.read.misses = None;
            }
            if is_clear {
                consumer.end_bypass_if_drained();
            }
            is_clear |= consumer.is_bypassing();
        }
        // The scan may have reached the limit on messages that await dead-lettering.
        is_clear || self.bypass_stalled_dead_letters(key)
    }

    /// Runs `lookup` on the state machine's cached rows. On a cache miss, starts a disk read and returns `None`; after repeated
    /// misses, blocks on the disk instead. Also returns `None` on a read error.
    pub(in crate::delivery) fn cached_lookup<R>(
        &mut self,
        key: ConsumerKey,
        mut lookup: impl FnMut(&mut View, &mut Consumer, &TrustedClock) -> Result<R, StorageError>,
    ) -> Option<R> {
        let consumer = self
            .consumers
            .get_mut(&key)
            .filter(|consumer| !consumer.read.is_running)?;
        let machine = Arc::clone(&self.parts.machine);
        let (found, missed): (_, Option<CacheMiss>) = machine
            .read_with_misses(!consumer.needs_disk(), |view| {
                lookup(view, consumer, &self.parts.clock)
            });
        if let Some(missed) = missed.filter(|_| found.is_err()) {
            match consumer.read.misses.get_or_insert_default().record(&missed) {
                Some(ahead_bytes) => {
                    self.read_for(key, DiskRead::State(missed, ahead_bytes));
                    return None;
                }
                None => consumer.read.misses = None,
            }
        }
        found.inspect_err(|error| self.on_read_error(key, error)).ok()
    }

    /// Caches the TTL of the first ready message. Returns `false` if the message must be read from disk first, or cannot be read.
    fn read_head_ttl(&mut self, key: ConsumerKey, pick: &Pick, read: &Entries) -> bool {
        let ttl = load(&self.parts, &[*pick], read).and_then(|(frames, frame_of)| {
            let Some(frame) = frame_of.first() else {
                return Ok(None);
            };
            let Some((frame, ordinal)) = frame else {
                return Ok(Some(None));
            };
            let entry = &frames[*frame as usize];
            let extracted = extract_message(&*self.parts.events, entry, *ordinal, pick.position.part)?;
            let message = extracted
                .as_ref()
                .and_then(|(entry, ordinal)| native_message(entry, *ordinal));
            Ok(Some(message.and_then(|message| {
                self.parts.events.queues().message_ttl_ns(message.headers)
            })))
        });
        match ttl {
            Ok(Some(ttl_ns)) => {
                if let Some(dead) = self
                    .consumers
                    .get_mut(&key)
                    .and_then(|consumer| consumer.kind.dead_letters_mut())
                {
                    dead.head_ttl = Some((pick.position.seq, ttl_ns));
                }
                return true;
            }
            Ok(None) => self.read_for(key, DiskRead::Entries(vec![pick.position.index])),
            Err(error) => self.on_read_error(key, &error),
        }
        false
    }

    /// Reports the counts of dead messages, and sends the next batch of dead letters.
    pub(in crate::delivery) fn send_dead_letters(&mut self, key: ConsumerKey, read: &Entries) {
        let now = self.now;
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(dead) = consumer.kind.dead_letters_mut() else {
            return;
        };
        for (cause, count) in dead.death_counts.drain(..) {
            self.parts
                .events
                .queues()
                .on_dead_messages(&consumer.handle, cause, count);
        }
        if !dead.can_send_batch(now) || self.is_leaving(key.0) {
            return;
        }
        let Some((picks, deleted)) =
            self.cached_lookup(key, |view, consumer, _| next_dead_letters(view, consumer))
        else {
            return;
        };
        for seq in deleted {
            self.acknowledge(key, seq, None);
        }
        let (frames, frame_of) = match load(&self.parts, &picks, read) {
            Ok(loaded) => loaded,
            Err(error) => return self.on_read_error(key, &error),
        };
        if frame_of.is_empty() && !picks.is_empty() {
            let mut indexes: Vec<u64> = picks.iter().map(|pick| pick.position.index).collect();
            indexes.dedup();
            return self.read_for(key, DiskRead::Entries(indexes));
        }
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(dead) = consumer.kind.dead_letters_mut() else {
            return;
        };
        let events = Arc::clone(&self.parts.events);
        let letter = |(pick, location): (&Pick, &FrameLocation)| {
            let (frame, ordinal) = (*location)?;
            let entry = &frames[frame as usize];
            let (frame, ordinal) = extract_message(&*events, entry, ordinal, pick.position.part).ok()??;
            let message = native_message(&frame, ordinal)?;
            let seq = pick.position.seq;
            Some(DeadLetter {
                seq,
                cause: dead.awaiting_dead_letter.get(&seq)?.cause,
                origin: message.origin,
                subject: frame.slice_ref(message.subject),
                headers: frame.slice_ref(message.headers),
                properties: frame.slice_ref(message.properties),
                payload: frame.slice_ref(message.payload),
                annotations: consumer.pending.annotations(seq),
            })
        };
        let mut letters = Vec::new();
        let mut lost = Vec::new();
        for (pick, frame) in picks.iter().zip(&frame_of) {
            match letter((pick, frame)) {
                Some(letter) => letters.push(letter),
                None => lost.push(pick.position.seq),
            }
        }
        if !letters.is_empty() {
            dead.is_sending = true;
            let reply_to = (self.parts.inbox.clone(), key);
            let stream = consumer.handle.stream().clone();
            let delivered = |letter: &DeadLetter| Some((letter.seq, consumer.last_delivery(letter.seq)?));
            let deliveries = letters.iter().filter_map(delivered).collect();
            self.parts
                .events
                .queues()
                .dead_letters(DeadLetters::new(stream, letters, deliveries, reply_to));
        }
        for seq in lost {
            self.acknowledge(key, seq, None);
        }
    }

    /// Completes a batch of dead letters: acknowledges the messages in `settled`, and leaves the rest for a retry.
    pub(crate) fn on_dead_letters_complete(&mut self, key: ConsumerKey, settled: &[u64]) {
        for &seq in settled {
            self.acknowledge(key, seq, None);
        }
        let now = self.now;
        if let Some(dead) = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.kind.dead_letters_mut())
        {
            dead.is_sending = false;
            dead.not_before = if settled.is_empty() {
                now + RETRY_DELAY_NS
            } else {
                now
            };
            self.make_ready(key);
        }
    }

    /// Schedules a rejected message for dead-lettering. Returns `false` if the message is not pending or the queue has no
    /// dead-letter target; the caller then acknowledges the message.
    pub(in crate::delivery) fn reject(&mut self, key: ConsumerKey, ack: &Ack) -> bool {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return false;
        };
        let keeps = consumer
            .kind
            .dead_letters()
            .is_some_and(|dead| dead.policy.has_dead_letter_target);
        if !keeps || consumer.pending.get(ack.stream_seq).is_none() {
            return false;
        }
        consumer.discard_pending(ack.stream_seq, DeadLetterCause::Rejected, ack.reply.clone());
        self.make_ready(key);
        true
    }
}

/// Returns the next messages to dead-letter, and the sequences of those that no longer exist.
fn next_dead_letters(
    view: &mut View,
    consumer: &mut Consumer,
) -> Result<(Vec<Pick>, Vec<u64>), StorageError> {
    let mut picks = Vec::new();
    let mut deleted = Vec::new();
    let mut bytes = 0;
    let waiting = consumer
        .kind
        .dead_letters()
        .into_iter()
        .flat_map(|dead| dead.awaiting_dead_letter.keys());
    for &seq in waiting.take(MAX_DEAD_LETTERS_IN_FLIGHT) {
        match view.position(consumer.key.0, seq)? {
            Some(position) => {
                bytes += u64::from(position.size);
                picks.push(Pick {
                    position,
                    count: 0,
                    is_new: false,
                    pending: 0,
                });
            }
            None => deleted.push(seq),
        }
        if bytes >= MAX_DEAD_LETTER_BYTES {
            break;
        }
    }
    Ok((picks, deleted))
}

/// Returns a log entry that holds the requested message as a separate record, and that record's ordinal. A message in a record
/// batch is unpacked first. `None` if the message no longer exists.
fn extract_message(
    events: &dyn StreamEvents,
    entry: &Bytes,
    ordinal: u32,
    part: u32,
) -> Result<Option<(Bytes, u32)>, StorageError> {
    Ok(match find_record(entry, ordinal as usize)? {
        EntryRecord::Message(_) => Some((entry.clone(), ordinal)),
        EntryRecord::Batch(batch) => {
            let unpacked = Unpacked::new(events, &batch, part);
            unpacked.ordinal(part).map(|ordinal| (unpacked.entry, ordinal))
        }
        EntryRecord::Omitted => None,
    })
}

fn native_message(entry: &Bytes, ordinal: u32) -> Option<Native<'_>> {
    match find_record(entry, ordinal as usize) {
        Ok(EntryRecord::Message(native)) => Some(native),
        _ => None,
    }
}
