//! The tables and columns of the comparison output.

#![allow(clippy::cast_precision_loss, reason = "printed with three digits")]

use crate::report::{Latency, Report, Unit};
use crate::units::{format_nanos, format_rate};

/// A metric, shown as each broker's median and optionally as the ratio of the first broker's to each other's.
pub struct Column {
    pub title: &'static str,
    pub extract: fn(&Report) -> Option<f64>,
    pub format_value: fn(f64) -> String,
    pub has_ratio: bool,
}

/// Returns all tables. Each shows the rows for which its first column has a value.
pub fn tables() -> [(&'static str, &'static [Column]); 7] {
    [
        ("Speed", &SPEED_COLUMNS),
        ("Latency", &LATENCY_COLUMNS),
        ("Fixed rate", &FIXED_RATE_COLUMNS),
        ("Disk", &DISK_COLUMNS),
        ("Memory", &MEMORY_COLUMNS),
        ("Streams", &STREAM_COLUMNS),
        ("Gap", &FAILOVER_GAP_COLUMNS),
    ]
}

const SPEED_COLUMNS: [Column; 3] = [
    Column {
        title: "per second",
        extract: |report| report.measures_throughput().then_some(report.per_second),
        format_value: format_rate,
        has_ratio: true,
    },
    Column {
        title: "broker CPU each",
        extract: |report| report.broker.as_ref().map(|broker| broker.cpu_ns_each),
        format_value: |ns| format!("{ns:.0} ns"),
        has_ratio: true,
    },
    Column {
        title: "generator CPU each",
        extract: |report| Some(report.generator.cpu_ns_each),
        format_value: |ns| format!("{ns:.0} ns"),
        has_ratio: false,
    },
];

const LATENCY_COLUMNS: [Column; 3] = [
    Column {
        title: "p50",
        extract: |report| percentile(report, |latency| latency.p50_ns),
        format_value: format_nanos,
        has_ratio: true,
    },
    Column {
        title: "p99",
        extract: |report| percentile(report, |latency| latency.p99_ns),
        format_value: format_nanos,
        has_ratio: true,
    },
    Column {
        title: "p99.9",
        extract: |report| percentile(report, |latency| latency.p999_ns),
        format_value: format_nanos,
        has_ratio: true,
    },
];

const DISK_COLUMNS: [Column; 1] = [Column {
    title: "bytes written per payload byte",
    extract: |report| {
        let each = report.broker.as_ref()?.written_bytes_each?;
        let is_stored = report.unit == Unit::Message && each > 0.0;
        is_stored.then(|| each / report.payload_bytes.max(1) as f64)
    },
    format_value: |ratio| format!("{ratio:.2}"),
    has_ratio: true,
}];

const MEMORY_COLUMNS: [Column; 1] = [Column {
    title: "resident each",
    extract: |report| report.idle.as_ref()?.resident_bytes_each,
    format_value: |bytes| format!("{:.2} KiB", bytes / 1024.0),
    has_ratio: true,
}];

/// Extra columns for fixed-rate runs, whose percentiles are in the latency table.
const FIXED_RATE_COLUMNS: [Column; 4] = [
    Column {
        title: "lost",
        extract: |report| report.is_paced_publishing().then_some(report.lost as f64),
        format_value: |count| format!("{count:.0}"),
        has_ratio: false,
    },
    Column {
        title: "broker CPU, cores",
        extract: |report| report.broker.as_ref().map(|broker| broker.cores),
        format_value: |cores| format!("{cores:.2}"),
        has_ratio: true,
    },
    RESIDENT_MEMORY_COLUMN,
    Column {
        title: "send delay, p99",
        extract: |report| report.send_delay.as_ref().map(|delay| delay.p99_ns as f64),
        format_value: format_nanos,
        has_ratio: false,
    },
];

const STREAM_COLUMNS: [Column; 3] = [
    Column {
        title: "created in",
        extract: |report| report.streams.as_ref().map(|streams| streams.create_seconds),
        format_value: |seconds| format!("{seconds:.2} s"),
        has_ratio: true,
    },
    Column {
        title: "CPU per node",
        extract: |report| Some(report.broker.as_ref()?.cpu_percent_per_node()),
        format_value: |percent| format!("{percent:.1}%"),
        has_ratio: true,
    },
    RESIDENT_MEMORY_COLUMN,
];

const RESIDENT_MEMORY_COLUMN: Column = Column {
    title: "resident per node",
    extract: |report| Some(report.broker.as_ref()?.resident_bytes_per_node()),
    format_value: |bytes| format!("{:.1} MiB", bytes / 1_048_576.0),
    has_ratio: true,
};

const FAILOVER_GAP_COLUMNS: [Column; 2] = [
    Column {
        title: "longest gap",
        extract: |report| report.gap.as_ref().map(|gap| gap.longest_ns as f64),
        format_value: format_nanos,
        has_ratio: true,
    },
    Column {
        title: "resent",
        extract: |report| report.gap.as_ref().map(|gap| gap.sent_again as f64),
        format_value: |count| format!("{count:.0}"),
        has_ratio: false,
    },
];

fn percentile(report: &Report, read: fn(&Latency) -> u64) -> Option<f64> {
    report.latency.as_ref().map(|latency| read(latency) as f64)
}
