//! The [output budget](mainstem_core::output_budget) for readers that are not connections of the core: Kafka and HTTP clients.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use mainstem_core::limits::Limit;
use mainstem_core::{OutputBudget, OutputReservation, Standing};
use tokio::time::{Sleep, sleep};

/// The delay before a read that the budget had no room for is tried again.
pub const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The size of a read while the budget is tight.
const SMALL_READ_BYTES: usize = 256 << 10;
/// The least that a read reserves, because its first message may exceed its size.
const MIN_RESERVED_BYTES: usize = 1 << 20;
/// A reader lags if it takes less than `MIN_PACE_BYTES` of a response in `PACE_INTERVAL`.
const MIN_PACE_BYTES: usize = 256 << 10;
const PACE_INTERVAL: Duration = Duration::from_secs(2);

/// The budget's permission to read stored messages. It counts as output until it is dropped.
pub struct ReadPermit {
    /// The size of the read, which only its first message may exceed.
    pub max_bytes: usize,
    _reservation: OutputReservation,
}

impl ReadPermit {
    /// Permits a read of up to `max_bytes`, or returns `None` if it must wait.
    pub fn acquire(budget: &Arc<OutputBudget>, max_bytes: usize, standing: Standing) -> Option<Self> {
        if !budget.admits(standing) {
            return None;
        }
        let share = (budget.limit() / 2).saturating_sub(budget.used()) / 4;
        let max_bytes = max_bytes.min(share.max(SMALL_READ_BYTES));
        let min_reserved = MIN_RESERVED_BYTES.min(budget.limit() / 8);
        Some(Self {
            max_bytes,
            _reservation: budget.reserve(max_bytes.max(min_reserved)),
        })
    }
}

/// Finds out whether the reader of a response lags while the budget is tight, where its memory keeps other readers waiting.
pub struct WritePace {
    budget: Arc<OutputBudget>,
    /// Ends the current measurement. Set once the response has found the socket full.
    timer: Option<Pin<Box<Sleep>>>,
    written_bytes: usize,
}

impl WritePace {
    pub fn new(budget: &Arc<OutputBudget>) -> Self {
        Self {
            budget: Arc::clone(budget),
            timer: None,
            written_bytes: 0,
        }
    }

    pub fn count_written(&mut self, bytes: usize) {
        self.written_bytes += bytes;
    }

    /// Ends the measurement, because all output has been written.
    pub fn reset(&mut self) {
        self.timer = None;
    }

    /// Ready if the connection must be closed, which has then been reported. Poll it while the socket is full.
    pub fn poll_must_close(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            let timer = self.timer.get_or_insert_with(|| {
                self.written_bytes = 0;
                Box::pin(sleep(PACE_INTERVAL))
            });
            ready!(timer.as_mut().poll(cx));
            self.timer = None;
            if self.written_bytes < MIN_PACE_BYTES && self.budget.is_tight() {
                Limit::OutputBudget
                    .report("closed a Kafka or HTTP connection that did not read its response");
                return Poll::Ready(());
            }
        }
    }
}
