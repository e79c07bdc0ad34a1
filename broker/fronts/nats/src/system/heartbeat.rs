//! The periodic events: this server's `STATSZ`, and each account's `SERVER.CONNS`, which a connect or disconnect also causes.
//!
//! The timer runs only while one of their subjects has a receiver. Otherwise the task waits for the interest to change.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::{Account, AccountId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::events::{account_subject, server_subject};
use super::{Context, accounts, statsz};
use crate::collect::account_snapshots;

const STATSZ_INTERVAL: Duration = Duration::from_secs(10);
/// `SERVER.CONNS` is repeated with every third `STATSZ`.
const BEATS_PER_CONNS: u64 = 3;
/// Connection changes within this time are batched, because counting an account's connections visits all connections.
const COALESCE_DELAY: Duration = Duration::from_millis(250);
const CONNS: &str = "SERVER.CONNS";

/// The accounts that are due for `SERVER.CONNS`.
#[derive(Default)]
pub(super) struct ChangedAccounts {
    ids: Mutex<HashSet<AccountId>>,
    marked: Notify,
}

impl ChangedAccounts {
    /// Records that an account's connections have changed, if its `SERVER.CONNS` event has a subscriber or importer.
    pub(super) fn mark(&self, system: &Account, account: &Account) {
        if wants_connections(system, account) && self.ids.lock().insert(account.id) {
            self.marked.notify_one();
        }
    }
}

fn wants_connections(system: &Account, account: &Account) -> bool {
    is_wanted(system, &account_subject(account, CONNS))
}

/// Whether an event's subject has a subscriber or importer. An import counts even without subscribers, because a new subscription
/// in the importing account does not wake the heartbeat task.
fn is_wanted(system: &Account, subject: &str) -> bool {
    system.has_receivers(subject.as_bytes()) || !system.stream_hops(subject.as_bytes()).is_empty()
}

pub(super) fn start(context: &Arc<Context>) -> Arc<ChangedAccounts> {
    let changed = Arc::default();
    tokio::spawn(run(Arc::clone(context), Arc::clone(&changed)));
    changed
}

async fn run(context: Arc<Context>, changed: Arc<ChangedAccounts>) {
    let system = &context.account;
    let accounts = &context.front.node.accounts;
    let interest_changed = Arc::new(Notify::new());
    system.interest.notify_changes(b"$SYS", &interest_changed);
    let mut imports_changed = accounts.table_changes();
    let statsz = server_subject(&context.front.server_id, "STATSZ");
    let wants_statsz = || is_wanted(system, &statsz);
    let mut next_beat = None;
    let mut beats = 0_u64;
    loop {
        if next_beat.is_none()
            && (wants_statsz()
                || accounts
                    .all()
                    .iter()
                    .any(|account| wants_connections(system, account)))
        {
            next_beat = Some(Instant::now() + STATSZ_INTERVAL);
        }
        tokio::select! {
            () = interest_changed.notified(), if next_beat.is_none() => sleep(COALESCE_DELAY).await,
            Ok(()) = imports_changed.changed(), if next_beat.is_none() => {}
            () = changed.marked.notified() => {
                sleep(COALESCE_DELAY).await;
                let ids = std::mem::take(&mut *changed.ids.lock());
                let due: Vec<_> = ids.into_iter().filter_map(|id| accounts.get(id)).collect();
                publish_connections(&context, &due).await;
            }
            () = sleep_until(next_beat.unwrap_or_else(Instant::now)), if next_beat.is_some() => {
                next_beat = None;
                beats += 1;
                if wants_statsz() {
                    context.publish(&statsz, &statsz::message(&context).await);
                }
                if beats.is_multiple_of(BEATS_PER_CONNS) {
                    let mut due = accounts.all().to_vec();
                    due.retain(|account| accounts::is_active(&context, account) && wants_connections(system, account));
                    publish_connections(&context, &due).await;
                }
            }
        }
    }
}

async fn publish_connections(context: &Context, due: &[Arc<Account>]) {
    for (account, snapshot) in due.iter().zip(account_snapshots(&context.front, due).await) {
        let event = accounts::connections_event(context, &snapshot);
        context.publish(&account_subject(account, CONNS), &event);
    }
}
