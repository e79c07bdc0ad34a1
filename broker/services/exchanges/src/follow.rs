//! Follows an account's stream: applies each row as it arrives, and renews the routing lease with the stream's leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_streams::StoredMessage;
use mainstem_streams::error::Error;
use mainstem_streams::table::Watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::catalog::Catalog;
use crate::owners::Owners;
use crate::rows::{PAGE_ROWS, TABLE};
use crate::shared::StreamPosition;
use crate::sweep::MAX_GAP_NS;
use crate::topology::Topology;
use crate::view::ViewWriter;

/// Minimum interval between lease requests to the leader.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of a lease request. It is short enough to reach a hung leader's successor before the lease expires.
const LEASE_REQUEST_TIMEOUT: Duration = Duration::from_millis(2_500);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The leader's response to a lease request, and when the request was sent.
struct LeaseGrant {
    requested_at: Instant,
    position: StreamPosition,
}

/// Follows the stream until the topology is dropped.
pub(crate) async fn run(topology: Weak<Topology>) {
    loop {
        let Some(strong) = topology.upgrade() else { return };
        let started = reset(&strong).await;
        drop(strong);
        let ended = match started {
            Ok(grant) => follow(&topology, grant).await,
            Err(error) => error,
        };
        // The copy of a deleted stream must not be used until the reload, which can take a while to begin.
        if let (Error::StreamNotFound, Some(topology)) = (&ended, topology.upgrade()) {
            topology.lease.revoke();
        }
        tracing::debug!(%ended, "reloading exchanges and bindings");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Clears the catalog and view for a full reload. Routing waits until that completes.
async fn reset(topology: &Topology) -> Result<LeaseGrant, Error> {
    topology.shared.stream(&topology.account).await?;
    let grant = request_lease(topology).await?;
    topology.lease.revoke();
    let mut writer = topology.writer.lock().await;
    let mut changes = Vec::new();
    *topology.catalog() = Catalog::new(&mut changes);
    topology.reset(grant.position.stream);
    *writer = ViewWriter::new(&topology.view);
    writer.apply(changes).await;
    Ok(grant)
}

async fn request_lease(topology: &Topology) -> Result<LeaseGrant, Error> {
    let requested_at = Instant::now();
    let position = tokio::time::timeout(
        LEASE_REQUEST_TIMEOUT,
        topology.shared.request_lease(&topology.account),
    )
    .await
    .map_err(|_| Error::NotAvailable)??;
    Ok(LeaseGrant {
        requested_at,
        position,
    })
}

async fn request_lease_on_demand(topology: Weak<Topology>, delay: Duration) -> Result<LeaseGrant, Error> {
    tokio::time::sleep(delay).await;
    loop {
        let topology = topology.upgrade().ok_or(Error::NotAvailable)?;
        let Some(mut wanted) = topology.lease.take_renewal_request() else {
            return request_lease(&topology)
                .await
                .inspect_err(|_| topology.lease.request_renewal());
        };
        drop(topology);
        wanted.changed().await.map_err(|_| Error::NotAvailable)?;
    }
}

/// Applies rows until a full reload is needed, and returns the reason.
async fn follow(weak: &Weak<Topology>, first: LeaseGrant) -> Error {
    let stream = first.position.stream;
    let mut complete_at_ns = first.position.now_ns;
    let mut awaited = Some(first);
    let mut renewal = Box::pin(request_lease_on_demand(Weak::clone(weak), RENEWAL_INTERVAL));
    let mut next = 0;
    // Set if rows were removed before this node read them.
    let mut has_gap = false;
    loop {
        let Some(topology) = weak.upgrade() else {
            return Error::NotAvailable;
        };
        let rows = match TABLE.watch(&topology.shared.streams, &topology.account, next) {
            Ok(rows) => rows,
            Err(Error::StreamNotFound) => return Error::StreamNotFound,
            Err(_) => {
                drop(topology);
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
        };
        drop(topology);
        // Read the next page while applying this one.
        let mut reading = JoinSet::new();
        reading.spawn(next_page(rows));
        loop {
            tokio::select! {
                Some(read) = reading.join_next() => match read {
                    Ok(Ok((rows, page))) => {
                        has_gap |= rows.position().saturating_sub(next.max(1)) > page.len() as u64;
                        next = rows.position();
                        reading.spawn(next_page(rows));
                        let Some(topology) = weak.upgrade() else { return Error::NotAvailable };
                        apply_rows(&topology, &page, next.saturating_sub(1)).await;
                        if has_gap {
                            topology.lease.request_renewal();
                        }
                    }
                    Ok(Err(Error::StreamNotFound)) => return Error::StreamNotFound,
                    // The stream has moved off this replica, or has no leader.
                    Ok(Err(_)) | Err(_) => break,
                },
                grant = &mut renewal => {
                    if weak.strong_count() == 0 {
                        return Error::NotAvailable;
                    }
                    let delay = if grant.is_ok() { RENEWAL_INTERVAL } else { RETRY_DELAY };
                    renewal = Box::pin(request_lease_on_demand(Weak::clone(weak), delay));
                    awaited = grant.ok().or(awaited);
                }
            }
            let Some(grant) = awaited.take_if(|grant| grant.position.last_seq < next) else {
                continue;
            };
            // Tombstones are eventually swept, so after a long gap one may have been missed.
            let is_complete = !std::mem::take(&mut has_gap)
                || grant.position.now_ns.saturating_sub(complete_at_ns) < MAX_GAP_NS;
            if grant.position.stream != stream || !is_complete {
                return Error::StreamNotFound;
            }
            let Some(topology) = weak.upgrade() else {
                return Error::NotAvailable;
            };
            complete_at_ns = grant.position.now_ns;
            let (promised_seq, promised_at) = *topology.promised.borrow();
            // Extend the lease only if it covers every row that this node has promised to apply. Check `is_current` last,
            // because it also requests another renewal.
            if promised_seq < next || promised_at < grant.requested_at || topology.is_current() {
                topology.extend_lease(grant.requested_at)
            } else {
                awaited = Some(grant);
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn next_page(mut watch: Watch) -> Result<(Watch, Vec<StoredMessage>), Error> {
    let rows = watch.next(PAGE_ROWS).await?;
    Ok((watch, rows))
}

/// Applies rows to the catalog and the view.
async fn apply_rows(topology: &Arc<Topology>, rows: &[StoredMessage], last_seq: u64) {
    let mut writer = topology.writer.lock().await;
    let mut changes = Vec::new();
    {
        let mut catalog = topology.catalog();
        let mut garbage = topology.garbage();
        for row in rows {
            let obsolete = catalog.apply(row.seq, &row.payload, &mut changes);
            garbage.add(row.seq, row.timestamp_ns, obsolete);
            catalog.set_incarnation(row.seq, &row.payload, &row.headers);
            let link = catalog.set_owners(row.seq, &row.payload, Owners::from_headers(&row.headers));
            changes.extend(link.and_then(|link| topology.authorize(&mut catalog, link)));
        }
        catalog.last_seq = last_seq;
    }
    topology.apply(&mut writer, changes).await;
    topology.applied_seq.send_replace(last_seq);
}
