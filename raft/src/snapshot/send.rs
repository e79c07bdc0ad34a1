//! Reads and sends snapshots.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use mainstem_storage::{GroupId, LogStore, StateStore, StorageError};
use mainstem_transport::{CallError, Service, Transport};
use openraft::LogIdOptionExt;
use tokio::sync::{mpsc, oneshot};

use super::{
    BeginResponse, CHUNK_BYTES, Chunk, RateLimiter, SnapshotMessage, encode_chunk, encode_message, row_keys,
};
use crate::codec::{self, Applied};
use crate::types::{LogId, NodeId, Vote};
use crate::wire::{self, PeerResult, Refusal, WireValue};

/// Chunks that are read ahead of sending.
const READ_AHEAD_CHUNKS: usize = 2;
/// Time allowed for the receiver to stage one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(15);
/// Time allowed for the receiver to install the complete snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

/// A point-in-time view of a group's state, read as a stream of chunks.
pub struct SnapshotView {
    pub applied: Applied,
    /// Approximate size of all live entries, including those that the receiver already has.
    pub log_bytes: u64,
    log: Arc<dyn LogStore>,
    /// Passes the first index to send to the reader thread, which waits for it before producing chunks.
    first: oneshot::Sender<u64>,
    chunks: mpsc::Receiver<Result<Bytes, StorageError>>,
}

/// Takes a view of the freshly checkpointed rows and their live entries. The entries stay pinned until the view is dropped.
pub async fn take_view(
    log: Arc<dyn LogStore>,
    state: Arc<dyn StateStore>,
    group: GroupId,
    applied: Applied,
) -> Result<SnapshotView, StorageError> {
    let (chunks, received) = mpsc::channel(READ_AHEAD_CHUNKS);
    let (ready, is_ready) = oneshot::channel();
    let (first, wanted) = oneshot::channel();
    let end = applied.last.next_index();
    let source = log.clone();
    #[allow(clippy::disallowed_methods, reason = "one for each replica that lost its way")]
    tokio::task::spawn_blocking(move || {
        if let Err(error) = read_chunks((&*source, &*state, group), end, (ready, wanted), &chunks) {
            // The transfer may have been cancelled.
            let _ = chunks.blocking_send(Err(error));
        }
    });
    // If the reader fails before reporting the size, its error arrives in place of the first chunk.
    let log_bytes = is_ready.await.unwrap_or(u64::MAX);
    Ok(SnapshotView {
        log_bytes,
        applied,
        log,
        first,
        chunks: received,
    })
}

fn read_chunks(
    (log, state, group): (&dyn LogStore, &dyn StateStore, GroupId),
    end: u64,
    (ready, first): (oneshot::Sender<u64>, oneshot::Receiver<u64>),
    chunks: &mpsc::Sender<Result<Bytes, StorageError>>,
) -> Result<(), StorageError> {
    let _pin = log.pin(group)?;
    let keys = row_keys(group);
    let mut rows = state.rows(&keys.start..&keys.end);
    // Nothing is applied until `ready` is sent, so this matches the rows.
    let mut gaps = log.dead_ranges(group, end);
    let dead_bytes = gaps.iter().map(|gap| log.bytes(group, gap.clone())).sum();
    let _ = ready.send(log.bytes(group, 0..end).saturating_sub(dead_bytes));
    gaps.push(end..end);
    let Ok(mut next) = first.blocking_recv() else {
        return Ok(());
    };
    let send = |chunk: Chunk| chunks.blocking_send(Ok(encode_chunk(&chunk))).is_ok();
    for gap in gaps {
        while next < gap.start {
            let live = log.live_entries(group, next..gap.start, CHUNK_BYTES)?;
            next = live.next.max(next + 1);
            if !live.entries.is_empty() && !send(Chunk::Entries(live.entries)) {
                return Ok(());
            }
        }
        next = next.max(gap.end);
    }
    rows.seek(&keys.start)?;
    let mut chunk = Vec::new();
    let mut bytes = 0;
    while let Some((key, value)) = rows.current() {
        bytes += key.len() + value.len();
        chunk.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            if !send(Chunk::Rows(std::mem::take(&mut chunk))) {
                return Ok(());
            }
        }
        rows.next()?;
    }
    send(Chunk::Rows(chunk));
    Ok(())
}

/// The reason that a snapshot transfer failed.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Sends a view at the rate that `limiter` allows. Returns the receiver's vote once it has installed the snapshot, or rejected
/// it because it knows a newer leader. `sent` counts the bytes that the receiver has staged, until the transfer ends.
pub async fn send(
    (transport, limiter): (&Transport, &RateLimiter),
    sent: &AtomicU64,
    to: NodeId,
    group: GroupId,
    vote: Vote,
    mut view: SnapshotView,
) -> Result<Vote, SendError> {
    sent.store(0, Ordering::Relaxed);
    let (session, first) = begin(transport, to, group, vote, &view).await?;
    // If the reader has exited, the chunk channel carries its error.
    let _ = view.first.send(first);
    let mut number = 0;
    while let Some(chunk) = view.chunks.recv().await {
        let chunk = chunk?;
        let bytes = chunk.len();
        limiter.acquire(bytes).await;
        number += 1;
        let chunk = SnapshotMessage::Chunk {
            group,
            session,
            number,
            chunk,
        };
        let _: bool = call(transport, to, &chunk, CHUNK_TIMEOUT).await?;
        sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }
    let end = SnapshotMessage::End {
        group,
        vote,
        session,
        chunks: number,
    };
    let installed = call(transport, to, &end, INSTALL_TIMEOUT).await;
    sent.store(0, Ordering::Relaxed);
    installed
}

/// Starts a transfer. Returns the session number and the first index that the receiver lacks.
async fn begin(
    transport: &Transport,
    to: NodeId,
    group: GroupId,
    vote: Vote,
    view: &SnapshotView,
) -> Result<(u64, u64), SendError> {
    let message = |is_full| SnapshotMessage::Begin {
        group,
        vote,
        applied: view.applied.clone(),
        is_full,
    };
    match call(transport, to, &message(false), CHUNK_TIMEOUT).await {
        Ok(BeginResponse {
            session,
            have_through,
        }) if have_through.is_none_or(|have_through| matches_local_log(&*view.log, group, have_through)) => {
            return Ok((session, have_through.next_index()));
        }
        Ok(_) => tracing::error!(
            group = group.0,
            to,
            "replica log has diverged: sending a full snapshot"
        ),
        Err(error) => return Err(error),
    }
    let session = call(transport, to, &message(true), CHUNK_TIMEOUT).await?;
    Ok((session, 0))
}

/// Whether this log agrees with the receiver's entry `id`. An entry that was cleaned away counts as a match.
fn matches_local_log(log: &dyn LogStore, group: GroupId, id: LogId) -> bool {
    match log.get(group, id.index) {
        Ok(entry) => codec::decode_entry_id(id.index, &entry) == Ok(id),
        Err(error) => matches!(error, StorageError::Missing { .. }),
    }
}

async fn call<T: WireValue>(
    transport: &Transport,
    to: NodeId,
    message: &SnapshotMessage,
    timeout: Duration,
) -> Result<T, SendError> {
    let parts = encode_message(message);
    let response = transport.call(to, Service::Snapshot, parts, timeout).await?;
    let response: PeerResult<T> = wire::decode_response(&response).map_err(|_| CallError::Lost)?;
    Ok(response?)
}
