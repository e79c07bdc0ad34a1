//! Maintains one partition's tiered storage on its leader: evicts local messages, and retires, deletes, checks and uploads
//! objects until nothing is due.
//!
//! Every step is safe on a former leader too: only objects whose retirement is committed are deleted, and the state machine
//! refuses an outdated upload.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

use super::{BucketError, Client, LOG_INTERVAL, Tier, upload};
use crate::command::{Command, RetiredObject, StreamId, TierStep};
use crate::error::Error;
use crate::machine::{TierUsage, View};
use crate::replica_manager::replica::Replica;
use crate::{Streams, from_storage};

const MAX_CONCURRENT_DELETES: usize = 8;
/// Delay before a new leader first checks a partition's objects, and before a failed check is retried.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Bucket(#[from] BucketError),
    #[error(transparent)]
    Stream(#[from] Error),
}

/// The results of the last maintenance pass over a partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Report {
    pub(super) usage: TierUsage,
    /// Why the last maintenance pass failed. Routine interruptions, such as a leader change, are not recorded.
    pub(super) failure: Option<String>,
}

/// The progress of checking a partition's objects.
#[derive(Clone, Copy)]
pub(super) struct CheckCursor {
    due: Instant,
    next_seq: u64,
}

impl CheckCursor {
    pub(super) fn new(check_interval: Duration) -> Self {
        Self {
            due: Instant::now() + check_interval.min(FIRST_CHECK_DELAY),
            next_seq: 0,
        }
    }
}

/// One maintenance pass over a tiered partition.
pub(super) struct Pass<'a> {
    pub(super) streams: &'a Streams,
    pub(super) tier: &'a Tier,
    pub(super) client: &'a Client,
    pub(super) replica: Arc<Replica>,
    pub(super) stream: StreamId,
}

impl Pass<'_> {
    /// Runs maintenance steps until none is due. Returns whether all of them succeeded.
    pub(super) async fn run(&self, check: &mut CheckCursor) -> bool {
        let result = loop {
            match self.step(check).await {
                Ok(true) => {}
                Ok(false) => break Ok(()),
                Err(failure) => break Err(failure),
            }
        };
        let mut reports = self.tier.reports.lock();
        let report = reports.entry(self.stream).or_default();
        match &result {
            Ok(()) => report.failure = None,
            Err(Failure::Bucket(error)) => {
                self.tier.record_failure("maintain a partition's objects", error);
                report.failure = Some(error.to_string());
            }
            Err(Failure::Stream(error @ Error::StoreBroken(_))) => {
                if self.tier.failure_log.lock().should_log(LOG_INTERVAL) {
                    tracing::error!(stream = self.stream.0, %error, "cannot read messages for tiered storage");
                }
                report.failure = Some(error.to_string());
            }
            Err(Failure::Stream(error)) => {
                tracing::debug!(stream = self.stream.0, %error, "cannot maintain tiered storage; will retry");
            }
        }
        result.is_ok()
    }

    /// Does one bounded step of each kind of maintenance that is due. Returns whether any was due.
    async fn step(&self, check: &mut CheckCursor) -> Result<bool, Failure> {
        let options = &self.client.options;
        let now_ns = self.streams.wall_ns();
        let delay_ns = u64::try_from(options.delete_delay.as_nanos()).unwrap_or(u64::MAX);
        let query = |view: &mut View| {
            view.tier_plan(self.stream, now_ns, delay_ns)
                .map_err(from_storage)
        };
        let plan = self.replica.lookup(query).await?;
        self.tier.reports.lock().entry(self.stream).or_default().usage = plan.usage;

        // Skip a partition that is moving: the move copies the rows that describe the partition's objects, and would restart
        // after each change to those rows.
        let record = self.streams.meta.with(|catalog| catalog.get(self.stream));
        let stays = record
            .is_some_and(|record| record.group == self.replica.number() && record.moves.current().is_none());
        if !stays || !self.replica.is_leader() {
            return Err(Error::NotAvailable.into());
        }
        if plan.needs_retire {
            self.propose(TierStep::Retire).await?;
            return Ok(true);
        }
        let has_evicted = self.evict(&plan).await?;
        if self.withdraw_damaged(&plan).await? {
            return Ok(true);
        }

        let uploads = upload::is_due(&plan, options, now_ns);
        let checks = Instant::now() >= check.due;
        if !uploads && !checks && plan.deletable.is_empty() {
            return Ok(has_evicted);
        }
        if !self.tier.is_available() {
            return Err(Error::NotAvailable.into());
        }
        // Upload before deleting, so that a failing deletion cannot block uploads and fill the local disk.
        if uploads {
            self.upload(&plan).await?;
        }
        if !plan.deletable.is_empty() {
            self.delete(plan.deletable).await?;
        }
        if checks {
            self.check(check).await?;
        }
        Ok(true)
    }

    pub(super) async fn propose(&self, step: TierStep) -> Result<(), Failure> {
        let stream = self.stream;
        self.streams
            .repeat_until_done(stream, &Command::Tier { stream, step })
            .await?;
        Ok(())
    }

    async fn delete(&self, objects: Vec<RetiredObject>) -> Result<(), Failure> {
        // Wait for current metadata. A stale replica could mistake a new tier for one that was given up in a recovery, and would
        // leave that tier's objects in the bucket.
        self.streams.cluster().barrier().await?;
        self.client.check_marker(self.streams).await?;
        let mut keys = Vec::new();
        for RetiredObject { name, .. } in &objects {
            if self
                .streams
                .meta
                .with_tiers(|tiers| tiers.owner(name.tier))
                .is_some()
            {
                keys.push(name.to_string());
            } else {
                tracing::info!(key = %name, "an object from before a recovery is no longer needed, and stays in the bucket");
            }
        }
        self.client.delete_all(keys).await?;
        self.propose(TierStep::Deleted(objects)).await
    }

    /// Checks that the next page of the partition's objects exists in the bucket, and advances `cursor`.
    async fn check(&self, cursor: &mut CheckCursor) -> Result<(), Failure> {
        let query = |view: &mut View| {
            view.objects_from(self.stream, cursor.next_seq)
                .map_err(from_storage)
        };
        let objects = self.replica.lookup(query).await?;
        let interval = self.client.options.check_interval;
        match self.tier.check_objects(self.client, self.stream, &objects).await {
            Ok(Some(next_seq)) => cursor.next_seq = next_seq,
            Ok(None) => {
                cursor.due = Instant::now() + interval;
                cursor.next_seq = 0;
            }
            // A failed check does not fail the pass, because a bucket that refuses listings can still take uploads.
            Err(error) => {
                self.tier
                    .record_read_failure("check a partition's objects", &error);
                cursor.due = Instant::now() + interval.min(FIRST_CHECK_DELAY);
            }
        }
        Ok(())
    }
}

impl Client {
    pub(super) async fn delete_all(&self, keys: Vec<String>) -> Result<(), BucketError> {
        let delete = |key: String| async move { self.bucket.delete(&key).await };
        futures_util::stream::iter(keys)
            .map(Ok)
            .try_for_each_concurrent(MAX_CONCURRENT_DELETES, delete)
            .await
    }
}
