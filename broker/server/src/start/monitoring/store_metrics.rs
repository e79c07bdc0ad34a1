//! Metrics of the store, the Raft groups and routing.

use mainstem_monitoring::BoxFuture;
use mainstem_monitoring::metrics::{Family, Histogram, MetricSource};
use mainstem_storage::metrics::{HistogramSnapshot, Snapshot};
use mainstem_streams::{IntegrityStatus, Streams, TrustedClock};

use crate::start::streams::{CurrentStreams, StreamHandles};

impl MetricSource for CurrentStreams {
    fn collect(&self) -> BoxFuture<'_, Vec<Family>> {
        Box::pin(async {
            let Some(StreamHandles {
                store,
                streams,
                router,
            }) = self.get()
            else {
                return Vec::new();
            };
            let mut families = store_metrics(&store.metrics(), store.read_only().is_some());
            families.extend(group_metrics(&streams));
            let failures = Family::counter(
                "mainstem_routing_failures_total",
                "Routed copies of messages that a destination did not store, by reason.",
            );
            families.push(router.failures().fold(failures, |family, (reason, count)| {
                family.with(&[("reason", reason)], count)
            }));
            let mut undeliverable = Family::counter(
                "mainstem_undeliverable_messages_total",
                "Messages that could never be delivered, by source and by whether they were stored or discarded.",
            );
            for (source, outcome, count) in router.undeliverable() {
                undeliverable.add(&[("source", source), ("outcome", outcome)], count);
            }
            families.push(undeliverable);
            families.extend(replication_metrics(&streams));
            families.extend(integrity_metrics(&streams.integrity()));
            families.extend(clock_metrics(streams.clock()));
            families
        })
    }
}

fn integrity_metrics(status: &IntegrityStatus) -> [Family; 10] {
    let ranges = status.unreadable.iter().flat_map(|messages| &messages.sequences);
    let unreadable: u64 = ranges.map(|range| range.end() - range.start() + 1).sum();
    [
        Family::counter(
            "mainstem_storage_damage_found_total",
            "Damaged log ranges found by reads and scrubs.",
        )
        .with(&[], status.damage_found),
        Family::counter(
            "mainstem_storage_damage_repaired_total",
            "Damaged log ranges repaired.",
        )
        .with(&[], status.damage_repaired),
        Family::gauge(
            "mainstem_storage_damage_outstanding",
            "Damaged log ranges that are not yet repaired.",
        )
        .with(&[], status.damage_outstanding),
        Family::gauge(
            "mainstem_storage_unreadable_messages",
            "Damaged messages for which this node has found no good copy.",
        )
        .with(&[], unreadable),
        Family::gauge(
            "mainstem_storage_pending_erasures",
            "Secure deletes whose bytes this node has yet to erase.",
        )
        .with(&[], status.pending_erasures),
        Family::gauge("mainstem_storage_scrub_running", "1 while a scrub runs.")
            .with(&[], u64::from(status.scrub.is_running)),
        Family::gauge(
            "mainstem_storage_scrub_verified_bytes",
            "Bytes that the current or last scrub has verified.",
        )
        .with(&[], status.scrub.verified_bytes),
        Family::gauge(
            "mainstem_storage_scrub_size_bytes",
            "Approximate bytes that the current or last scrub covers.",
        )
        .with(&[], status.scrub.total_bytes),
        Family::gauge(
            "mainstem_storage_scrub_due_timestamp_seconds",
            "When the next or current scrub is or was due; 0 if none is scheduled.",
        )
        .with(&[], status.scrub.due_unix_s),
        Family::gauge(
            "mainstem_storage_scrub_completed_timestamp_seconds",
            "When the last complete scrub ended; 0 if none has.",
        )
        .with(&[], status.scrub.completed_unix_s),
    ]
}

fn clock_metrics(clock: &TrustedClock) -> [Family; 3] {
    let status = clock.status();
    [
        Family::gauge(
            "mainstem_clock_skew_seconds",
            "The system clock minus the time that this node uses.",
        )
        .with(&[], status.skew_ns as f64 / 1e9),
        Family::gauge(
            "mainstem_clock_peer_skew_seconds",
            "The time of the peer that differs most, minus this node's.",
        )
        .with(&[], status.peer_skew_ns as f64 / 1e9),
        Family::counter(
            "mainstem_clock_steps_total",
            "Steps of the system clock, accepted or not.",
        )
        .with(&[], status.steps),
    ]
}

fn replication_metrics(streams: &Streams) -> [Family; 3] {
    let report = streams.cluster().replication();
    [
        Family::gauge(
            "mainstem_streams_under_replicated",
            "Streams of the cluster with fewer replicas than wanted.",
        )
        .with(&[], report.under_replicated),
        Family::gauge(
            "mainstem_single_replica_partitions",
            "Kafka partitions of the cluster that are configured with one replica.",
        )
        .with(&[], report.single_replica_partitions),
        Family::gauge(
            "mainstem_zone_dependent_groups",
            "Raft groups in use that may lose their quorum if one zone fails.",
        )
        .with(&[], report.zone_dependent_groups),
    ]
}

fn group_metrics(streams: &Streams) -> Vec<Family> {
    let mut lag = Family::gauge(
        "mainstem_raft_apply_lag_entries",
        "Raft entries committed but not yet applied, by group.",
    );
    let mut commit_lag = Family::gauge(
        "mainstem_raft_commit_lag_entries",
        "Raft entries appended but not yet committed, by group.",
    );
    let mut last = Family::counter(
        "mainstem_raft_appended_entries_total",
        "Index of the last Raft log entry, by group.",
    );
    let mut replicas = Family::gauge(
        "mainstem_raft_replication_lag_entries",
        "Lag of the slowest replica in committed entries, for groups that this node leads.",
    );
    let mut stalled = Family::gauge(
        "mainstem_raft_commit_stalled",
        "1 if the group has been unable to commit for 10 seconds.",
    );
    let mut led = 0_u64;
    let mut without_leader = 0_u64;
    for group in streams.cluster().groups() {
        let number = group.id.to_string();
        let labels = [("group", number.as_str())];
        lag.add(&labels, group.committed.saturating_sub(group.applied));
        commit_lag.add(&labels, group.last_index.saturating_sub(group.committed));
        stalled.add(&labels, u64::from(group.is_stalled));
        last.add(&labels, group.last_index);
        without_leader += u64::from(group.leader.is_none());
        if group.is_leader {
            led += 1;
            let max_lag = group.members.iter().filter_map(|member| member.lag).max();
            replicas.add(&labels, max_lag.unwrap_or(0));
        }
    }
    let led = Family::gauge("mainstem_raft_groups_led", "Raft groups that this node leads.").with(&[], led);
    let without = Family::gauge(
        "mainstem_raft_groups_without_leader",
        "Raft groups with a local replica and no known leader.",
    )
    .with(&[], without_leader);
    vec![lag, commit_lag, last, replicas, led, without, stalled]
}

fn store_metrics(store: &Snapshot, is_read_only: bool) -> Vec<Family> {
    let gauge =
        |name: &'static str, help: &'static str, value: u64| Family::gauge(name, help).with(&[], value);
    let counter =
        |name: &'static str, help: &'static str, value: u64| Family::counter(name, help).with(&[], value);
    let written = &store.written;
    let causes = [
        ("blob", written.blob),
        ("blob_prepare", written.blob_prepare),
        ("wal", written.wal),
        ("flush", written.flush),
        ("compaction", written.compaction),
        ("watermark", written.watermark),
        ("index_flush", written.state_flush),
        ("index_compaction", written.state_compaction),
    ];
    let mut by_cause = Family::counter(
        "mainstem_log_written_bytes_total",
        "Bytes written to disk, by cause.",
    );
    for (cause, bytes) in causes {
        by_cause.add(&[("cause", cause)], bytes);
    }
    let amplification = written.total() as f64 / store.appended_bytes.max(1) as f64;
    let mut reads = Family::counter("mainstem_log_reads_total", "Log entries read, by source.");
    for (source, count) in [
        ("tail", store.tail_hits),
        ("cache", store.cache_hits),
        ("disk", store.disk_reads),
    ] {
        reads.add(&[("from", source)], count);
    }
    vec![
        Family::histogram(
            "mainstem_log_fsync_seconds",
            "Log write latency, including fsync.",
        )
        .with(&[], histogram(&store.sync_ns, 1e-9, 12..34)),
        Family::histogram("mainstem_log_batch_bytes", "Bytes per synced write.")
            .with(&[], histogram(&store.batch_bytes, 1.0, 6..26)),
        Family::histogram(
            "mainstem_log_batch_operations",
            "Appends and metadata updates per synced write.",
        )
        .with(&[], histogram(&store.batch_ops, 1.0, 1..14)),
        counter(
            "mainstem_log_appended_bytes_total",
            "Bytes of entries appended to the log.",
            store.appended_bytes,
        ),
        by_cause,
        counter(
            "mainstem_log_blob_fallbacks_total",
            "Large writes that went to the write-ahead log, because a blob file lacked space or a file descriptor.",
            store.blob_fallbacks,
        ),
        counter(
            "mainstem_log_copied_bytes_total",
            "Bytes rewritten by log compaction; included in flushed bytes.",
            written.cold,
        ),
        Family::gauge(
            "mainstem_log_write_amplification",
            "Write amplification since startup: bytes written to disk per byte appended.",
        )
        .with(&[], amplification),
        reads,
        gauge(
            "mainstem_log_tail_bytes",
            "Bytes of recent entries in memory.",
            store.tail_bytes,
        ),
        gauge(
            "mainstem_log_memtable_bytes",
            "Memory of RocksDB's write buffers, for the log and the state.",
            store.memtable_bytes,
        ),
        gauge("mainstem_log_segments", "Number of log segments.", store.segments),
        gauge(
            "mainstem_log_segment_bytes",
            "Total size of log segments in bytes.",
            store.segment_bytes,
        ),
        counter(
            "mainstem_log_freed_segments_total",
            "Segments freed.",
            store.segments_freed,
        ),
        gauge(
            "mainstem_log_free_bytes",
            "Free disk space in bytes at the last check.",
            store.free_bytes,
        ),
        gauge(
            "mainstem_log_read_only",
            "1 if the store is damaged and rejects writes.",
            u64::from(is_read_only),
        ),
    ]
}

/// Converts to a histogram with one bucket for each power of two whose exponent is in `exponents`. `scale` converts values to
/// the metric's unit.
fn histogram(counts: &HistogramSnapshot, scale: f64, exponents: std::ops::Range<usize>) -> Histogram {
    let mut cumulative = 0;
    let mut buckets = Vec::with_capacity(exponents.len());
    for (power, count) in counts.buckets.iter().enumerate() {
        cumulative += count;
        if exponents.contains(&power) {
            // This bucket's values are below the power of two, so it is a valid inclusive upper bound.
            buckets.push(((1_u64 << power) as f64 * scale, cumulative));
        }
    }
    Histogram {
        buckets,
        sum: counts.sum as f64 * scale,
        count: counts.count(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative() {
        let counts = mainstem_storage::metrics::Histogram::default();
        for value in [1, 5, 6, 700] {
            counts.record(value);
        }
        let converted = histogram(&counts.read(), 1.0, 2..5);
        assert_eq!(converted.buckets, [(4.0, 1), (8.0, 3), (16.0, 3)]);
        assert_eq!((converted.count, converted.sum), (4, 712.0));
    }
}
