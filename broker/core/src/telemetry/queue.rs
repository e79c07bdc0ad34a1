//! The bounded, lock-free queue of finished spans. Any thread adds to it, and one exporter takes from it.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use crossbeam::queue::SegQueue;
use tokio::sync::Notify;

use super::{DropReason, SETTINGS, SpanRecord};

static SPANS: SegQueue<Box<SpanRecord>> = SegQueue::new();
/// The length of the queue, including the spans that have reserved a place but are not added yet.
static LENGTH: AtomicUsize = AtomicUsize::new(0);
/// Wakes the exporter when the queue gets its first span, and when it holds a full batch.
static GROWN: Notify = Notify::const_new();

pub(super) fn push(span: Box<SpanRecord>) {
    let settings = SETTINGS.load();
    let reserve = |length| (length < settings.queue_size).then_some(length + 1);
    let Ok(before) = LENGTH.try_update(SeqCst, SeqCst, reserve) else {
        return DropReason::QueueFull.report(1);
    };
    SPANS.push(span);
    if before == 0 || before + 1 == settings.batch_size.min(settings.queue_size) {
        GROWN.notify_one();
    }
}

/// The number of finished spans that wait for export.
pub fn len() -> usize {
    LENGTH.load(SeqCst)
}

/// Waits until the export queue holds a span.
pub async fn has_span() {
    while len() == 0 {
        GROWN.notified().await;
    }
}

/// Waits until the export queue holds a full batch of spans, or is at its capacity.
pub async fn has_batch() {
    let wanted = || {
        let settings = SETTINGS.load();
        settings.batch_size.min(settings.queue_size)
    };
    while len() < wanted() {
        GROWN.notified().await;
    }
}

/// Removes up to a batch of the oldest spans.
pub fn take_batch() -> Vec<SpanRecord> {
    let spans = std::iter::from_fn(|| SPANS.pop()).map(|span| *span);
    let batch: Vec<_> = spans.take(SETTINGS.load().batch_size).collect();
    LENGTH.fetch_sub(batch.len(), SeqCst);
    batch
}
