//! Short-lived copies of large scans, so that an open console costs a bounded share of a core. Small results are never cached.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::catalog::Catalog;
use crate::model::Totals;
use crate::overview::Inventory;
use crate::session_backlogs::BacklogCounts;
use crate::sessions::SessionDirectory;

const MIN_CACHED_ITEMS: usize = 5_000;
/// Cache lifetime per scanned item: about a hundred times the cost of scanning it.
const TTL_PER_ITEM: Duration = Duration::from_micros(100);
const MAX_TTL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Caches {
    pub(crate) catalogs: Cache<Catalog>,
    pub(crate) inventories: Cache<Inventory>,
    pub(crate) totals: Cache<Totals>,
    pub(crate) sessions: Cache<SessionDirectory>,
    pub(crate) sessions_by_backlog: Cache<SessionDirectory>,
    pub(crate) backlog_counts: BacklogCounts,
    pub(crate) clean_accounts: crate::routes::CleanAccounts,
}

/// Cached scan results by account.
#[derive(Default)]
pub(crate) struct Cache<T>(Arc<Mutex<HashMap<String, Arc<T>>>>);

impl<T: Send + Sync + 'static> Cache<T> {
    pub(crate) fn get(&self, account: &str) -> Option<Arc<T>> {
        self.0.lock().get(account).cloned()
    }

    /// Caches `value` if the scan covered at least `MIN_CACHED_ITEMS` items, and returns it.
    pub(crate) fn insert_if_large(&self, account: &str, items: usize, value: T) -> Arc<T> {
        let value = Arc::new(value);
        if items >= MIN_CACHED_ITEMS {
            self.0.lock().insert(account.to_owned(), Arc::clone(&value));
            let all = Arc::clone(&self.0);
            let kept = Arc::downgrade(&value);
            tokio::spawn(async move {
                tokio::time::sleep(TTL_PER_ITEM.mul_f64(items as f64).min(MAX_TTL)).await;
                all.lock().retain(|_, value| Arc::as_ptr(value) != kept.as_ptr());
            });
        }
        value
    }

    pub(crate) fn invalidate(&self, account: &str) {
        self.0.lock().remove(account);
    }
}
