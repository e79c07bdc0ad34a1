//! Recent callout outcomes for HTTP clients, which send their credentials with every request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use mainstem_core::auth::{AuthError, Principal};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

/// How long a successful login stays cached.
const LIFETIME: Duration = Duration::from_secs(30);
/// Capacity of the cache. When it is full, the oldest entry is evicted.
const MAX_ENTRIES: usize = 4_096;

/// The result of one callout, which concurrent requests with the same credentials share.
pub(super) type Outcome = Arc<OnceCell<Result<Principal, AuthError>>>;

#[derive(Default)]
pub(super) struct Cache(Mutex<HashMap<Vec<u8>, Entry>>);

struct Entry {
    asked: Instant,
    /// The [generation](mainstem_auth::Access::generation) of the users when the entry was created. Any change to the
    /// users invalidates the entry.
    generation: u64,
    outcome: Outcome,
}

impl Entry {
    fn is_usable(&self, generation: u64, now: Instant) -> bool {
        let is_admitted = |principal: &Principal| principal.expires().is_none_or(|expires| now < expires);
        self.generation == generation
            && now < self.asked + LIFETIME
            && (self.outcome.get()).is_none_or(|outcome| outcome.as_ref().is_ok_and(is_admitted))
    }
}

impl Cache {
    /// Returns the cached outcome for a client's credentials. The cell is empty until the callout service has answered.
    pub(super) fn outcome(&self, client: &str, generation: u64, now: Instant) -> Outcome {
        let key = digest(&SHA256, client.as_bytes()).as_ref().to_vec();
        let mut entries = self.0.lock();
        if let Some(entry) = entries.get(&key).filter(|entry| entry.is_usable(generation, now)) {
            return Arc::clone(&entry.outcome);
        }
        if entries.len() >= MAX_ENTRIES {
            entries.retain(|_, entry| entry.is_usable(generation, now));
        }
        if entries.len() >= MAX_ENTRIES {
            let oldest = entries.values().map(|entry| entry.asked).min();
            entries.retain(|_, entry| Some(entry.asked) != oldest);
        }
        let outcome = Outcome::default();
        let entry = Entry {
            asked: now,
            generation,
            outcome: Arc::clone(&outcome),
        };
        entries.insert(key, entry);
        outcome
    }
}

#[cfg(test)]
mod tests {
    use mainstem_core::account::Accounts;

    use super::*;

    #[test]
    fn only_recent_admissions_under_the_same_users_are_reused() {
        let cache = Cache::default();
        let now = Instant::now();
        let principal = Principal::service("ann", Accounts::default().global(), None);
        let admit = |generation| {
            cache
                .outcome("ann", generation, now)
                .set(Ok(principal.clone()))
                .is_ok()
        };
        assert_eq!([admit(1), admit(1), admit(2)], [true, false, true]);
        assert!(!cache.outcome("ann", 2, now + LIFETIME).initialized());
        assert!(
            cache
                .outcome("bob", 2, now)
                .set(Err(AuthError::Credentials))
                .is_ok()
        );
        assert!(!cache.outcome("bob", 2, now).initialized());
    }

    #[test]
    fn the_cache_is_bounded() {
        let cache = Cache::default();
        let now = Instant::now();
        for n in 0..MAX_ENTRIES as u64 + 10 {
            cache.outcome(&n.to_string(), 0, now + Duration::from_micros(n));
        }
        assert_eq!(cache.0.lock().len(), MAX_ENTRIES);
    }
}
