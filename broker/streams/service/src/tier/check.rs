//! Finds and tracks objects that are missing or corrupt.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;

use super::{BucketError, Client, Tier};
use crate::Streams;
use crate::command::{ObjectName, StreamId, TierObject};
use crate::machine::BlockRef;

/// Maximum damaged objects that a node lists. The alarm is the same for more.
const MAX_DAMAGED: usize = 10_000;

/// For each damaged object, its stream and a block that could not be read.
#[derive(Default)]
pub(super) struct DamagedObjects(Mutex<BTreeMap<ObjectName, (StreamId, BlockRef)>>);

impl DamagedObjects {
    pub(super) fn record(&self, stream: StreamId, block: BlockRef, error: &BucketError) {
        let mut damaged = self.0.lock();
        if damaged.len() < MAX_DAMAGED && !damaged.contains_key(&block.name) {
            damaged.insert(block.name, (stream, block));
            tracing::error!(
                stream = stream.0,
                key = %block.name,
                "an object in tiered storage is damaged, and its readers are stalled: {error}"
            );
        }
    }

    /// Records that a block could be read.
    pub(super) fn clear(&self, block: &BlockRef) {
        let mut damaged = self.0.lock();
        if damaged
            .get(&block.name)
            .is_some_and(|(_, failed)| failed == block)
        {
            damaged.remove(&block.name);
            tracing::info!(key = %block.name, "an object in tiered storage is readable again");
        }
    }

    pub(super) fn all(&self) -> Vec<(StreamId, BlockRef)> {
        self.0.lock().values().copied().collect()
    }
}

impl Tier {
    /// Checks consecutive objects against a listing. Returns the sequence after those that it has covered.
    pub(super) async fn check_objects(
        &self,
        client: &Client,
        stream: StreamId,
        objects: &[TierObject],
    ) -> Result<Option<u64>, BucketError> {
        let Some(first) = objects.first() else {
            return Ok(None);
        };
        let directory = ObjectName::directory(first.name.tier);
        let listed = client.bucket.list(&directory, &first.name.stem()).await?;
        let sizes: HashMap<_, _> = listed
            .into_iter()
            .map(|object| (object.key, object.size))
            .collect();
        let mut next_seq = None;
        for object in objects
            .iter()
            .take_while(|object| object.name.tier == first.name.tier)
        {
            next_seq = Some(object.last_seq() + 1);
            let Some(last_block) = BlockRef::all(object).last() else {
                continue;
            };
            match sizes.get(&object.name.to_string()) {
                Some(size) if *size >= object.size() => {}
                Some(_) => self.damaged.record(stream, last_block, &BucketError::Corrupt),
                // Retired objects may have filled the listing, so only a read proves that this one is missing.
                None => {
                    if let Err(error @ BucketError::Failed(_)) = self.download(stream, last_block, None).await
                    {
                        return Err(error);
                    }
                }
            }
        }
        Ok(next_seq)
    }

    /// Forgets the damaged objects whose messages are no longer retained here.
    pub(super) fn forget_unneeded_damage(&self, streams: &Streams) {
        for (stream, block) in self.damaged.all() {
            let record = streams.meta.with(|catalog| catalog.get(stream));
            let replica = record.and_then(|record| streams.replica_for(&record));
            let is_needed = replica.is_some_and(|replica| {
                replica.machine.with(|view| {
                    view.stream(stream)
                        .is_some_and(|stream| stream.has_objects() && stream.oldest_seq() <= block.last_seq)
                })
            });
            if !is_needed {
                self.damaged.0.lock().remove(&block.name);
            }
        }
    }

    /// Reads the damaged objects again, which clears the alarm for those that were restored.
    pub(super) async fn retry_damaged(&self) {
        for (stream, block) in self.damaged.all() {
            // The download records its own outcome.
            let _ = self.download(stream, block, None).await;
        }
    }
}
