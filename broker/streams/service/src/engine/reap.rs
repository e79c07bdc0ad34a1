//! Enforces a queue's policy: removes dead messages, dead-letters them, and reports unused queues.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::Native;
use mainstem_storage::StorageError;

use super::Engine;
use super::consumer::Consumer;
use super::dead::{Dead, Head, look};
use super::input::Key;
use super::picks::Pick;
use super::ranks::Ranks;
use super::reading::{Entries, Unread};
use super::slice::{Held, load};
use crate::letters::{Cause, DeadLetter, DeadLetters};
use crate::machine::{Missed, Padding, View};
use crate::outlet::Outlet;
use crate::types::Ack;
use crate::unpack::{Found, Unpacked, find};

/// Maximum dead letters in flight per queue. The next constant is their approximate maximum size.
const LETTERS: usize = 256;
const LETTER_BYTES: u64 = 1 << 20;

/// Retry delay after a batch in which no dead letter was accepted.
const AGAIN_NS: u64 = 1_000_000_000;

/// Interval between checks for readers of a queue that expires when unused.
const USE_NS: u64 = 1_000_000_000;

/// Maximum scans of a queue's head in one turn.
const LOOKS: usize = 64;

impl Engine {
    /// Loads the queue policy and priorities from the stream's configuration. Does nothing for other consumers.
    pub(super) fn set_policy(&mut self, key: Key) {
        let machine = Arc::clone(&self.parts.machine);
        let Some(consumer) = self.consumers.get_mut(&key).filter(|of| of.owners.is_some()) else {
            return;
        };
        let config = machine.with(|view| Some(Arc::clone(&view.stream(key.0)?.config)));
        let policy = config
            .as_ref()
            .map(|config| self.parts.outlet.queue_policy(config));
        let policy = policy.unwrap_or_default();
        let dead = consumer.dead.get_or_insert_with(|| Dead::of_policy(policy));
        dead.policy = policy;
        dead.padding = config.as_deref().map(Padding::of).unwrap_or_default();
        dead.used = (self.now_ns, false);
        let ranks = config.and_then(|config| Ranks::of_stream(&*self.parts.outlet, &config));
        match (&mut consumer.ranks, ranks) {
            (Some(ranks), new) => ranks.replace(*new.unwrap_or_default()),
            (ranks, new) => *ranks = new,
        }
        if consumer.single.is_some() != policy.is_single {
            consumer.single = policy.is_single.then(Box::default);
        }
        if policy.max_bytes.is_none() {
            return;
        }
        let weighed = machine.with(|view| {
            consumer.pending.sequences().try_for_each(|seq| {
                let size = view.position(key.0, seq)?.map(|position| position.size);
                dead.left(seq, size);
                if consumer
                    .pending
                    .get(seq)
                    .is_some_and(|unacked| unacked.is_queued())
                {
                    dead.came_back(seq);
                }
                Ok::<_, StorageError>(())
            })
        });
        if let Err(error) = weighed {
            self.broken(key, &error);
        }
    }

    /// Marks the queue as used now, which postpones its expiry.
    pub(super) fn is_asked_for(&mut self, key: Key) {
        let now_ns = self.now_ns;
        if let Some(dead) = self.consumers.get_mut(&key).and_then(|of| of.dead.as_mut()) {
            dead.used.0 = dead.used.0.max(now_ns);
        }
    }

    /// Reports the queue as unused if it has had no readers or requests for the policy's timeout.
    pub(super) fn look_for_use(&mut self, key: Key) {
        let (now_ns, outlet) = (self.now_ns, &self.parts.outlet);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let unused_ns = consumer.dead.as_ref().and_then(|dead| dead.policy.unused_ns);
        let Some(unused_ns) = unused_ns else { return };
        consumer.waiting.drop_deaf(&**outlet);
        let has_some = consumer.owners.as_ref().is_some_and(|owners| owners.count() > 0);
        let is_read = has_some || !consumer.waiting.is_empty();
        let Some(dead) = &mut consumer.dead else { return };
        if is_read {
            // The readers may leave at any time before the next check, so count the queue as used until then.
            dead.used = (now_ns + USE_NS, true);
            return;
        }
        dead.used.1 = false;
        if dead.used.0 + unused_ns <= now_ns {
            // Restart the timeout, so that the report repeats if the queue is not deleted.
            dead.used.0 = now_ns;
            outlet.unused(&consumer.handle);
        }
    }

    /// Removes dead messages from the head of the queue. Returns whether delivery may proceed.
    pub(super) fn reap(&mut self, key: Key, read: &Entries) -> bool {
        let times = (self.now_ns, self.parts.clock.wall_ns());
        let is_concerned = |consumer: &Consumer| {
            let dead = consumer.dead.as_ref();
            dead.is_some_and(|dead| dead.limits_line() || consumer.waiting.is_empty())
        };
        if !self.consumers.get(&key).is_some_and(|of| is_concerned(of)) || self.is_leaving(key.0) {
            return true;
        }
        let mut is_clear = false;
        for _ in 0..LOOKS {
            match self.look_for(key, |view, consumer| look(view, consumer, times)) {
                Some(Head::Alive) => {
                    is_clear = true;
                    break;
                }
                Some(Head::Unread(pick)) if self.read_life(key, &pick, read) => {}
                Some(Head::More) => self.make_ready(key),
                Some(Head::Unread(_) | Head::Stuck) | None => break,
            }
        }
        if let Some(consumer) = self.consumers.get_mut(&key) {
            if !consumer.news.is_empty() {
                self.dirty.insert(key);
            }
            if consumer.waiting.is_empty() {
                consumer.misses = None;
            }
        }
        is_clear
    }

    /// Runs `lookup` on cached state. On a cache miss, starts a read and returns `None`; after repeated misses, blocks on the
    /// disk instead. Also `None` on a read error.
    pub(super) fn look_for<R>(
        &mut self,
        key: Key,
        mut look: impl FnMut(&mut View, &mut Consumer) -> Result<R, StorageError>,
    ) -> Option<R> {
        let consumer = self
            .consumers
            .get_mut(&key)
            .filter(|consumer| !consumer.is_reading)?;
        let machine = Arc::clone(&self.parts.machine);
        let (mut found, missed): (_, Option<Missed>) = machine.glance(|view| look(view, consumer));
        if let Some(missed) = missed.filter(|_| found.is_err()) {
            match consumer.misses.get_or_insert_default().note(&missed) {
                Some(ahead_bytes) => {
                    self.read_for(key, Unread::State(missed, ahead_bytes));
                    return None;
                }
                None => found = machine.with(|view| look(view, consumer)),
            }
        }
        found.inspect_err(|error| self.broken(key, error)).ok()
    }

    /// Caches the TTL of the first ready message. Returns `false` if it must be read from disk first, or cannot be read.
    fn read_life(&mut self, key: Key, pick: &Pick, read: &Entries) -> bool {
        let life = load(&self.parts, &[*pick], read).and_then(|(frames, frame_of)| {
            let Some(frame) = frame_of.first() else {
                return Ok(None);
            };
            let Some((frame, ordinal)) = frame else {
                return Ok(Some(None));
            };
            let entry = &frames[*frame as usize];
            let alone = alone(&*self.parts.outlet, entry, *ordinal, pick.position.part)?;
            let message = alone
                .as_ref()
                .and_then(|(entry, ordinal)| native(entry, *ordinal));
            Ok(Some(
                message.and_then(|message| self.parts.outlet.life_ns(message.headers)),
            ))
        });
        match life {
            Ok(Some(life_ns)) => {
                if let Some(dead) = self.consumers.get_mut(&key).and_then(|of| of.dead.as_mut()) {
                    dead.life = Some((pick.position.seq, life_ns));
                }
                return true;
            }
            Ok(None) => self.read_for(key, Unread::Entries(vec![pick.position.index])),
            Err(error) => self.broken(key, &error),
        }
        false
    }

    /// Reports the counts of dead messages, and sends the next batch of dead letters.
    pub(super) fn post(&mut self, key: Key, read: &Entries) {
        let now_ns = self.now_ns;
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(dead) = &mut consumer.dead else { return };
        for (cause, count) in dead.died.drain(..) {
            self.parts.outlet.died(&consumer.handle, cause, count);
        }
        if !dead.is_due(now_ns) || self.is_leaving(key.0) {
            return;
        }
        let Some((picks, gone)) = self.look_for(key, next_letters) else {
            return;
        };
        for seq in gone {
            self.acknowledge(key, seq, None);
        }
        let (frames, frame_of) = match load(&self.parts, &picks, read) {
            Ok(loaded) => loaded,
            Err(error) => return self.broken(key, &error),
        };
        if frame_of.is_empty() && !picks.is_empty() {
            let mut indexes: Vec<u64> = picks.iter().map(|pick| pick.position.index).collect();
            indexes.dedup();
            return self.read_for(key, Unread::Entries(indexes));
        }
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(dead) = &mut consumer.dead else { return };
        let outlet = Arc::clone(&self.parts.outlet);
        let letter = |(pick, held): (&Pick, &Held)| {
            let (frame, ordinal) = (*held)?;
            let entry = &frames[frame as usize];
            let (frame, ordinal) = alone(&*outlet, entry, ordinal, pick.position.part).ok()??;
            let message = native(&frame, ordinal)?;
            let seq = pick.position.seq;
            Some(DeadLetter {
                seq,
                cause: dead.waiting.get(&seq)?.cause,
                origin: message.origin,
                subject: frame.slice_ref(message.subject),
                headers: frame.slice_ref(message.headers),
                properties: frame.slice_ref(message.properties),
                payload: frame.slice_ref(message.payload),
            })
        };
        let (mut letters, mut lost) = (Vec::new(), Vec::new());
        for (pick, frame) in picks.iter().zip(&frame_of) {
            match letter((pick, frame)) {
                Some(letter) => letters.push(letter),
                None => lost.push(pick.position.seq),
            }
        }
        if !letters.is_empty() {
            dead.are_out = true;
            let back = (self.parts.desk.clone(), key);
            let stream = consumer.handle.stream().clone();
            self.parts
                .outlet
                .dead_letters(DeadLetters::new(stream, letters, back));
        }
        for seq in lost {
            self.acknowledge(key, seq, None);
        }
    }

    /// Completes a batch of dead letters: acknowledges the settled ones, and leaves the rest for a retry.
    pub(crate) fn letters_are_back(&mut self, key: Key, settled: &[u64]) {
        for &seq in settled {
            self.acknowledge(key, seq, None);
        }
        let now_ns = self.now_ns;
        if let Some(dead) = self.consumers.get_mut(&key).and_then(|of| of.dead.as_mut()) {
            dead.are_out = false;
            dead.not_before_ns = if settled.is_empty() {
                now_ns + AGAIN_NS
            } else {
                now_ns
            };
            self.make_ready(key);
        }
    }

    /// Schedules a rejected message for dead-lettering. Returns `false` if it is not pending or the queue keeps no dead letters;
    /// the caller then acknowledges it.
    pub(super) fn reject(&mut self, key: Key, ack: &Ack) -> bool {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return false;
        };
        let keeps = consumer.dead.as_ref().is_some_and(|dead| dead.policy.keeps_dead);
        if !keeps || consumer.pending.get(ack.stream_seq).is_none() {
            return false;
        }
        consumer.let_pending_die(ack.stream_seq, Cause::Rejected, ack.reply.clone());
        self.make_ready(key);
        true
    }
}

/// Returns the next messages to dead-letter, and the sequences of those that no longer exist.
fn next_letters(view: &mut View, consumer: &mut Consumer) -> Result<(Vec<Pick>, Vec<u64>), StorageError> {
    let (mut picks, mut gone, mut bytes) = (Vec::new(), Vec::new(), 0);
    let waiting = consumer.dead.iter().flat_map(|dead| dead.waiting.keys());
    for &seq in waiting.take(LETTERS) {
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
            None => gone.push(seq),
        }
        if bytes >= LETTER_BYTES {
            break;
        }
    }
    Ok((picks, gone))
}

/// Returns an entry that holds the message as its own record, and its ordinal there. Unpacks it if it is part of a batch. `None`
/// if it no longer exists.
fn alone(
    outlet: &dyn Outlet,
    entry: &Bytes,
    ordinal: u32,
    part: u32,
) -> Result<Option<(Bytes, u32)>, StorageError> {
    Ok(match find(entry, ordinal as usize)? {
        Found::Message(_) => Some((entry.clone(), ordinal)),
        Found::Batch(batch) => {
            let unpacked = Unpacked::new(outlet, &batch, part);
            unpacked.ordinal(part).map(|ordinal| (unpacked.entry, ordinal))
        }
        Found::Nothing => None,
    })
}

fn native(entry: &Bytes, ordinal: u32) -> Option<Native<'_>> {
    match find(entry, ordinal as usize) {
        Ok(Found::Message(native)) => Some(native),
        _ => None,
    }
}
