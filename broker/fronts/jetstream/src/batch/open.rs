//! Open batches of one kind, by stream and ID.

use foldhash::HashMap;
use mainstem_core::limits::Limit;
use mainstem_streams::command::StreamId;

use super::{RequestLimits, limit_or_default};

pub(super) struct OpenBatches<T> {
    streams: HashMap<StreamId, HashMap<Box<[u8]>, T>>,
    count: u64,
}

impl<T> Default for OpenBatches<T> {
    fn default() -> Self {
        Self {
            streams: HashMap::default(),
            count: 0,
        }
    }
}

impl<T> OpenBatches<T> {
    pub(super) fn get(&mut self, stream: StreamId, id: &[u8]) -> Option<&mut T> {
        self.streams.get_mut(&stream)?.get_mut(id)
    }

    pub(super) fn count_of(&self, stream: StreamId) -> u64 {
        self.streams
            .get(&stream)
            .map_or(0, |batches| batches.len() as u64)
    }

    /// Whether the stream or the node has reached its limit on open batches, and reports it if so. The last argument holds the
    /// default limits.
    pub(super) fn is_full(
        &self,
        stream: StreamId,
        limits: &RequestLimits,
        (per_stream, total): (u64, u64),
    ) -> bool {
        let limit =
            if self.count_of(stream) >= limit_or_default(limits.max_batch_inflight_per_stream, per_stream) {
                Limit::BatchesPerStream
            } else if self.count >= limit_or_default(limits.max_batch_inflight_total, total) {
                Limit::Batches
            } else {
                return false;
            };
        limit.report("refused a batch");
        true
    }

    pub(super) fn insert(&mut self, stream: StreamId, id: &[u8], batch: T) {
        let replaced = self.streams.entry(stream).or_default().insert(id.into(), batch);
        self.count += u64::from(replaced.is_none());
    }

    pub(super) fn remove(&mut self, stream: StreamId, id: &[u8]) -> Option<T> {
        let batches = self.streams.get_mut(&stream)?;
        let batch = batches.remove(id)?;
        if batches.is_empty() {
            self.streams.remove(&stream);
        }
        self.count -= 1;
        Some(batch)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &T)> {
        self.streams.values().flatten().map(|(id, batch)| (&**id, batch))
    }
}
