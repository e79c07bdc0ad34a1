//! What operators see of tiered storage on one node.

use crate::Streams;
use crate::handle::StreamRef;

/// The result of [`Streams::tier_status`](crate::Streams::tier_status).
#[derive(Clone, Debug, Default)]
pub struct TierStatus {
    /// Whether this node has a bucket.
    pub is_configured: bool,
    /// The tiered partitions that this node leads, as of their last maintenance.
    pub partitions: Vec<PartitionUsage>,
    /// Request counts for each bucket operation; empty without a bucket.
    pub requests: Vec<RequestCounts>,
    /// The size of the downloaded blocks in memory.
    pub cache_bytes: u64,
    pub alarms: Vec<TierAlarm>,
}

#[derive(Clone, Debug)]
pub struct PartitionUsage {
    pub stream: StreamRef,
    /// The size of the messages on each replica's disk.
    pub local_bytes: u64,
    /// The size of the messages that are only in the bucket.
    pub remote_bytes: u64,
    /// The part of `local_bytes` that is not uploaded yet.
    pub backlog_bytes: u64,
    /// Objects that the last check or a read found missing or corrupt.
    pub damaged_objects: u64,
}

/// Totals since the process started. A request that the client library repeats counts once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestCounts {
    /// `put`, `get`, `delete` or `list`.
    pub operation: &'static str,
    pub requests: u64,
    pub errors: u64,
    /// The bytes that successful requests transferred.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierAlarm {
    pub kind: TierAlarmKind,
    /// A sentence for the operator.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierAlarmKind {
    /// Requests fail, or this node has no bucket although it must read from one.
    BucketUnavailable,
    /// An object that holds retained messages is missing or corrupt.
    ObjectDamaged,
}

impl TierAlarmKind {
    pub const ALL: [Self; 2] = [Self::BucketUnavailable, Self::ObjectDamaged];

    pub fn name(self) -> &'static str {
        match self {
            Self::BucketUnavailable => "bucket_unavailable",
            Self::ObjectDamaged => "object_damaged",
        }
    }
}

impl Streams {
    /// Describes tiered storage on this node. Takes no state machine's lock.
    pub fn tier_status(&self) -> TierStatus {
        let tier = self.readers.tier();
        let damaged = tier.damaged.all();
        let mut status = TierStatus {
            is_configured: self.has_bucket(),
            requests: tier
                .client
                .as_ref()
                .map(|client| client.bucket.counts())
                .unwrap_or_default(),
            cache_bytes: tier.blocks.bytes() as u64,
            ..TierStatus::default()
        };
        let read_failure = tier
            .read_failure
            .lock()
            .as_ref()
            .map(|failure| failure.message.clone());
        let mut failure = tier.failure.lock().clone().or(read_failure);
        let reports = tier.reports.lock().clone();
        for (id, report) in reports {
            let Some(stream) = self.by_id(id) else { continue };
            if failure.is_none() {
                failure = report
                    .failure
                    .map(|error| format!("cannot maintain {}: {error}", stream.name()));
            }
            status.partitions.push(PartitionUsage {
                stream,
                local_bytes: report.usage.local_bytes,
                remote_bytes: report.usage.remote_bytes,
                backlog_bytes: report.usage.backlog_bytes,
                damaged_objects: damaged.iter().filter(|damage| damage.stream == id).count() as u64,
            });
        }
        if let Some(failure) = failure {
            status.alarms.push(TierAlarm {
                kind: TierAlarmKind::BucketUnavailable,
                message: format!("Tiered storage is failing: {failure}."),
            });
        }
        if let Some(first) = damaged.first() {
            status.alarms.push(TierAlarm {
                kind: TierAlarmKind::ObjectDamaged,
                message: format!(
                    "Objects in tiered storage are missing or corrupt: {}, starting with {}.",
                    damaged.len(),
                    first.describe(self)
                ),
            });
        }
        status
    }
}
