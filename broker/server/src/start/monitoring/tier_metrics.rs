//! Metrics of tiered storage. Its alarms are no health check: a node without its bucket still serves recent messages.

use std::collections::BTreeMap;

use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_streams::tier::{PartitionUsage, RequestCounts, TierAlarmKind, TierStatus};

use crate::start::streams::CurrentStreams;

pub(super) struct TierMetrics(pub(super) CurrentStreams);

impl MetricSource for TierMetrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let families = match self.0.get() {
            Some(handles) => families(&handles.streams.tier_status()),
            None => Vec::new(),
        };
        Box::pin(std::future::ready(families))
    }
}

fn families(status: &TierStatus) -> Vec<Family> {
    // A node without a bucket also raises an alarm, if it must read from one.
    let mut alarms = Family::gauge(
        "mainstem_tier_alarm",
        "1 while this node has an alarm of tiered storage.",
    );
    for kind in TierAlarmKind::ALL {
        let is_raised = status.alarms.iter().any(|alarm| alarm.kind == kind);
        alarms.add(&[("kind", kind.name())], u64::from(is_raised));
    }
    let mut families = vec![alarms];
    if !status.partitions.is_empty() {
        families.extend(topic_families(&status.partitions));
    }
    if status.is_configured {
        families.extend(request_families(&status.requests));
        let cache = Family::gauge(
            "mainstem_tier_cache_bytes",
            "Size of the downloaded blocks in memory.",
        );
        families.push(cache.with(&[], status.cache_bytes));
    }
    families
}

fn topic_families(partitions: &[PartitionUsage]) -> [Family; 4] {
    let mut topics: BTreeMap<(&str, String), Vec<&PartitionUsage>> = BTreeMap::new();
    for partition in partitions {
        if let Some((topic, _)) = mainstem_topics::partition_of(partition.stream.name()) {
            let account: &str = partition.stream.account();
            topics.entry((account, topic)).or_default().push(partition);
        }
    }
    let gauge = |name: &'static str, help: &'static str, value: fn(&PartitionUsage) -> u64| {
        let mut family = Family::gauge(name, help);
        for ((account, topic), partitions) in &topics {
            let sum: u64 = partitions.iter().copied().map(value).sum();
            family.add(&[("account", *account), ("topic", topic.as_str())], sum);
        }
        family
    };
    [
        gauge(
            "mainstem_tier_local_bytes",
            "Bytes on each replica's disk, in the tiered partitions that this node leads.",
            |partition| partition.local_bytes,
        ),
        gauge(
            "mainstem_tier_remote_bytes",
            "Bytes that are only in the bucket, in the partitions that this node leads.",
            |partition| partition.remote_bytes,
        ),
        gauge(
            "mainstem_tier_backlog_bytes",
            "Local bytes that are not uploaded yet, in the tiered partitions that this node leads.",
            |partition| partition.backlog_bytes,
        ),
        gauge(
            "mainstem_tier_damaged_objects",
            "Missing or corrupt objects of the partitions that this node leads.",
            |partition| partition.damaged_objects,
        ),
    ]
}

fn request_families(operations: &[RequestCounts]) -> [Family; 3] {
    let mut requests = Family::counter(
        "mainstem_tier_requests_total",
        "Requests to the bucket. A request and its retries count once.",
    );
    let mut errors = Family::counter(
        "mainstem_tier_request_errors_total",
        "Requests to the bucket that failed after their retries.",
    );
    let mut bytes = Family::counter(
        "mainstem_tier_transferred_bytes_total",
        "Bytes that successful requests uploaded or downloaded.",
    );
    for counts in operations {
        let labels = [("operation", counts.operation)];
        requests.add(&labels, counts.requests);
        errors.add(&labels, counts.errors);
        bytes.add(&labels, counts.bytes);
    }
    [requests, errors, bytes]
}
