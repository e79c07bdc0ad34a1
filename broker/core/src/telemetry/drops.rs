//! Counts and logs the spans that never reach the collector.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use crate::limits::LOG_INTERVAL;

pub(super) const NS_PER_SECOND: u64 = 1_000_000_000;

static TOTALS: [AtomicU64; DropReason::ALL.len()] = [const { AtomicU64::new(0) }; DropReason::ALL.len()];
static LOGS: [LogPace; DropReason::ALL.len()] = [const { LogPace::new() }; DropReason::ALL.len()];

/// Why a span was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    RateCap,
    FanOut,
    QueueFull,
    ExportFailed,
    Rejected,
}

impl DropReason {
    pub const ALL: [Self; 5] = [
        Self::RateCap,
        Self::FanOut,
        Self::QueueFull,
        Self::ExportFailed,
        Self::Rejected,
    ];

    /// The reason's metric label, which must not change.
    pub fn name(self) -> &'static str {
        match self {
            Self::RateCap => "rate_cap",
            Self::FanOut => "fan_out",
            Self::QueueFull => "queue_full",
            Self::ExportFailed => "export_failed",
            Self::Rejected => "rejected",
        }
    }

    pub(super) fn explanation(self) -> &'static str {
        match self {
            Self::RateCap => "the account has reached telemetry.traces.max_spans_per_second",
            Self::FanOut => "a message or batch would have too many",
            Self::QueueFull => "telemetry.traces.queue_size are already waiting for the collector",
            Self::ExportFailed => "the export failed",
            Self::Rejected => "the collector rejected them",
        }
    }

    /// Counts lost spans, and logs them at a limited rate.
    pub fn report(self, spans: u64) {
        self.report_with(spans, None);
    }

    /// Like [`report`](Self::report), with a cause for the log.
    #[cold]
    pub fn report_with(self, spans: u64, cause: Option<&str>) {
        if spans == 0 {
            return;
        }
        self.count(spans);
        if let Some(spans) = LOGS[self as usize].note(spans, monotonic_ns()) {
            tracing::warn!(spans, cause, "dropped spans: {}", self.explanation());
        }
    }

    pub(super) fn count(self, spans: u64) {
        TOTALS[self as usize].fetch_add(spans, Relaxed);
    }

    /// The spans lost for this reason since the process started.
    pub fn total(self) -> u64 {
        TOTALS[self as usize].load(Relaxed)
    }
}

pub(super) fn monotonic_ns() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_nanos() as u64
}

/// Limits the rate of a log line, without a lock.
#[derive(Default)]
pub(super) struct LogPace {
    due_at: AtomicU64,
    unlogged: AtomicU64,
}

impl LogPace {
    const fn new() -> Self {
        Self {
            due_at: AtomicU64::new(0),
            unlogged: AtomicU64::new(0),
        }
    }

    /// Counts dropped spans. If a log line is due, returns the number dropped since the previous log line.
    pub(super) fn note(&self, spans: u64, now: u64) -> Option<u64> {
        self.unlogged.fetch_add(spans, Relaxed);
        let postpone = |due_at| (due_at <= now).then_some(now + LOG_INTERVAL.as_nanos() as u64);
        self.due_at.try_update(Relaxed, Relaxed, postpone).ok()?;
        Some(self.unlogged.swap(0, Relaxed))
    }
}
