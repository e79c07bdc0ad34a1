//! The tables and columns of the comparison output.

#![allow(clippy::cast_precision_loss, reason = "printed with three digits")]

use crate::report::{Latency, Report, Unit};
use crate::units::{nanoseconds, rate};

/// A metric, shown as each broker's median and optionally as the ratio of the first broker's to each other's.
pub struct Column {
    pub title: &'static str,
    pub read: fn(&Report) -> Option<f64>,
    pub write: fn(f64) -> String,
    pub has_ratio: bool,
}

/// Returns all tables. Each shows the rows for which its first column has a value.
pub fn tables() -> [(&'static str, &'static [Column]); 7] {
    [
        ("Speed", &SPEED),
        ("Latency", &LATENCY),
        ("Fixed rate", &FIXED_RATE),
        ("Disk", &DISK),
        ("Memory", &MEMORY),
        ("Streams", &STREAMS),
        ("Gap", &GAP),
    ]
}

const SPEED: [Column; 3] = [
    Column {
        title: "per second",
        read: |report| report.measures_throughput().then_some(report.per_second),
        write: rate,
        has_ratio: true,
    },
    Column {
        title: "broker CPU each",
        read: |report| report.broker.as_ref().map(|broker| broker.cpu_ns_each),
        write: |ns| format!("{ns:.0} ns"),
        has_ratio: true,
    },
    Column {
        title: "generator CPU each",
        read: |report| Some(report.generator.cpu_ns_each),
        write: |ns| format!("{ns:.0} ns"),
        has_ratio: false,
    },
];

const LATENCY: [Column; 3] = [
    Column {
        title: "p50",
        read: |report| percentile(report, |latency| latency.p50_ns),
        write: nanoseconds,
        has_ratio: true,
    },
    Column {
        title: "p99",
        read: |report| percentile(report, |latency| latency.p99_ns),
        write: nanoseconds,
        has_ratio: true,
    },
    Column {
        title: "p99.9",
        read: |report| percentile(report, |latency| latency.p999_ns),
        write: nanoseconds,
        has_ratio: true,
    },
];

const DISK: [Column; 1] = [Column {
    title: "bytes written per payload byte",
    read: |report| {
        let each = report.broker.as_ref()?.written_bytes_each?;
        let is_stored = report.unit == Unit::Message && each > 0.0;
        is_stored.then(|| each / report.payload_bytes.max(1) as f64)
    },
    write: |ratio| format!("{ratio:.2}"),
    has_ratio: true,
}];

const MEMORY: [Column; 1] = [Column {
    title: "resident each",
    read: |report| report.idle.as_ref()?.resident_bytes_each,
    write: |bytes| format!("{:.2} KiB", bytes / 1024.0),
    has_ratio: true,
}];

/// Extra columns for fixed-rate runs, whose percentiles are in the latency table.
const FIXED_RATE: [Column; 4] = [
    Column {
        title: "lost",
        read: |report| report.is_paced_publishing().then_some(report.lost as f64),
        write: |count| format!("{count:.0}"),
        has_ratio: false,
    },
    Column {
        title: "broker CPU, cores",
        read: |report| report.broker.as_ref().map(|broker| broker.cores),
        write: |cores| format!("{cores:.2}"),
        has_ratio: true,
    },
    RESIDENT,
    Column {
        title: "send delay, p99",
        read: |report| report.send_delay.as_ref().map(|delay| delay.p99_ns as f64),
        write: nanoseconds,
        has_ratio: false,
    },
];

const STREAMS: [Column; 3] = [
    Column {
        title: "created in",
        read: |report| report.streams.as_ref().map(|streams| streams.create_seconds),
        write: |seconds| format!("{seconds:.2} s"),
        has_ratio: true,
    },
    Column {
        title: "CPU per node",
        read: |report| Some(report.broker.as_ref()?.cpu_percent_per_node()),
        write: |percent| format!("{percent:.1}%"),
        has_ratio: true,
    },
    RESIDENT,
];

const RESIDENT: Column = Column {
    title: "resident per node",
    read: |report| Some(report.broker.as_ref()?.resident_bytes_per_node()),
    write: |bytes| format!("{:.1} MiB", bytes / 1_048_576.0),
    has_ratio: true,
};

const GAP: [Column; 2] = [
    Column {
        title: "longest gap",
        read: |report| report.gap.as_ref().map(|gap| gap.longest_ns as f64),
        write: nanoseconds,
        has_ratio: true,
    },
    Column {
        title: "resent",
        read: |report| report.gap.as_ref().map(|gap| gap.sent_again as f64),
        write: |count| format!("{count:.0}"),
        has_ratio: false,
    },
];

fn percentile(report: &Report, read: fn(&Latency) -> u64) -> Option<f64> {
    report.latency.as_ref().map(|latency| read(latency) as f64)
}
