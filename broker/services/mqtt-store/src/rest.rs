//! Lets an account's background tasks sleep until they have work, so that an idle account costs no CPU.

use std::future::pending;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_streams::LeaderLocation;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::store::{InternalStream, MESSAGES, SESSIONS, Store};

/// The longest rest. A task whose account's streams were deleted ends after it.
const MAX_REST: Duration = Duration::from_secs(3_600);
/// The longest rest of a task that depends on a stream without a replica on this node.
const MAX_UNWATCHED_REST: Duration = Duration::from_secs(60);
/// Rounds in which a change to the node is acted on. The second covers a change that was announced before it was visible.
const ROUNDS_PER_CHANGE: u8 = 2;

/// What ends a task's rest. Create it, and watch a stream, before reading the state that decides whether there is work.
pub(crate) struct Rest {
    node: watch::Receiver<()>,
    /// A task depends on at most two streams.
    streams: [Option<watch::Receiver<()>>; 2],
    until: Instant,
}

impl Rest {
    pub(crate) fn new(store: &Store) -> Self {
        Self {
            node: store.node_changed.subscribe(),
            streams: [None, None],
            until: Instant::now() + MAX_REST,
        }
    }

    /// Ends the rest when the stream changes.
    pub(crate) fn watch(&mut self, store: &Store, account: &str, stream: &InternalStream) {
        let free = self.streams.iter_mut().find(|slot| slot.is_none());
        match (store.streams.reads().watch_changes(account, stream.name), free) {
            (Ok(changes), Some(free)) => *free = Some(changes),
            _ => self.limit(MAX_UNWATCHED_REST),
        }
    }

    pub(crate) fn limit(&mut self, limit: Duration) {
        self.until = self.until.min(Instant::now() + limit.min(MAX_REST));
    }

    /// Notes that the task has work left.
    pub(crate) fn cancel(&mut self) {
        self.limit(Duration::ZERO);
    }

    pub(crate) async fn wait(mut self) {
        let [first, second] = self.streams.map(|changes| async {
            match changes {
                Some(mut changes) => drop(changes.changed().await),
                None => pending().await,
            }
        });
        tokio::select! {
            _ = self.node.changed() => {}
            () = first => {}
            () = second => {}
            () = sleep_until(self.until) => {}
        }
    }
}

/// Ends all rests after an election, a move or a step of the clock, and opens the accounts whose streams this node has come to
/// lead. Runs until the store is dropped.
pub(crate) async fn watch_node(store: Weak<Store>) {
    let Some(mut leadership) = store
        .upgrade()
        .map(|store| store.streams.cluster().leadership_changes())
    else {
        return;
    };
    let mut generation = None;
    let mut accounts = Weak::new();
    let mut waking_rounds = 0;
    let mut opening_rounds = 0;
    while let Some(store) = store.upgrade() {
        let current = Some(store.streams.clock().generation());
        if std::mem::replace(&mut generation, current) != current || leadership.has_changed().unwrap_or(false)
        {
            leadership.mark_unchanged();
            waking_rounds = ROUNDS_PER_CHANGE;
            opening_rounds = ROUNDS_PER_CHANGE;
        }
        let current = Arc::downgrade(&store.node.accounts.all());
        if store.tickets.have_streams_changed.swap(false, Ordering::Relaxed) || !accounts.ptr_eq(&current) {
            accounts = current;
            opening_rounds = ROUNDS_PER_CHANGE;
        }
        if waking_rounds > 0 {
            waking_rounds -= 1;
            store.node_changed.send_replace(());
        }
        if opening_rounds > 0 && store.open_led_accounts().await {
            opening_rounds -= 1;
        }
        let interval = store.tick_interval();
        drop(store);
        sleep(interval).await;
    }
}

impl Store {
    /// Opens the accounts whose streams this node leads, which starts their maintenance even if none of their clients connects
    /// here. Returns whether all are open.
    async fn open_led_accounts(self: &Arc<Self>) -> bool {
        let mut are_open = true;
        for account in self.node.accounts.all().iter() {
            let leads = |stream: &InternalStream| {
                self.streams
                    .cluster()
                    .leader_location_by_name(&account.name, stream.name)
                    == Some(LeaderLocation::Local)
            };
            if (leads(&SESSIONS) || leads(&MESSAGES))
                && let Err(error) = self.account_streams(account).await
            {
                are_open = false;
                tracing::debug!(
                    account = account.name,
                    "MQTT session maintenance failed; will retry: {error}"
                );
            }
        }
        are_open
    }
}
