//! A connection's backlog, which is the output that its socket has not accepted: its share of the
//! [output budget](crate::output_budget), and whether its reader keeps up.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::outbound::Outbound;
use crate::output_budget::{OutputBudget, OutputReservation, Standing};

/// A reader lags once output has waited for it this long.
const MAX_LAG: Duration = Duration::from_secs(2);
/// Time after which waiting output shows that its reader is strained.
const MAX_STRAIN: Duration = Duration::from_millis(250);
/// Bytes of stored messages that a connection holds.
const STORED_WINDOW_BYTES: usize = 1 << 20;
/// The window for stored messages while the budget is tight, and the smallest growth of a backlog that counts.
pub const SMALL_BATCH_BYTES: usize = 64 << 10;
/// A reader has proven that it keeps up once it has read this much without lagging. A handshake is smaller.
const PROOF_BYTES: u64 = 8 << 10;

/// How well a reader copes with its backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Output has waited longer than [`MAX_LAG`].
    Lagging,
    /// Output has waited longer than [`MAX_STRAIN`], or arrives faster than it is read.
    Strained,
    KeepingUp,
}

#[derive(Default)]
pub(crate) struct Backlog {
    /// Set while output is pending after a flush.
    waiting: Option<Box<Waiting>>,
    last_lag: Option<Box<Lag>>,
}

/// The moment at which a reader that lagged had read its output.
struct Lag {
    ended: Instant,
    written_bytes: u64,
}

/// Measures the lag by the output that was pending at one moment. Once that is written, the next measurement starts.
struct Waiting {
    reservation: OutputReservation,
    since: Instant,
    pending_bytes: usize,
    /// The value of [`Outbound::written_bytes`] at which the measurement ends.
    end: u64,
}

impl Backlog {
    /// Accounts for what a flush has left in `out`.
    #[inline]
    pub(crate) fn update(&mut self, out: &mut Outbound, budget: &Arc<OutputBudget>) {
        if out.pending() > 0 || self.waiting.is_some() {
            self.measure(out, budget);
        }
    }

    #[cold]
    fn measure(&mut self, out: &mut Outbound, budget: &Arc<OutputBudget>) {
        let ended = self.waiting.take_if(|waiting| out.written_bytes() >= waiting.end);
        if ended.is_some_and(|ended| ended.since.elapsed() >= MAX_LAG) {
            self.last_lag = Some(Box::new(Lag {
                ended: Instant::now(),
                written_bytes: out.written_bytes(),
            }));
        }
        if out.pending() == 0 {
            return;
        }
        let waiting = self.waiting.get_or_insert_with(|| {
            Box::new(Waiting {
                reservation: budget.reserve(0),
                since: Instant::now(),
                pending_bytes: out.pending(),
                end: out.written_bytes() + out.pending() as u64,
            })
        });
        waiting.reservation.set(out.owned_bytes());
        out.reserve_shared(budget);
    }

    /// Returns `None` if there is no backlog.
    pub(crate) fn pace(&self, out: &Outbound) -> Option<Pace> {
        let waiting = self.waiting.as_ref()?;
        let waited = waiting.since.elapsed();
        if waited >= MAX_LAG {
            Some(Pace::Lagging)
        } else if waited >= MAX_STRAIN || out.pending() > waiting.pending_bytes + SMALL_BATCH_BYTES {
            Some(Pace::Strained)
        } else {
            Some(Pace::KeepingUp)
        }
    }

    /// Implements [`Conn::stored_window`](crate::Conn::stored_window). `is_next_small` means that the next message is known to fit a
    /// small batch.
    pub(crate) fn stored_window(&self, out: &Outbound, budget: &OutputBudget, is_next_small: bool) -> usize {
        if !budget.is_tight() {
            return STORED_WINDOW_BYTES.saturating_sub(out.pending());
        }
        let lag = self.last_lag.as_deref();
        let proof_bytes = out.written_bytes() - lag.map_or(0, |lag| lag.written_bytes);
        let standing = match lag {
            Some(lag) if lag.ended.elapsed() < MAX_LAG => Standing::JustLagged,
            _ if proof_bytes >= PROOF_BYTES || is_next_small => Standing::Trusted,
            Some(_) => Standing::Lagged,
            None => Standing::New,
        };
        if out.pending() > 0 || !budget.admits(standing) {
            0
        } else {
            SMALL_BATCH_BYTES
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::outbound::{BufferPool, SharedBlock};

    const MIB: usize = 1 << 20;

    #[derive(Default)]
    struct Reader {
        out: Outbound,
        backlog: Backlog,
    }

    impl Reader {
        fn send(&mut self, bytes: usize, budget: &Arc<OutputBudget>) {
            let block = SharedBlock::new(Bytes::from(vec![0; bytes]), bytes);
            self.out.append_shared(&block, 0..bytes);
            self.backlog.update(&mut self.out, budget);
        }

        fn read(&mut self, bytes: usize, budget: &Arc<OutputBudget>) {
            self.out.advance(bytes, &mut BufferPool::new());
            self.backlog.update(&mut self.out, budget);
        }

        fn pace(&self) -> Option<Pace> {
            self.backlog.pace(&self.out)
        }

        fn window(&self, budget: &OutputBudget) -> usize {
            self.backlog.stored_window(&self.out, budget, false)
        }
    }

    #[tokio::test]
    async fn a_shared_block_counts_once_until_its_last_reader_has_it() {
        let budget = OutputBudget::new(16 * MIB);
        let block = SharedBlock::new(Bytes::from(vec![0; MIB]), MIB);
        let mut readers: [Reader; 3] = Default::default();
        for reader in &mut readers {
            reader.out.append_shared(&block, 0..MIB);
            reader.backlog.update(&mut reader.out, &budget);
        }
        drop(block);
        for reader in &mut readers {
            assert_eq!(budget.used() / MIB, 1);
            reader.read(MIB, &budget);
        }
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_is_slow_by_the_age_or_the_growth_of_its_backlog() {
        let budget = OutputBudget::new(64 * MIB);
        let mut reader = Reader::default();
        reader.send(8 * MIB, &budget);
        assert_eq!(reader.pace(), Some(Pace::KeepingUp), "one large message");
        // A backlog that never empties is no lag, if each part of it is read in time.
        for _ in 0..4 {
            reader.send(8 * MIB, &budget);
            assert_eq!(reader.pace(), Some(Pace::Strained));
            tokio::time::advance(MAX_LAG / 2).await;
            reader.read(8 * MIB, &budget);
            assert_eq!(reader.pace(), Some(Pace::KeepingUp));
        }
        reader.read(MIB, &budget);
        tokio::time::advance(MAX_STRAIN).await;
        assert_eq!(reader.pace(), Some(Pace::Strained));
        tokio::time::advance(MAX_LAG).await;
        assert_eq!(reader.pace(), Some(Pace::Lagging));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_budget_has_room_only_for_readers_that_have_kept_up() {
        let budget = OutputBudget::new(16 * MIB);
        let [mut fast, mut slow, new]: [Reader; 3] = Default::default();
        fast.send(MIB / 4, &budget);
        assert_eq!(fast.window(&budget), MIB / 4 * 3);
        fast.read(MIB / 4, &budget);
        slow.send(MIB, &budget);
        tokio::time::advance(MAX_LAG).await;
        slow.read(MIB, &budget);
        let windows = |used_mib: usize| {
            let _others = budget.reserve(used_mib * MIB);
            [&fast, &slow, &new].map(|reader| reader.window(&budget))
        };
        assert_eq!(windows(8), [MIB; 3]);
        assert_eq!(windows(9), [SMALL_BATCH_BYTES; 3]);
        assert_eq!(windows(10), [SMALL_BATCH_BYTES, 0, SMALL_BATCH_BYTES]);
        assert_eq!(windows(12), [SMALL_BATCH_BYTES, 0, 0]);
        assert_eq!(windows(17), [0; 3]);
        tokio::time::advance(MAX_LAG).await;
        assert_eq!(windows(10), [SMALL_BATCH_BYTES; 3], "one lag is forgiven");
        assert_eq!(
            windows(11),
            [SMALL_BATCH_BYTES, 0, SMALL_BATCH_BYTES],
            "new readers go first"
        );
        let _others = budget.reserve(15 * MIB);
        for reader in [&slow, &new] {
            assert_eq!(reader.window(&budget), 0);
            assert_eq!(
                reader.backlog.stored_window(&reader.out, &budget, true),
                SMALL_BATCH_BYTES
            );
        }
    }
}
