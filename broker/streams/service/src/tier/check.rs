//! Finds and tracks the objects in tiered storage that are missing or corrupt.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;

use super::{BucketError, Client, Tier};
use crate::Streams;
use crate::command::{ObjectName, StreamId, TierObject};
use crate::machine::BlockRef;

/// Maximum damaged objects that a node tracks. Further ones are not recorded; the alarm is already raised.
const MAX_DAMAGED: usize = 10_000;

#[derive(Default)]
pub(super) struct DamagedObjects(Mutex<BTreeMap<ObjectName, Damage>>);

#[derive(Clone)]
pub(super) struct Damage {
    pub(super) stream: StreamId,
    /// A block of the damaged object that could not be read.
    block: BlockRef,
    error: BucketError,
    is_logged: bool,
}

impl Damage {
    pub(super) fn name(&self) -> ObjectName {
        self.block.name
    }

    /// Describes the damaged object and its range of offsets. A record's offset is its sequence minus one.
    pub(super) fn describe(&self, streams: &Streams) -> String {
        let owner = match streams.by_id(self.stream) {
            Some(stream) => format!("stream {:?} of account {:?}", stream.name(), stream.account()),
            None => "a deleted stream".to_owned(),
        };
        let BlockRef {
            name,
            object_last_seq,
            ..
        } = self.block;
        format!(
            "{name}, with offsets {} to {} of {owner}",
            name.first_seq.saturating_sub(1),
            object_last_seq.saturating_sub(1)
        )
    }

    fn is_retained(&self, streams: &Streams) -> bool {
        let record = streams.meta.with(|catalog| catalog.get(self.stream));
        let replica = record.and_then(|record| streams.replica_for(&record));
        replica.is_some_and(|replica| {
            replica.machine.with(|view| {
                let has_messages = view
                    .stream(self.stream)
                    .is_some_and(|stream| stream.has_objects() && stream.oldest_seq() <= self.block.last_seq);
                // If the object's row in the state store cannot be read, assume that the object is still needed, so that the
                // alarm stays.
                has_messages && view.has_object(self.stream, self.block.name).unwrap_or(true)
            })
        })
    }
}

impl DamagedObjects {
    pub(super) fn record(&self, stream: StreamId, block: BlockRef, error: &BucketError) {
        let mut damaged = self.0.lock();
        if damaged.len() < MAX_DAMAGED {
            damaged.entry(block.name).or_insert_with(|| Damage {
                stream,
                block,
                error: error.clone(),
                is_logged: false,
            });
        }
    }

    /// Clears an object's damage record if `block`, which was just read successfully, is the block that had failed.
    pub(super) fn clear(&self, block: &BlockRef) {
        let mut damaged = self.0.lock();
        if damaged
            .get(&block.name)
            .is_some_and(|damage| damage.block == *block)
        {
            damaged.remove(&block.name);
            tracing::info!(key = %block.name, "an object in tiered storage is readable again");
        }
    }

    pub(super) fn contains(&self, name: ObjectName) -> bool {
        self.0.lock().contains_key(&name)
    }

    /// The stream's damaged objects that end at or after `seq`.
    pub(super) fn of_stream(&self, stream: StreamId, seq: u64) -> Vec<Damage> {
        let is_wanted = |damage: &&Damage| damage.stream == stream && damage.block.object_last_seq >= seq;
        self.0.lock().values().filter(is_wanted).cloned().collect()
    }

    pub(super) fn all(&self) -> Vec<Damage> {
        self.0.lock().values().cloned().collect()
    }
}

impl Tier {
    /// Checks consecutive objects against a bucket listing. Returns the sequence that follows the last object checked.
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
                // Objects that await deletion may have filled the listing, so only a read proves that this object is missing.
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

    /// Logs newly found damaged objects. Forgets those that were retired or whose messages this node no longer retains.
    pub(super) fn review_damage(&self, streams: &Streams) {
        for damage in self.damaged.all() {
            let key = damage.block.name;
            if !damage.is_retained(streams) {
                self.damaged.0.lock().remove(&key);
                tracing::info!(%key, "a damaged object in tiered storage is no longer needed on this node");
            } else if !damage.is_logged {
                self.damaged
                    .0
                    .lock()
                    .entry(key)
                    .and_modify(|damage| damage.is_logged = true);
                tracing::error!(
                    "an object in tiered storage is damaged, and readers of its evicted messages are stalled: {}: {}",
                    damage.describe(streams),
                    damage.error
                );
            }
        }
    }

    /// Reads the damaged objects again, which clears the alarm for those that were restored.
    pub(super) async fn retry_damaged(&self) {
        for Damage { stream, block, .. } in self.damaged.all() {
            // The result is not needed: the download itself records or clears the damage.
            let _ = self.download(stream, block, None).await;
        }
    }
}
