//! Status and alarms of one node's tiered storage, as reported to operators.

use crate::Streams;
use crate::handle::StreamRef;

/// Status of one node's tiered storage, returned by [`Streams::tier_status`](crate::Streams::tier_status).
#[derive(Clone, Debug, Default)]
pub struct TierStatus {
    /// Whether this node has a bucket.
    pub is_configured: bool,
    /// Storage usage of the tiered partitions that this node leads, as of each partition's last maintenance pass.
    pub partitions: Vec<PartitionUsage>,
    /// Request counts for each bucket operation; empty without a bucket.
    pub requests: Vec<RequestCounts>,
    /// Total size of the downloaded blocks in this node's block cache.
    pub cache_bytes: u64,
    pub alarms: Vec<TierAlarm>,
}

#[derive(Clone, Debug)]
pub struct PartitionUsage {
    pub stream: StreamRef,
    /// Size of the partition's messages on each replica's disk.
    pub local_bytes: u64,
    /// Size of the partition's messages that are only in the bucket.
    pub remote_bytes: u64,
    /// The part of `local_bytes` that is not uploaded yet.
    pub backlog_bytes: u64,
    /// Number of the partition's objects that the last check or a read found missing or corrupt.
    pub damaged_objects: u64,
}

/// Request totals for one bucket operation since the process started. A request that the client library retries counts once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestCounts {
    /// Name of the bucket operation: `put`, `get`, `delete` or `list`.
    pub operation: &'static str,
    pub requests: u64,
    pub errors: u64,
    /// Number of bytes that this operation's successful requests transferred.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierAlarm {
    pub kind: TierAlarmKind,
    /// Description of the alarm for the operator, as one sentence.
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TierAlarmKind {
    /// Bucket requests are failing, or this node must read from a bucket but has none configured.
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
    /// Returns the status of tiered storage on this node, without locking any state machine.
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
