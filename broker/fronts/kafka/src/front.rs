//! What all connections of the front share.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use mainstem_core::auth::{Authenticator, HashPool};
use mainstem_front::desk::Desk;
use mainstem_front::ports::Listening;
use mainstem_record::{Batch, Native};
use mainstem_streams::{Asked, Published, Streams};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::brokers::Brokers;
use crate::config::KafkaConfig;
use crate::groups::Coordinator;
use crate::operate::Clerk;
use crate::orders::Turns;
use crate::tickets::Tickets;
use crate::{compaction, messages, questions, transactions};

const TRANSACTIONS_EVERY: Duration = Duration::from_secs(1);
const COMPACTION_EVERY: Duration = Duration::from_secs(5);

/// Shared state of the front.
pub struct Front {
    pub config: ArcSwap<KafkaConfig>,
    /// Users, as all fronts know them.
    pub auth: Arc<ArcSwap<Authenticator>>,
    pub(crate) hash_pool: HashPool,
    pub(crate) counts: Arc<Counts>,
    pub(crate) operators: OnceLock<Arc<Desk<Clerk>>>,
    /// What looks after transactions and compacted topics.
    chores: Mutex<JoinSet<()>>,
    pub(crate) brokers: Brokers,
    pub(crate) tickets: Tickets,
    pub(crate) turns: Turns,
    store: ArcSwapOption<Store>,
    listening: OnceLock<Listening>,
    /// What connections have to look at, besides their clients.
    pub(crate) news: watch::Sender<News>,
}

/// Streams, while there are some.
pub struct Store {
    pub(crate) streams: Arc<Streams>,
    pub(crate) groups: Coordinator,
    pub(crate) transactions: transactions::Coordinator,
    pub(crate) counts: Arc<Counts>,
}

impl Store {
    /// Milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> i64 {
        (self.streams.wall_ns() / 1_000_000) as i64
    }

    fn start_chores(self: &Arc<Self>) -> JoinSet<()> {
        let (mut chores, one, other) = (JoinSet::new(), Arc::clone(self), Arc::clone(self));
        chores.spawn(async move {
            loop {
                tokio::time::sleep(TRANSACTIONS_EVERY).await;
                one.tend_transactions().await;
            }
        });
        chores.spawn(async move {
            loop {
                tokio::time::sleep(COMPACTION_EVERY).await;
                compaction::tend(&other).await;
            }
        });
        chores
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct News {
    /// How often users were loaded anew.
    pub(crate) users: u64,
    pub(crate) is_stopping: bool,
}

/// What happened since the start, and what is there now.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) open: AtomicUsize,
    pub(crate) connections: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) requests: AtomicU64,
    pub(crate) records_in: AtomicU64,
    pub(crate) bytes_in: AtomicU64,
    pub(crate) bytes_out: AtomicU64,
    /// Records that others could not be shown.
    pub(crate) unreadable: AtomicU64,
    /// Transactions.
    pub(crate) committed: AtomicU64,
    pub(crate) aborted: AtomicU64,
    /// Records that compaction removed.
    pub(crate) compacted: AtomicU64,
}

pub(crate) fn count(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}

impl Front {
    pub fn new(config: KafkaConfig, auth: Arc<ArcSwap<Authenticator>>, hash_pool: HashPool) -> Self {
        Self {
            config: ArcSwap::from_pointee(config),
            auth,
            hash_pool,
            counts: Arc::default(),
            operators: OnceLock::new(),
            chores: Mutex::default(),
            brokers: Brokers::default(),
            tickets: Tickets::default(),
            turns: Turns::default(),
            store: ArcSwapOption::empty(),
            listening: OnceLock::new(),
            news: watch::Sender::default(),
        }
    }

    /// There are streams now; `None`: not any more, and there are no topics. Call it on the runtime that serves connections.
    pub fn set_streams(&self, streams: Option<Arc<Streams>>) {
        let store = streams.map(|streams| {
            Arc::new(Store {
                streams,
                groups: Coordinator::default(),
                transactions: transactions::Coordinator::default(),
                counts: Arc::clone(&self.counts),
            })
        });
        *self.chores.lock().unwrap_or_else(PoisonError::into_inner) =
            store.as_ref().map(Store::start_chores).unwrap_or_default();
        self.store.store(store);
    }

    pub(crate) fn store(&self) -> Option<Arc<Store>> {
        self.store.load_full()
    }

    pub(crate) fn listening(&self) -> Listening {
        self.listening.get().cloned().unwrap_or_default()
    }

    pub(crate) fn set_listening(&self, listening: Listening) {
        // A second call would contradict what was told already.
        let _ = self.listening.set(listening);
    }

    /// As [`Outlet::published`](mainstem_streams::Outlet::published).
    pub fn published(&self, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        self.tickets.published(outcomes);
    }

    /// As [`Outlet::unpack`](mainstem_streams::Outlet::unpack).
    pub fn unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        show: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) {
        let passed_over = messages::unpack(batch, from, show);
        count(&self.counts.unreadable, passed_over);
    }

    /// As [`Outlet::asked`](mainstem_streams::Outlet::asked).
    pub fn asked(self: &Arc<Self>, question: Bytes) -> Asked {
        let front = Arc::clone(self);
        Box::pin(async move { questions::answer(&front, &question).await })
    }
}
