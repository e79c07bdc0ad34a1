//! Uploads one object of a partition, verifies it and commits it.

use std::sync::Arc;

use futures_util::future::try_join_all;

use super::partition::{Failure, Pass};
use super::{BucketError, Client, TierOptions};
use crate::command::{ObjectName, TierObject, TierStep};
use crate::error::Error;
use crate::machine::{Block, BlockRef, ObjectBuilder, TierPlan};
use crate::meta::{MetaCommand, TierChange};

/// Minimum size at which a backlog is uploaded because of its age. Each PUT costs money, and most partitions have little traffic.
const MIN_OBJECT_BYTES: usize = 1 << 20;
/// Number of blocks that one request reads back to verify an upload. This keeps each buffer below 8 MiB: jemalloc does not reuse
/// buffers of that size or larger, so each one would cause page faults.
const BLOCKS_PER_VERIFICATION: usize = 4;
const MAX_CONCURRENT_UPLOADS: u32 = 16;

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
    /// Uploads the partition's next object. At most one copy of the object is in memory at a time: first for the write, and then
    /// for the verifying read.
    pub(super) async fn upload(&self, plan: &TierPlan) -> Result<(), Failure> {
        let options = &self.client.options;
        // Allow up to twice the backlog size, because that size is an estimate and grows while the upload waits for memory.
        let max_bytes =
            (options.object_bytes as u64).min(plan.stable_backlog_bytes.saturating_mul(2)) as usize;
        let budget_kib = options.transfer_kib();
        let charge_kib =
            (max_bytes.div_ceil(1024) as u32).clamp(budget_kib / MAX_CONCURRENT_UPLOADS, budget_kib);
        let _memory = self.client.upload_memory.acquire_many(charge_kib).await;
        if !self.tier.is_available() || !self.replica.is_leader() {
            return Err(Error::NotAvailable.into());
        }
        self.client.create_marker(self.streams).await?;
        self.client.check_marker(self.streams).await?;
        let name = ObjectName {
            tier: self.own_tier().await?,
            first_seq: plan.upload_seq,
            nonce: rand::random(),
        };
        let ObjectBuilder { object, parts, .. } = self.build(name, max_bytes).await?;
        if parts.is_empty() {
            return Err(Error::NotAvailable.into());
        }
        let last_seq = object.last_seq();
        self.propose(TierStep::Begin { name, last_seq }).await?;
        self.client.bucket.put(&name.to_string(), parts).await?;
        self.client.verify(&object).await?;
        self.propose(TierStep::Commit(object)).await
    }

    /// Returns the partition's tier ID, which names its directory in the bucket, and registers one first if necessary. The
    /// metadata group holds the ID, so that the objects can be deleted after the partition is gone.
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

    /// Builds an object from the partition's local messages. Each disk read covers one block, so that other reads can use the
    /// reader threads in between.
    async fn build(&self, name: ObjectName, max_bytes: usize) -> Result<ObjectBuilder, Error> {
        let mut builder = ObjectBuilder::new(self.stream, name, max_bytes);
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
    /// Reads a whole object back, and checks its blocks as a reader would. Some stores do not verify a PUT's checksum.
    async fn verify(&self, object: &TierObject) -> Result<(), BucketError> {
        let blocks = Vec::from_iter(BlockRef::all(object));
        let requests = blocks.chunks(BLOCKS_PER_VERIFICATION);
        try_join_all(requests.map(|blocks| self.verify_blocks(blocks))).await?;
        Ok(())
    }

    async fn verify_blocks(&self, blocks: &[BlockRef]) -> Result<(), BucketError> {
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else {
            return Ok(());
        };
        let range = first.offset..last.offset + u64::from(last.len);
        let mut rest = self.bucket.get(&first.name.to_string(), range).await?;
        for block in blocks {
            let data = rest.split_to(rest.len().min(block.len as usize));
            Block::decode(block, &data).ok_or(BucketError::Corrupt)?;
        }
        Ok(())
    }
}
