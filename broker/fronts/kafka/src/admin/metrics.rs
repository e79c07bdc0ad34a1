//! Metrics of the Kafka frontend.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_monitoring::metrics::{Family, MetricSource};
use mainstem_monitoring::{BoxFuture, Registry};
use mainstem_topics::Topics;
use mainstem_topics::groups::lag;

use crate::front::Front;

struct Metrics(Arc<Front>);

/// Maximum number of (group, topic) pairs whose lag is exported. The largest lags are kept.
const MAX_LAG_SERIES: usize = 1000;
/// Timeout for collecting lag from other nodes. When it expires, the other metrics are still exported.
const LAG_TIMEOUT: Duration = Duration::from_secs(2);
/// Shorter than [`LAG_TIMEOUT`], so that an unresponsive leader costs only the series of its own topics.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1500);

/// Registers the frontend's metrics.
pub fn register(registry: &mut Registry, front: &Arc<Front>) {
    registry.add_metric_source(Arc::new(Metrics(Arc::clone(front))));
}

impl MetricSource for Metrics {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        let counts = &self.0.counts;
        let counters = [
            (
                "mainstem_kafka_connections_total",
                "Client connections accepted.",
                &counts.connections,
            ),
            (
                "mainstem_kafka_refused_total",
                "Clients that failed authentication.",
                &counts.refused,
            ),
            (
                "mainstem_kafka_requests_total",
                "Client requests.",
                &counts.requests,
            ),
            (
                "mainstem_kafka_records_in_total",
                "Records that clients produced.",
                &counts.topics.records_in,
            ),
            (
                "mainstem_kafka_bytes_in_total",
                "Bytes of batches that clients produced, after compression.",
                &counts.topics.bytes_in,
            ),
            (
                "mainstem_kafka_bytes_out_total",
                "Bytes of batches that clients fetched.",
                &counts.bytes_out,
            ),
            (
                "mainstem_kafka_unreadable_records_total",
                "Records not delivered to clients of other protocols because they are unreadable or too large.",
                &counts.topics.unreadable,
            ),
            (
                "mainstem_kafka_transactions_committed_total",
                "Transactions that this node committed.",
                &counts.topics.committed,
            ),
            (
                "mainstem_kafka_transactions_aborted_total",
                "Transactions that this node aborted.",
                &counts.topics.aborted,
            ),
            (
                "mainstem_kafka_transactional_ids_evicted_total",
                "Transactional IDs that this node evicted to make room for new ones.",
                &counts.topics.evicted_ids,
            ),
            (
                "mainstem_kafka_compacted_records_total",
                "Records that this node removed by compaction.",
                &counts.topics.compacted,
            ),
            (
                "mainstem_kafka_share_redeliveries_total",
                "Records that this node delivered to a share group again.",
                &counts.topics.share_redeliveries,
            ),
            (
                "mainstem_kafka_share_rejected_records_total",
                "Records that this node archived because a member of a share group rejected them.",
                &counts.topics.share_rejected,
            ),
            (
                "mainstem_kafka_share_exhausted_records_total",
                "Records that this node archived because they reached a share group's delivery limit.",
                &counts.topics.share_exhausted,
            ),
            (
                "mainstem_kafka_share_dead_letters_total",
                "Rejected or exhausted records that this node stored in a dead-letter topic.",
                &counts.topics.share_dead_letters,
            ),
            (
                "mainstem_kafka_share_dropped_records_total",
                "Rejected or exhausted records that this node archived without a dead-letter topic.",
                &counts.topics.share_dropped,
            ),
        ];
        let counter = |(name, help, counter): (_, _, &std::sync::atomic::AtomicU64)| {
            Family::counter(name, help).with(&[], counter.load(Ordering::Relaxed))
        };
        let mut families: Vec<Family> = counters.into_iter().map(counter).collect();
        let connections = counts.open.load(Ordering::Relaxed) as u64;
        families.push(
            Family::gauge("mainstem_kafka_connections", "Open client connections.").with(&[], connections),
        );
        Box::pin(async move {
            if let Some(topics) = self.0.topics() {
                families.extend(coordinator_metrics(&topics));
                families.extend(routing_metrics(&topics));
                families.extend(
                    tokio::time::timeout(LAG_TIMEOUT, lag_metrics(&topics))
                        .await
                        .into_iter()
                        .flatten(),
                );
            }
            families
        })
    }
}

fn routing_metrics(topics: &Topics) -> [Family; 4] {
    let report = topics.routes().report();
    let skipped = Family::counter(
        "mainstem_kafka_skipped_records_total",
        "Records that mainstem.to left out, by reason.",
    );
    [
        Family::counter(
            "mainstem_kafka_forwarded_records_total",
            "Records that this node forwarded for mainstem.to.",
        )
        .with(&[], report.forwarded),
        report
            .skipped
            .into_iter()
            .fold(skipped, |family, (reason, count)| {
                family.with(&[("reason", reason)], count)
            }),
        Family::gauge(
            "mainstem_kafka_stalled_forwarders",
            "Partitions whose last attempt to forward failed.",
        )
        .with(&[], report.stalled),
        Family::gauge(
            "mainstem_kafka_suspended_routes",
            "Topic settings mainstem.from and mainstem.to that are suspended.",
        )
        .with(&[], report.suspended),
    ]
}

fn coordinator_metrics(topics: &Topics) -> [Family; 4] {
    let groups = topics.group_sizes();
    let members = groups.iter().sum();
    let open = topics.open_transactions();
    let oldest_s = open
        .iter()
        .min()
        .map_or(0, |begun_ms| (topics.now_ms() - begun_ms).max(0) as usize / 1000);
    let gauges = [
        (
            "mainstem_kafka_groups",
            "Consumer groups that this node coordinates.",
            groups.len(),
        ),
        (
            "mainstem_kafka_group_members",
            "Members of the consumer groups that this node coordinates.",
            members,
        ),
        (
            "mainstem_kafka_transactions",
            "Open transactions that this node coordinates.",
            open.len(),
        ),
        (
            "mainstem_kafka_oldest_transaction_seconds",
            "Age of the oldest open transaction that this node coordinates.",
            oldest_s,
        ),
    ];
    gauges.map(|(name, help, value)| Family::gauge(name, help).with(&[], value as u64))
}

async fn lag_metrics(topics: &Topics) -> [Family; 5] {
    let accounts = topics.streams().accounts();
    let mut calls = Vec::new();
    for account in &accounts {
        calls.push(lag::account_lag(topics, account, None, LEADER_TIMEOUT));
    }
    let groups: Vec<_> = join_all(calls).await.into_iter().flatten().flatten().collect();
    let mut lags = Vec::new();
    for group in &groups {
        for partitions in group.partitions.chunk_by(|one, next| one.topic == next.topic) {
            let labels = [
                ("account", &*group.account),
                ("group", &group.group),
                ("topic", &partitions[0].topic),
            ];
            let lag: Option<u64> = partitions.iter().map(|partition| partition.lag).sum();
            // Clients can commit any offset, so an integer sum could overflow.
            let committed: f64 = partitions
                .iter()
                .map(|partition| partition.progress() as f64)
                .sum();
            lags.extend(lag.map(|lag| (lag, labels, committed, partitions)));
        }
    }
    lags.sort_unstable_by_key(|&(lag, labels, ..)| (Reverse(lag), labels));
    let mut family = Family::gauge(
        "mainstem_kafka_group_lag",
        "Consumer lag: stored records from a group's committed offsets on, or all of an assigned partition without one. For a share group, its unfinished records.",
    );
    let mut offsets = Family::gauge(
        "mainstem_kafka_group_offset",
        "Sum of a group's committed offsets over the partitions of a topic. For a share group, the end offsets minus the lag.",
    );
    let mut in_flight = Family::gauge(
        "mainstem_kafka_share_in_flight_records",
        "Records of a topic that the members of a share group have locked.",
    );
    let mut redelivered = Family::gauge(
        "mainstem_kafka_share_redelivered_records",
        "Unfinished records of a topic that a share group has received more than once.",
    );
    let mut held = Family::gauge(
        "mainstem_kafka_share_awaiting_dead_letter_records",
        "Rejected or exhausted records of a topic that a share group's dead-letter topic has not stored yet.",
    );
    for (lag, labels, committed, partitions) in lags.into_iter().take(MAX_LAG_SERIES) {
        family.add(&labels, lag);
        offsets.add(&labels, committed);
        let shares = Vec::from_iter(partitions.iter().filter_map(|partition| partition.share));
        if !shares.is_empty() {
            in_flight.add(&labels, shares.iter().map(|share| share.in_flight).sum::<u64>());
            redelivered.add(&labels, shares.iter().map(|share| share.redelivered).sum::<u64>());
            held.add(
                &labels,
                shares.iter().map(|share| share.awaiting_dead_letter).sum::<u64>(),
            );
        }
    }
    [family, offsets, in_flight, redelivered, held]
}
