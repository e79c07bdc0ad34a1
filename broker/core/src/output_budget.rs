//! The node-wide memory budget for output that clients have not read yet.
//!
//! Only output that a socket did not accept is counted, so connections that keep up never touch the shared counter. As the budget
//! fills, the node takes these steps:
//!
//! | Used | Step |
//! |---|---|
//! | Over half: *tight* | The publishers of a backlog are throttled, and stored messages are sent one small batch at a time. They stop for one [`Standing`] after another |
//! | Over three quarters: *full* | Connections that lag are closed |
//! | All: *exhausted* | Connections that are merely strained are closed too, and stored messages wait |

use std::cmp::Reverse;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::Notify;

use crate::backlog::Pace;
use crate::conn::Conn;
use crate::limits::Limit;
use crate::node::Node;
use crate::worker::Worker;

/// Time between searches for connections to close, while the budget is full.
const SHED_INTERVAL: Duration = Duration::from_millis(20);

pub struct OutputBudget {
    limit: usize,
    used: AtomicUsize,
    /// Gets a permit when the budget becomes full.
    filled: Notify,
}

/// What is known about a reader of stored messages. Each value is the sixteenths of the budget up to which such a reader is served.
#[derive(Clone, Copy, Debug)]
pub enum Standing {
    /// The reader has just ended a lag. It stops first, so that others get the room that it freed.
    JustLagged = 9,
    /// The reader has not kept up since it lagged. It leaves room for new readers.
    Lagged = 10,
    /// The reader is unknown. It stops before the budget is full, so that its messages get no slow reader closed.
    New = 11,
    /// The reader has kept up, or its next message is small enough to find out.
    Trusted = 16,
}

/// Output that counts against the budget until it is dropped.
pub struct OutputReservation {
    budget: Arc<OutputBudget>,
    bytes: usize,
}

impl OutputBudget {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            used: AtomicUsize::new(0),
            filled: Notify::new(),
        })
    }

    pub fn limit(&self) -> usize {
        self.limit
    }

    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub fn is_tight(&self) -> bool {
        self.used() > self.limit / 2
    }

    pub fn is_full(&self) -> bool {
        self.used() > self.full_bytes()
    }

    pub fn is_exhausted(&self) -> bool {
        self.used() > self.limit
    }

    /// Whether a reader of this standing may be given more stored messages.
    pub fn admits(&self, standing: Standing) -> bool {
        self.used() <= self.limit / 16 * standing as usize
    }

    fn full_bytes(&self) -> usize {
        self.limit / 4 * 3
    }

    /// Counts `bytes` of output, even if they exceed the budget.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> OutputReservation {
        let mut reservation = OutputReservation {
            budget: Arc::clone(self),
            bytes: 0,
        };
        reservation.set(bytes);
        reservation
    }
}

impl OutputReservation {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let budget = &self.budget;
        if bytes < before {
            budget.used.fetch_sub(before - bytes, Relaxed);
        } else if bytes > before {
            let used = budget.used.fetch_add(bytes - before, Relaxed);
            if used <= budget.full_bytes() && used + (bytes - before) > budget.full_bytes() {
                budget.filled.notify_one();
            }
        }
    }
}

impl Drop for OutputReservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// A connection with a backlog.
struct Backlogged {
    pace: Pace,
    pending_bytes: usize,
    worker: usize,
    conn: u64,
}

impl Node {
    /// Closes slow readers whenever the output budget is full, the largest backlog first.
    pub(crate) async fn shed_slow_readers(&self) {
        let budget = self.output_budget();
        loop {
            if !budget.is_full() {
                budget.filled.notified().await;
            }
            let found = self.query_workers(|worker| worker.backlogged()).await;
            let mut readers: Vec<Backlogged> = found.into_iter().flatten().collect();
            readers
                .sort_unstable_by_key(|reader| (reader.pace != Pace::Lagging, Reverse(reader.pending_bytes)));
            // A smaller backlog does not pay for larger ones that are spared: those soon drain, or strain their own readers.
            let mut spared_bytes = 0;
            // The budget is checked after each connection, since one that shares its output frees less than it holds.
            for reader in readers {
                let must_close = match reader.pace {
                    Pace::Lagging => budget.is_full(),
                    Pace::Strained => budget.used() > budget.limit.saturating_add(spared_bytes),
                    Pace::KeepingUp => false,
                };
                if !must_close {
                    spared_bytes += reader.pending_bytes;
                    continue;
                }
                let (done, is_done) = tokio::sync::oneshot::channel::<()>();
                self.call(reader.worker, move |worker| {
                    worker.shed(&reader);
                    drop(done);
                });
                let _ = is_done.await;
            }
            tokio::time::sleep(SHED_INTERVAL).await;
        }
    }
}

impl Worker {
    fn backlogged(&self) -> Vec<Backlogged> {
        let conns = self.conns().into_iter();
        conns
            .filter_map(|conn| {
                Some(Backlogged {
                    pace: conn.pace()?,
                    pending_bytes: conn.pending_bytes(),
                    worker: self.index,
                    conn: conn.id(),
                })
            })
            .collect()
    }

    /// Closes a slow reader, unless it has caught up meanwhile.
    fn shed(&self, reader: &Backlogged) {
        let is_slow = |conn: &Rc<Conn>| conn.pace().is_some_and(|pace| pace != Pace::KeepingUp);
        let Some(conn) = self.conn(reader.conn).filter(is_slow) else {
            return;
        };
        if let Some(local) = self.account(conn.account()) {
            let (id, bytes) = (conn.id(), conn.pending_bytes());
            let detail = format_args!("closed connection {id}, which had not read {bytes} bytes");
            Limit::OutputBudget.report_in(&local.account.name, detail);
        }
        conn.close_as_slow();
    }
}
