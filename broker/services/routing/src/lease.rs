//! The lease that decides whether this node's routing table is current enough to acknowledge publishes.
//!
//! A node that has caught up may use its table for [`ROUTE_LEASE`]. Adding a route waits that long for any node that does not
//! confirm it. Only publishing renews the lease, so an idle account costs nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use mainstem_streams::{Error, ROUTE_LEASE};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::Routes;

/// Age at which a lease is renewed: early enough for the rest of the lease to outlast an election.
const RENEW_AFTER: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(50);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(8);
/// Time limit for [`Routes::ready`] on a standalone node, which only waits for its routes to load.
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Lease {
    epoch: Instant,
    /// Milliseconds since `epoch`.
    expiry_ms: AtomicU64,
    is_renewing: AtomicBool,
    renewal_attempted: Notify,
}

impl Lease {
    pub(crate) fn new() -> Self {
        Self {
            epoch: Instant::now(),
            expiry_ms: AtomicU64::new(0),
            is_renewing: AtomicBool::new(false),
            renewal_attempted: Notify::new(),
        }
    }

    fn remaining(&self, now: Instant) -> Duration {
        Duration::from_millis(self.expiry_ms.load(Ordering::Acquire)).saturating_sub(now - self.epoch)
    }

    fn extend(&self, requested: Instant) {
        let expiry = requested + ROUTE_LEASE - self.epoch;
        self.expiry_ms.store(expiry.as_millis() as u64, Ordering::Release);
    }
}

impl Routes {
    /// Whether the table has every route that was confirmed to a client. Load the table after this call.
    pub(crate) fn is_current(self: &Arc<Self>) -> bool {
        let remaining = if self.shared.is_clustered {
            self.lease.remaining(Instant::now())
        } else {
            ROUTE_LEASE
        };
        let is_loaded = self
            .table
            .load()
            .sources
            .iter()
            .all(|(_, source)| source.is_loaded());
        if (!is_loaded || remaining < ROUTE_LEASE - RENEW_AFTER)
            && !self.lease.is_renewing.swap(true, Ordering::AcqRel)
        {
            self.shared.runtime.spawn(Arc::clone(self).renew());
        }
        is_loaded && !remaining.is_zero()
    }

    /// Waits until the table has every route that was confirmed to a client.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: there is no quorum.
    pub async fn ready(self: &Arc<Self>) -> Result<(), Error> {
        let current = async {
            loop {
                let attempted = self.lease.renewal_attempted.notified();
                if self.is_current() {
                    return;
                }
                attempted.await;
            }
        };
        let limit = if self.shared.is_clustered {
            QUORUM_TIMEOUT
        } else {
            LOAD_TIMEOUT
        };
        timeout(limit, current).await.map_err(|_| Error::NotAvailable)
    }

    /// Whether the table may miss new streams. In an account without route sources, stream creation does not wait for other
    /// nodes, so the lease does not cover it.
    pub(crate) fn may_lack_streams(&self) -> bool {
        self.shared.is_clustered && self.table.load().sources.is_empty()
    }

    /// Like [`ready`](Self::ready), for messages whose capturing stream may not be known yet.
    ///
    /// # Errors
    /// There is no quorum.
    pub async fn ready_with_streams(self: &Arc<Self>) -> Result<(), Error> {
        if self.may_lack_streams() {
            let caught_up = async {
                while self.catch_up().await.is_err() {
                    sleep(RETRY_DELAY).await;
                }
            };
            timeout(QUORUM_TIMEOUT, caught_up)
                .await
                .map_err(|_| Error::NotAvailable)?;
        }
        self.ready().await
    }

    async fn renew(self: Arc<Self>) {
        let requested = Instant::now();
        match timeout(ROUTE_LEASE, self.catch_up()).await {
            Ok(Ok(())) => self.lease.extend(requested),
            _ => sleep(RETRY_DELAY).await,
        }
        self.lease.is_renewing.store(false, Ordering::Release);
        self.lease.renewal_attempted.notify_waiters();
    }

    async fn catch_up(&self) -> Result<(), Error> {
        let streams = self.shared.streams().ok_or(Error::NotAvailable)?;
        streams.cluster().refresh_account(&self.account.name).await?;
        for (_, source) in &self.table.load_full().sources {
            source.catch_up().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_counts_from_its_request() {
        let lease = Lease::new();
        assert!(lease.remaining(lease.epoch).is_zero());
        let requested = lease.epoch + Duration::from_secs(10);
        lease.extend(requested);
        assert_eq!(
            lease.remaining(requested + RENEW_AFTER),
            ROUTE_LEASE - RENEW_AFTER
        );
        assert!(lease.remaining(requested + ROUTE_LEASE).is_zero());
    }
}
