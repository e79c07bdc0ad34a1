//! Follows an account's stream: applies each row as it arrives, and renews the routing lease with the stream's leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_streams::StoredMessage;
use mainstem_streams::error::Error;
use mainstem_streams::table::Watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::catalog::Catalog;
use crate::hub::Height;
use crate::owners::Owners;
use crate::rows::{PAGE_ROWS, TABLE};
use crate::sweep::HELD_NS;
use crate::topology::Topology;
use crate::view::Writer;

/// Minimum interval between lease requests to the leader.
const QUESTIONS: Duration = Duration::from_secs(1);
/// Leaves time to reach a hung leader's successor before the lease expires.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(2_500);
const PAUSE: Duration = Duration::from_millis(100);

/// The leader's response to a lease request, and when the request was sent.
struct Answer {
    asked: Instant,
    height: Height,
}

/// Follows the stream until the topology is dropped.
pub(crate) async fn run(topology: Weak<Topology>) {
    loop {
        let Some(strong) = topology.upgrade() else { return };
        let began = begin(&strong).await;
        drop(strong);
        let ended = match began {
            Ok(answer) => follow(&topology, answer).await,
            Err(error) => error,
        };
        tracing::debug!(%ended, "reloading exchanges and bindings");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Clears the catalog and view for a full reload. Routing waits until that completes.
async fn begin(topology: &Topology) -> Result<Answer, Error> {
    topology.hub.stream(&topology.account).await?;
    let answer = ask(topology).await?;
    topology.lease.end();
    let mut writer = topology.writer.lock().await;
    let mut changes = Vec::new();
    *topology.catalog() = Catalog::new(&mut changes);
    topology.begin_anew();
    *writer = Writer::new(&topology.view);
    writer.apply(changes).await;
    Ok(answer)
}

async fn ask(topology: &Topology) -> Result<Answer, Error> {
    let asked = Instant::now();
    let height = tokio::time::timeout(ANSWER_TIMEOUT, topology.hub.height(&topology.account))
        .await
        .map_err(|_| Error::NotAvailable)??;
    Ok(Answer { asked, height })
}

async fn ask_after(topology: Weak<Topology>, pause: Duration) -> Result<Answer, Error> {
    tokio::time::sleep(pause).await;
    loop {
        let topology = topology.upgrade().ok_or(Error::NotAvailable)?;
        let Some(mut wanted) = topology.lease.take_demand() else {
            return ask(&topology).await.inspect_err(|_| topology.lease.want());
        };
        drop(topology);
        wanted.changed().await.map_err(|_| Error::NotAvailable)?;
    }
}

/// Applies rows until a full reload is needed, and returns the reason.
async fn follow(weak: &Weak<Topology>, first: Answer) -> Error {
    let (stream, mut whole_ns) = (first.height.stream, first.height.now_ns);
    let mut awaited = Some(first);
    let mut asking = Box::pin(ask_after(Weak::clone(weak), QUESTIONS));
    let mut next = 0;
    // Set if rows were removed before this node read them.
    let mut has_gap = false;
    loop {
        let Some(topology) = weak.upgrade() else {
            return Error::NotAvailable;
        };
        let rows = match TABLE.watch(&topology.hub.streams, &topology.account, next) {
            Ok(rows) => rows,
            Err(Error::StreamNotFound) => return Error::StreamNotFound,
            Err(_) => {
                drop(topology);
                tokio::time::sleep(PAUSE).await;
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
                        take(&topology, &page, next.saturating_sub(1)).await;
                        if has_gap {
                            topology.lease.want();
                        }
                    }
                    Ok(Err(Error::StreamNotFound)) => return Error::StreamNotFound,
                    // The stream has moved off this replica, or has no leader.
                    Ok(Err(_)) | Err(_) => break,
                },
                answer = &mut asking => {
                    if weak.strong_count() == 0 {
                        return Error::NotAvailable;
                    }
                    let pause = if answer.is_ok() { QUESTIONS } else { PAUSE };
                    asking = Box::pin(ask_after(Weak::clone(weak), pause));
                    awaited = answer.ok().or(awaited);
                }
            }
            let Some(answer) = awaited.take_if(|answer| answer.height.last_seq < next) else {
                continue;
            };
            // Tombstones are eventually swept, so after a long gap one may have been missed.
            let is_whole =
                !std::mem::take(&mut has_gap) || answer.height.now_ns.saturating_sub(whole_ns) < HELD_NS;
            if answer.height.stream != stream || !is_whole {
                return Error::StreamNotFound;
            }
            let Some(topology) = weak.upgrade() else {
                return Error::NotAvailable;
            };
            whole_ns = answer.height.now_ns;
            let (promised_seq, promised_at) = *topology.promised.borrow();
            // `is_current` comes last, as it requests another renewal.
            match promised_seq < next || promised_at < answer.asked || topology.is_current() {
                true => topology.extend(answer.asked),
                false => awaited = Some(answer),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn next_page(mut watch: Watch) -> Result<(Watch, Vec<StoredMessage>), Error> {
    let rows = watch.next(PAGE_ROWS).await?;
    Ok((watch, rows))
}

/// Applies rows to the catalog and the view.
async fn take(topology: &Arc<Topology>, rows: &[StoredMessage], last_seq: u64) {
    let mut writer = topology.writer.lock().await;
    let mut changes = Vec::new();
    {
        let mut catalog = topology.catalog();
        let mut waste = topology.waste();
        for row in rows {
            let dead = catalog.apply(row.seq, &row.payload, &mut changes);
            waste.add(row.seq, row.timestamp_ns, dead);
            let link = catalog.set_owners(row.seq, &row.payload, Owners::from_headers(&row.headers));
            changes.extend(link.and_then(|link| topology.authorize(&mut catalog, link)));
        }
        catalog.last_seq = last_seq;
    }
    topology.apply(&mut writer, changes).await;
    topology.routed.send_replace(last_seq);
}
