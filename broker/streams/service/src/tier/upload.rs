//! Uploads one object of a partition, verifies it and commits it.

use std::sync::Arc;

use bytes::Bytes;

use super::partition::{Failure, Pass};
use super::{BucketError, Client, TierOptions};
use crate::command::{ObjectName, TierStep};
use crate::error::Error;
use crate::machine::{ObjectBuilder, TierPlan};
use crate::meta::{MetaCommand, TierChange};

/// The least size that is uploaded because of its age. Each PUT costs money, and most partitions are slow.
const MIN_OBJECT_BYTES: usize = 1 << 20;
/// The blocks that one request reads back.
const BLOCKS_PER_VERIFICATION: usize = 8;
const MAX_CONCURRENT_UPLOADS: usize = 16;

/// The number of concurrent uploads. Each holds its object, and up to as much again while it is verified.
pub(super) fn slots(options: &TierOptions) -> usize {
    (options.memory_bytes / 4 / (2 * options.object_bytes)).clamp(1, MAX_CONCURRENT_UPLOADS)
}

pub(super) fn is_due(plan: &TierPlan, options: &TierOptions, now_ns: u64) -> bool {
    let Some(since_ns) = plan.backlog_since_ns else {
        return false;
    };
    let is_old = u128::from(now_ns.saturating_sub(since_ns)) >= options.upload_interval.as_nanos();
    let min_bytes = if is_old {
        options.object_bytes.min(MIN_OBJECT_BYTES)
    } else {
        options.object_bytes
    };
    plan.stable_backlog_bytes >= min_bytes as u64
}

impl Pass<'_> {
    /// Uploads the object that starts at `first_seq`.
    pub(super) async fn upload(&self, first_seq: u64) -> Result<(), Failure> {
        let _slot = self.client.upload_slots.acquire().await;
        if !self.tier.is_available() || !self.replica.is_leader() {
            return Err(Error::NotAvailable.into());
        }
        let name = ObjectName {
            tier: self.own_tier().await?,
            first_seq,
            nonce: rand::random(),
        };
        let ObjectBuilder { object, parts, .. } = self.build(name).await?;
        if parts.is_empty() {
            return Err(Error::NotAvailable.into());
        }
        let last_seq = object.last_seq();
        self.propose(TierStep::Begin { name, last_seq }).await?;
        self.client.put_verified(&name.to_string(), &parts).await?;
        self.propose(TierStep::Commit(object)).await
    }

    /// Returns the partition's tier, and registers one first if necessary. The metadata group outlives the partition, and can
    /// thus have its objects deleted.
    async fn own_tier(&self) -> Result<u64, Error> {
        let stream = self.stream;
        let registered = || self.streams.meta.with_tiers(|tiers| tiers.of_stream(stream));
        if registered().is_none() {
            let change = TierChange::Add {
                stream,
                tier: rand::random(),
            };
            self.streams
                .change_metadata(&MetaCommand::ChangeTiers(change))
                .await?;
            self.streams.cluster().barrier().await?;
        }
        registered().ok_or(Error::NotAvailable)
    }

    /// Reads an object's messages, one block per read, so that other readers get the threads in between.
    async fn build(&self, name: ObjectName) -> Result<ObjectBuilder, Error> {
        let mut builder = ObjectBuilder::new(self.stream, name, self.client.options.object_bytes);
        loop {
            let machine = Arc::clone(&self.replica.machine);
            let events = Arc::clone(&self.replica.events);
            let add_block = move || {
                let has_added =
                    builder.add_block(&machine, &|batch, deleted| events.compact_batch(batch, deleted));
                (builder, has_added)
            };
            let has_added;
            (builder, has_added) = self.replica.readers.run(add_block).await?;
            if !has_added.map_err(crate::from_storage)? {
                return Ok(builder);
            }
        }
    }
}

impl Client {
    /// Writes an object, and compares all of it with what the bucket returns. Some stores do not verify a PUT's checksum.
    pub(super) async fn put_verified(&self, key: &str, parts: &[Bytes]) -> Result<(), BucketError> {
        self.bucket.put(key, parts.to_vec()).await?;
        let mut offset = 0;
        for parts in parts.chunks(BLOCKS_PER_VERIFICATION) {
            let end = offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
            let stored = self.bucket.get(key, offset..end).await?;
            let rest = parts
                .iter()
                .try_fold(&stored[..], |rest, part| rest.strip_prefix(&part[..]));
            if rest != Some(&[]) {
                return Err(BucketError::Corrupt);
            }
            offset = end;
        }
        Ok(())
    }
}
