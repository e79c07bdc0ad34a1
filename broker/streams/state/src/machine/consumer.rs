//! A consumer's replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_storage::Batch;

use crate::command::{ConsumerId, Pending, Progress, SeqPair, StreamId};
use crate::config::{AckPolicy, ConsumerConfig};
use crate::keys::consumer::{self, ConsumerRow};
use crate::matching::Filters;

/// A consumer's configuration and committed progress.
pub struct ConsumerState {
    pub id: ConsumerId,
    pub name: Arc<str>,
    pub config: Arc<ConsumerConfig>,
    pub filters: Filters,
    /// Nanoseconds since the Unix epoch.
    pub created_ns: u64,
    /// The last committed delivery.
    pub delivered: SeqPair,
    /// Delivery reservation: messages up to this sequence may have been delivered.
    pub reserved: u64,
    /// All messages up to here are acknowledged.
    pub ack_floor: SeqPair,
    /// Delivered and not acknowledged, by stream sequence.
    pub pending: BTreeMap<u64, Pending>,
    /// Unacknowledged messages that will not be delivered again. Tracked only if the stream retains messages until they are
    /// acknowledged.
    pub abandoned: BTreeSet<u64>,
    /// For consumer info only. Local to this node, and not persisted.
    pub activity: Activity,
    pub(super) changed: bool,
}

/// Times of a consumer's last delivery and ack, in nanoseconds since the Unix epoch. 0: none since this node became leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    pub delivered_ns: u64,
    pub acked_ns: u64,
}

/// Estimated checkpoint size of a pending message.
const PENDING_CHECKPOINT_BYTES: usize = 16;

impl ConsumerState {
    pub(super) fn new(id: ConsumerId, config: ConsumerConfig, start_seq: u64, created_ns: u64) -> Self {
        let before = SeqPair {
            consumer: 0,
            stream: start_seq.saturating_sub(1),
        };
        let row = ConsumerRow {
            created_ns,
            delivered: before,
            ack_floor: before,
            reserved: before.stream,
            config,
            ..ConsumerRow::default()
        };
        Self::from_unsaved_row(id, row)
    }

    pub(super) fn from_row(id: ConsumerId, row: ConsumerRow) -> Self {
        let pending = row
            .pending
            .into_iter()
            .map(|pending| (pending.stream_seq, pending));
        Self {
            id,
            name: name_of(&row.config),
            filters: filters_of(&row.config),
            config: Arc::new(row.config),
            created_ns: row.created_ns,
            delivered: row.delivered,
            reserved: row.reserved,
            ack_floor: row.ack_floor,
            pending: pending.collect(),
            abandoned: row.abandoned.into_iter().collect(),
            activity: Activity::default(),
            changed: false,
        }
    }

    /// Builds a consumer whose row still has to be written to this group's store.
    pub(super) fn from_unsaved_row(id: ConsumerId, row: ConsumerRow) -> Self {
        Self {
            changed: true,
            ..Self::from_row(id, row)
        }
    }

    pub(super) fn save(&self, batch: &mut Batch, group: u32, stream: StreamId) {
        if self.changed {
            batch.put(consumer::key(group, stream, self.id), self.row().encode());
        }
    }

    pub fn row(&self) -> ConsumerRow {
        ConsumerRow {
            created_ns: self.created_ns,
            delivered: self.delivered,
            ack_floor: self.ack_floor,
            reserved: self.reserved,
            pending: self.pending.values().cloned().collect(),
            abandoned: self.abandoned.iter().copied().collect(),
            config: (*self.config).clone(),
        }
    }

    /// Estimated checkpoint size of the consumer.
    pub(super) fn row_bytes(&self) -> usize {
        256 + (self.pending.len() + self.abandoned.len()) * PENDING_CHECKPOINT_BYTES
    }

    pub(super) fn reconfigure(&mut self, config: ConsumerConfig) {
        self.filters = filters_of(&config);
        self.config = Arc::new(config);
        self.changed = true;
    }

    /// Applies a `Progress` command. With `keep_abandoned`, abandoned messages are tracked, which retains them in the stream.
    pub(super) fn advance(&mut self, progress: &Progress, keep_abandoned: bool) {
        self.changed = true;
        if progress.delivered.consumer >= self.delivered.consumer {
            self.delivered.consumer = progress.delivered.consumer;
            self.delivered.stream = self.delivered.stream.max(progress.delivered.stream);
        }
        self.reserved = progress.reserved.max(self.delivered.stream);
        for pending in &progress.pending {
            self.pending.insert(pending.stream_seq, pending.clone());
        }
        for (first, last) in &progress.acked {
            remove_range(&mut self.pending, *first, *last);
            self.abandoned.retain(|seq| !(*first..=*last).contains(seq));
        }
        for seq in &progress.abandoned {
            self.pending.remove(seq);
            if keep_abandoned {
                self.abandoned.insert(*seq);
            }
        }
        self.raise_ack_floor();
    }

    /// Drops pending and abandoned messages that were removed, and advances the consumer to just before `first_seq`.
    pub(super) fn skip_removed(&mut self, first_seq: u64, mut is_live: impl FnMut(u64) -> bool) {
        let before = self.pending.len();
        self.pending.retain(|seq, _| is_live(*seq));
        self.abandoned.retain(|seq| is_live(*seq));
        if before != self.pending.len() || self.delivered.stream + 1 < first_seq {
            self.delivered.stream = self.delivered.stream.max(first_seq.saturating_sub(1));
            self.reserved = self.reserved.max(self.delivered.stream);
            self.changed = true;
            self.raise_ack_floor();
        }
    }

    fn raise_ack_floor(&mut self) {
        let floor = match self.pending.first_key_value() {
            Some((seq, pending)) => SeqPair {
                stream: seq - 1,
                consumer: pending.consumer_seq.saturating_sub(1),
            },
            None => self.delivered,
        };
        if floor.stream >= self.ack_floor.stream {
            self.ack_floor.stream = floor.stream;
            self.ack_floor.consumer = self.ack_floor.consumer.max(floor.consumer);
        }
    }

    /// The lowest sequence that the consumer may still need.
    pub(super) fn first_needed(&self) -> u64 {
        let floor = self.ack_floor.stream + 1;
        self.abandoned.first().map_or(floor, |seq| floor.min(*seq))
    }

    /// Whether the message matches the consumer and is undelivered or unacknowledged.
    pub(super) fn needs(&self, seq: u64, subject: &[u8]) -> bool {
        self.filters.matches(subject)
            && (seq > self.delivered.stream
                || (self.config.ack_policy == AckPolicy::All && seq > self.ack_floor.stream)
                || self.pending.contains_key(&seq)
                || self.abandoned.contains(&seq))
    }
}

fn name_of(config: &ConsumerConfig) -> Arc<str> {
    if config.durable.is_empty() {
        Arc::from(&*config.name)
    } else {
        Arc::from(&*config.durable)
    }
}

fn filters_of(config: &ConsumerConfig) -> Filters {
    Filters::new(config.filters())
}

fn remove_range(pending: &mut BTreeMap<u64, Pending>, first: u64, last: u64) {
    if first == last {
        pending.remove(&first);
        return;
    }
    let seqs: Vec<u64> = pending
        .range(first..=last.max(first))
        .map(|(seq, _)| *seq)
        .collect();
    for seq in seqs {
        pending.remove(&seq);
    }
}
