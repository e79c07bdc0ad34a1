//! Dispatches a batch of deliveries (a slice): loads its messages from the log, and distributes them to the recipients.

use bytes::Bytes;
use mainstem_core::telemetry;
use mainstem_record::{Batch, Native};
use mainstem_storage::{GroupId, StorageError};

use super::EngineParts;
use super::consumer::Consumer;
use super::picks::{Pick, Picks, StopReason};
use super::reading::Entries;
use crate::Leadership;
use crate::config::AckPolicy;
use crate::events::{Delivery, DeliveryCapacity, Status};
use crate::handle::ConsumerRef;
use crate::instants::{Now, SteadyTime};
use crate::types::PinnedClient;
use crate::unpack::{EntryRecord, Unpacked, find_record};

/// Estimated size of a delivery beyond its subject, headers and payload, for credit, flow control and rate limits.
pub(super) const DELIVERY_OVERHEAD_BYTES: u64 = 64;
/// Maximum bytes that one delivery batch (slice) decompresses. The batch's size was only estimated from compressed bytes.
const MAX_UNPACKED_BYTES: usize = 1 << 20;

/// Delivers the selected messages. Stops at the first message whose log entry is neither cached nor in `read`, and leaves the
/// rest for a later batch.
pub(super) fn dispatch(
    parts: &EngineParts,
    consumer: &mut Consumer,
    picks: &mut Picks,
    (now, read): (SteadyTime, &Entries),
) -> Result<DeliveryCapacity, StorageError> {
    if picks
        .list
        .first()
        .is_some_and(|first| consumer.first_eligible(first).is_none())
    {
        defer_from(consumer, picks, 0, now, StopReason::Blocked);
    }
    if picks.list.is_empty() {
        return Ok(DeliveryCapacity::Available);
    }
    let (mut frames, mut locations) =
        load(parts, &picks.list, read).inspect_err(|_| consumer.put_back(&picks.list))?;
    if locations.len() < picks.list.len() {
        picks.unread = picks.list[locations.len()..]
            .iter()
            .map(|pick| pick.position.index)
            .collect();
        picks.unread.dedup();
        defer_from(consumer, picks, locations.len(), now, StopReason::NeedsRead);
    }
    consumer.read.last_index = picks
        .list
        .last()
        .map_or(consumer.read.last_index, |last| last.position.index);
    let wall = parts.clock.wall();
    let fair_share = picks
        .list
        .len()
        .div_ceil(consumer.waiting.top_priority_count().max(1)) as u64;
    let mut at = 0;
    let mut sent_to_current = 0;
    let mut capacity = DeliveryCapacity::Available;
    let mut unpacked_bytes = 0;
    let pinned = consumer.kind.pinned_client().cloned();
    loop {
        let mut slice = Slice {
            parts,
            pinned: pinned.as_ref(),
            now: Now { steady: now, wall },
            capacity,
            deliveries: Vec::with_capacity(picks.list.len() - at),
        };
        let batch = slice.distribute(
            consumer,
            (&picks.list, &mut at),
            (&frames, &locations),
            (&mut sent_to_current, fair_share),
        )?;
        capacity = slice.capacity;
        // If distribution stopped at a Kafka batch record, unpack the record and continue with its messages.
        let Some(batch) = batch else { return Ok(capacity) };
        if unpacked_bytes >= MAX_UNPACKED_BYTES
            || (unpacked_bytes > 0 && parts.clock.steady() > now + super::TURN_BUDGET_NS)
        {
            picks.unread.clear();
            defer_from(consumer, picks, at, now, StopReason::SliceFull);
            break;
        }
        let position = picks.list[at].position;
        let ready = consumer
            .read
            .decompressed
            .take_if(|ready| ready.contains(&position));
        let Some(unpacked) = ready
            .map(|ready| ready.batch)
            .or_else(|| Unpacked::try_new(&*parts.events, &batch, position.part))
        else {
            picks.compressed = locations[at].map(|(frame, _)| (position, frames[frame as usize].clone()));
            defer_from(consumer, picks, at, now, StopReason::NeedsRead);
            break;
        };
        relocate(&picks.list[at..], &unpacked, frames.len(), &mut locations[at..]);
        unpacked_bytes += unpacked.entry.len();
        frames.push(unpacked.entry);
    }
    if sent_to_current > 0 {
        consumer.waiting.rotate();
    }
    Ok(capacity)
}

/// Defers the selected messages from index `at` on to a later delivery batch.
pub(super) fn defer_from(
    consumer: &mut Consumer,
    picks: &mut Picks,
    at: usize,
    now: SteadyTime,
    stop: StopReason,
) {
    let rest = &picks.list[at..];
    consumer.put_back(rest);
    picks.deferred_count += rest.iter().filter(|pick| pick.is_new).count() as u64;
    // In a replay at the original pace, the first deferred message is already due. A rate limit still applies.
    if consumer.pace.original_up_to.is_some() {
        consumer.pace.not_before = consumer.pace.not_before.min(now);
    }
    picks.list.truncate(at);
    picks.stop = stop;
}

/// Location of a loaded message: the index of its frame (log entry or unpacked batch) and its ordinal in that frame. `None` if
/// the message no longer exists.
pub(super) type FrameLocation = Option<(u32, u32)>;

/// Updates the locations of the leading `picks` that belong to the `unpacked` record batch, so that they point to `frame`, which
/// holds the unpacked messages.
fn relocate(picks: &[Pick], unpacked: &Unpacked, frame: usize, locations: &mut [FrameLocation]) {
    let record = |pick: &Pick| (pick.position.index, pick.position.ordinal);
    let first = picks.first().map(record);
    for (pick, location) in picks.iter().zip(locations) {
        match unpacked
            .ordinal(pick.position.part)
            .filter(|_| Some(record(pick)) == first)
        {
            Some(ordinal) => *location = Some((frame as u32, ordinal)),
            None => break,
        }
    }
}

/// Returns the log entries that hold the selected messages, and each message's location in them. Stops before the first entry
/// that must be read from disk.
pub(super) fn load(
    parts: &EngineParts,
    picks: &[Pick],
    read: &Entries,
) -> Result<(Vec<Bytes>, Vec<FrameLocation>), StorageError> {
    let mut frames = Vec::new();
    let mut locations = Vec::with_capacity(picks.len());
    let mut last = None;
    for pick in picks {
        let index = pick.position.index;
        if last.is_none_or(|(last_index, _)| last_index != index) {
            let entry = match read.get(&index) {
                Some(entry) => entry.clone(),
                None => match parts
                    .readers
                    .tier()
                    .cached_entry(&*parts.log, GroupId(parts.group), index)
                {
                    Ok(entry) => Some(entry),
                    Err(StorageError::NotCached) => break,
                    Err(StorageError::Missing { .. }) => None,
                    Err(error) => return Err(error),
                },
            };
            let frame = entry.map(|entry| {
                frames.push(entry);
                frames.len() as u32 - 1
            });
            last = Some((index, frame));
        }
        let frame = last.and_then(|(_, frame)| frame);
        locations.push(frame.map(|frame| (frame, pick.position.ordinal)));
    }
    Ok((frames, locations))
}

fn delivery_of<'a>(
    slice: &Slice<'a>,
    consumer: &Consumer,
    pick: &Pick,
    (frame, native): (&'a Bytes, Native<'a>),
) -> Delivery<'a> {
    let headers_only = consumer.config.headers_only;
    let seq = pick.position.seq;
    let is_marked = consumer.is_marked_redelivered(seq);
    // A queue's readers learn of a redelivery through annotations. Other clients recognize a redelivery only by a delivery count
    // above 1.
    let min_count = if is_marked && !consumer.is_queue() { 2 } else { 1 };
    Delivery {
        subject: native.subject,
        headers: native.headers,
        payload: if headers_only { &[] } else { native.payload },
        payload_len: native.payload.len(),
        headers_only,
        frame,
        timestamp_ns: pick.position.timestamp_ns,
        stream_seq: seq,
        // The consumer sequence is set before the delivery is recorded, because its encoded length counts toward a pull request's
        // byte limit.
        consumer_seq: consumer.delivered.consumer + 1,
        delivered: pick.count.max(min_count),
        pending: pick.pending,
        ack: consumer.takes_acks(),
        lead: Leadership {
            group: slice.parts.group,
            term: slice.parts.term,
        },
        pinned: slice.pinned,
        annotations: is_marked.then(|| consumer.pending.annotations(seq).unwrap_or_default()),
    }
}

/// Collects deliveries for the current recipient, and flushes them together.
struct Slice<'a> {
    parts: &'a EngineParts,
    pinned: Option<&'a PinnedClient>,
    now: Now,
    capacity: DeliveryCapacity,
    deliveries: Vec<Delivery<'a>>,
}

impl<'a> Slice<'a> {
    /// Distributes the selected messages from index `at` on, until none is left or no recipient accepts more. Stops at a Kafka
    /// batch record, and returns the record for unpacking.
    fn distribute(
        &mut self,
        consumer: &mut Consumer,
        (picks, at): (&[Pick], &mut usize),
        (frames, locations): (&'a [Bytes], &[FrameLocation]),
        (sent_to_current, fair_share): (&mut u64, u64),
    ) -> Result<Option<Batch<'a>>, StorageError> {
        while let Some(pick) = picks.get(*at) {
            let frame = locations[*at].map(|(frame, ordinal)| (&frames[frame as usize], ordinal));
            let found = frame.map_or(Ok(EntryRecord::Omitted), |(frame, ordinal)| {
                find_record(frame, ordinal as usize)
            });
            match (found, frame) {
                (Ok(EntryRecord::Message(native)), Some((frame, _))) => {
                    if consumer.is_queue() && consumer.withhold(self.parts, pick, native.headers, self.now) {
                        *at += 1;
                        continue;
                    }
                    let delivery = delivery_of(self, consumer, pick, (frame, native));
                    if !self.offer(consumer, delivery, pick, sent_to_current, fair_share) {
                        self.flush(consumer);
                        consumer.put_back(&picks[*at..]);
                        return Ok(None);
                    }
                }
                (Ok(EntryRecord::Batch(batch)), _) => {
                    self.flush(consumer);
                    return Ok(Some(batch));
                }
                (Ok(_), _) => self.skip(consumer, pick),
                // Flush the earlier messages, which are already recorded as delivered.
                (Err(error), _) => {
                    self.flush(consumer);
                    consumer.put_back(&picks[*at..]);
                    return Err(error);
                }
            }
            *at += 1;
        }
        self.flush(consumer);
        // Round-robin: the next message goes to the next request.
        if *sent_to_current > 0 {
            consumer.waiting.rotate();
        }
        Ok(None)
    }

    /// Offers a message to the current recipient. Returns `false` if no recipient accepts it.
    fn offer(
        &mut self,
        consumer: &mut Consumer,
        delivery: Delivery<'a>,
        pick: &Pick,
        sent_to_current: &mut u64,
        fair_share: u64,
    ) -> bool {
        let is_accepted = match consumer.kind.push_mut() {
            Some(push) => push.admit(delivery.subject),
            None => self.assign_request(consumer, &delivery, pick, sent_to_current, fair_share),
        };
        if !is_accepted {
            return false;
        }
        consumer.record_delivery(pick, self.now);
        if let (Some(queue), Some(request)) = (consumer.kind.queue_mut(), consumer.waiting.requests.front()) {
            let seqs = (pick.position.seq, consumer.delivered.consumer);
            queue.owners.assign(seqs, &request.to.subject, self.now.steady);
        }
        self.deliveries.push(delivery);
        if let Some(request) = consumer
            .waiting
            .requests
            .front()
            .filter(|request| request.messages_left == 0)
        {
            let status = request.completed_status();
            self.end_request(consumer, status.as_ref());
            *sent_to_current = 0;
        }
        true
    }

    /// Moves the pull request that receives this message to the front of the queue, and deducts the message from the request's
    /// limits. Returns `false` if no request may receive the message.
    fn assign_request(
        &mut self,
        consumer: &mut Consumer,
        delivery: &Delivery<'a>,
        pick: &Pick,
        sent_to_current: &mut u64,
        fair_share: u64,
    ) -> bool {
        if *sent_to_current >= fair_share && consumer.waiting.top_priority_count() > 1 {
            self.flush(consumer);
            consumer.waiting.rotate();
            *sent_to_current = 0;
        }
        loop {
            if *sent_to_current == 0 {
                consumer.waiting.drop_unsubscribed_front(&*self.parts.events);
            }
            let Some(skipped) = consumer.first_eligible(pick) else {
                return false;
            };
            if skipped > 0 {
                self.flush(consumer);
                consumer.waiting.requests.rotate_left(skipped);
                *sent_to_current = 0;
                continue;
            }
            let Some(request) = consumer.waiting.requests.front_mut() else {
                return false;
            };
            if !request.reader.may_read(delivery.subject) {
                self.end_request(consumer, Some(&Status::Denied));
                *sent_to_current = 0;
                continue;
            }
            let bytes = match request.bytes_left {
                Some(_) => self.wire_bytes(&consumer.handle, delivery),
                None => 0,
            };
            if request.try_charge(bytes) {
                request.reset_heartbeat(self.now.steady);
                *sent_to_current += 1;
                return true;
            }
            let status = request.too_large_status();
            self.end_request(consumer, Some(&status));
            *sent_to_current = 0;
        }
    }

    fn wire_bytes(&self, consumer: &ConsumerRef, delivery: &Delivery<'a>) -> u64 {
        let own = delivery.subject.len() + delivery.headers.len() + delivery.payload.len();
        own.saturating_add_signed(self.parts.events.added_bytes(consumer, delivery)) as u64
    }

    /// Sends the collected deliveries to the first pull request, and ends that request, with `status` if given.
    fn end_request(&mut self, consumer: &mut Consumer, status: Option<&Status>) {
        self.flush(consumer);
        if let (Some(request), Some(status)) = (consumer.waiting.requests.pop_front(), status) {
            self.parts
                .events
                .send_status(&request.to, &consumer.handle, status);
        }
    }

    /// Skips a message that no longer exists.
    fn skip(&mut self, consumer: &mut Consumer, pick: &Pick) {
        let seq = pick.position.seq;
        consumer.decline(pick);
        if pick.is_new {
            consumer.next_seq = consumer.next_seq.max(seq + 1);
            consumer.kind.unlist(seq);
        } else if consumer.pending.remove(seq).is_some() {
            consumer.delta.mark_abandoned(seq);
            consumer.update_ack_floor();
        }
    }

    /// Sends the collected deliveries to the current recipient, and updates flow control and rate limiting.
    fn flush(&mut self, consumer: &mut Consumer) {
        if self.deliveries.is_empty() {
            return;
        }
        let bytes = self.deliveries.iter().map(|delivery| {
            DELIVERY_OVERHEAD_BYTES
                + (delivery.subject.len() + delivery.headers.len() + delivery.payload.len()) as u64
        });
        let bytes: u64 = bytes.sum();
        let events = &self.parts.events;
        let to = match (consumer.kind.push(), consumer.waiting.requests.front()) {
            (Some(push), _) => &push.to,
            (None, Some(request)) => &request.to,
            (None, None) => return,
        };
        if events.deliver(to, &consumer.handle, &self.deliveries) == DeliveryCapacity::Full {
            self.capacity = DeliveryCapacity::Full;
        }
        if let Some(node) = events.node() {
            consumer.spend_credit(node, bytes);
        }
        if telemetry::is_enabled() {
            consumer.remember_sampled(&self.deliveries);
        }
        self.deliveries.clear();
        let needs_acks = consumer.config.ack_policy == AckPolicy::FlowControl && consumer.ack_capacity() == 0;
        if let Some(push) = consumer.kind.push_mut() {
            if let Some(id) = push.flow.as_mut().and_then(|flow| flow.on_sent(bytes)) {
                events.send_status(&push.to, &consumer.handle, &Status::FlowControl { id });
            }
            if needs_acks {
                push.request_flow_control(&**events, &consumer.handle);
            }
            if push.next_heartbeat.is_some() {
                push.next_heartbeat = Some(self.now.steady + consumer.config.idle_heartbeat_ns.max(0) as u64);
            }
        }
        if consumer.config.rate_limit_bits_per_s > 0 {
            let takes_ns =
                u128::from(bytes) * 8 * 1_000_000_000 / u128::from(consumer.config.rate_limit_bits_per_s);
            let from = consumer.pace.not_before.max(self.now.steady);
            consumer.pace.not_before = from + u64::try_from(takes_ns).unwrap_or(u64::MAX);
        }
    }
}
