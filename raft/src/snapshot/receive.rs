//! Receives and stages snapshots.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstem_storage::{GroupId, Note, StateStore, StorageError};
use mainstem_transport::{Handler, NodeId, Responder};
use openraft::LogIdOptionExt;
use tokio::sync::Mutex as AsyncMutex;
use tokio::task::AbortHandle;

use super::{
    BeginResponse, SnapshotHeader, SnapshotMessage, decode_message, discard_staged, encode_header,
    staging_key,
};
use crate::codec::Applied;
use crate::flusher::Flusher;
use crate::inbound::Member;
use crate::network::Network;
use crate::repair::CopySource;
use crate::types::{LogId, Raft, Snapshot, SnapshotMeta, Vote};
use crate::wire::{self, PeerResult, Refusal, WireValue};

/// A transfer that receives no chunk for this long is discarded. A chunk may hold a 64 MiB message and cross a slow link.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Receives one group's snapshots.
pub struct SnapshotReceiver {
    group: GroupId,
    state: Arc<dyn StateStore>,
    flusher: Flusher,
    session: AsyncMutex<Session>,
    /// The snapshot's size, or `u64::MAX` if the sender did not announce it.
    pub announced_bytes: AtomicU64,
    /// Whether a full disk was logged since the last complete transfer. The leader retries for as long as it is full.
    has_logged_full: AtomicBool,
}

/// The state of the current transfer.
#[derive(Default)]
struct Session {
    number: u64,
    from: NodeId,
    /// The number of chunks staged so far.
    chunks: u64,
    applied: Option<Applied>,
    /// An installation has started but not finished, so the next start needs the staged chunks.
    is_installing: bool,
    expiry: Option<AbortHandle>,
}

impl SnapshotReceiver {
    pub fn new(group: GroupId, state: Arc<dyn StateStore>, flusher: Flusher) -> Arc<SnapshotReceiver> {
        Arc::new(SnapshotReceiver {
            group,
            state,
            flusher,
            session: AsyncMutex::default(),
            announced_bytes: AtomicU64::new(u64::MAX),
            has_logged_full: AtomicBool::new(false),
        })
    }

    /// Discards any staged chunks and starts a new session, which omits the entries up to `have_through`. Returns its number, or
    /// `None` during an installation.
    async fn begin(
        &self,
        from: NodeId,
        applied: Applied,
        have_through: Option<LogId>,
    ) -> Result<Option<u64>, StorageError> {
        let mut session = self.session.lock().await;
        if session.is_installing {
            return Ok(None);
        }
        self.discard(&mut session).await?;
        (session.number, session.from, session.chunks) = (session.number + 1, from, 0);
        let header = SnapshotHeader {
            applied,
            first: have_through.next_index(),
        };
        self.stage(&mut session, 0, encode_header(&header).into()).await?;
        session.applied = Some(header.applied);
        Ok(Some(session.number))
    }

    async fn receive_chunk(
        self: &Arc<Self>,
        member: &Member,
        from: NodeId,
        number: u64,
        chunk: (u64, Bytes),
    ) -> Result<Option<bool>, StorageError> {
        let mut session = self.session.lock().await;
        let is_next = session.applied.is_some()
            && (session.number, session.from, session.chunks + 1) == (number, from, chunk.0);
        if !is_next {
            return Ok(None);
        }
        let next = session
            .applied
            .as_ref()
            .and_then(|applied| applied.last)
            .next_index();
        let staged = self.stage(&mut session, chunk.0, chunk.1).await;
        if matches!(staged, Err(StorageError::Full { .. })) {
            member.supersede_if_snapshot_fits(self.group, from, next);
        }
        staged?;
        session.chunks += 1;
        let expiry = tokio::spawn(discard_when_idle(Arc::downgrade(self), number));
        if let Some(previous) = session.expiry.replace(expiry.abort_handle()) {
            previous.abort();
        }
        Ok(Some(true))
    }

    /// Installs the completely staged snapshot, unless openraft rejects it as outdated. Returns this node's vote.
    async fn end(
        &self,
        raft: &Raft,
        from: NodeId,
        (number, chunks): (u64, u64),
        vote: Vote,
    ) -> Result<Option<Vote>, StorageError> {
        let mut session = self.session.lock().await;
        if (session.number, session.from, session.chunks) != (number, from, chunks) {
            return Ok(None);
        }
        let Some(applied) = session.applied.take() else {
            return Ok(None);
        };
        // An empty chunk marks the end, so that a missing chunk is detected.
        self.stage(&mut session, chunks + 1, Bytes::new()).await?;
        self.flusher.flush().await?;
        session.is_installing = true;
        let meta = SnapshotMeta {
            last_log_id: applied.last,
            last_membership: applied.membership,
        };
        let installed = raft
            .install_full_snapshot(vote, Snapshot { meta, snapshot: () })
            .await;
        let Ok(response) = installed else { return Ok(None) };
        session.is_installing = false;
        self.has_logged_full.store(false, Ordering::Relaxed);
        // Openraft ignores a snapshot that is outdated.
        self.discard(&mut session).await?;
        Ok(Some(response.vote))
    }

    /// Stages one chunk. On failure, discards the whole transfer to free its space immediately.
    async fn stage(&self, session: &mut Session, number: u64, chunk: Bytes) -> Result<(), StorageError> {
        let key = staging_key(self.group, number);
        let staged = self.write(move |state| state.stage(&key, &chunk)).await;
        if staged.is_err() {
            self.discard(session).await?;
        }
        staged
    }

    async fn discard(&self, session: &mut Session) -> Result<(), StorageError> {
        session.applied = None;
        let group = self.group;
        self.write(move |state| discard_staged(state, group)).await
    }

    async fn write(
        &self,
        write: impl FnOnce(&Arc<dyn StateStore>) -> Result<(), StorageError> + Send + 'static,
    ) -> Result<(), StorageError> {
        let state = self.state.clone();
        #[allow(clippy::disallowed_methods, reason = "one at a time for each of a few groups")]
        let written = tokio::task::spawn_blocking(move || write(&state)).await;
        written.unwrap_or_else(|_| Err(StorageError::Io("state write task failed".into())))
    }

    /// Turns the outcome of a step into the sender's response, and logs a failure.
    fn response_for<T>(&self, outcome: Result<Option<T>, StorageError>) -> PeerResult<T> {
        let group = self.group.0;
        let outcome = outcome.map_err(|error| {
            if !matches!(error, StorageError::Full { .. }) {
                tracing::error!(group, %error, "cannot stage snapshot");
            } else if !self.has_logged_full.swap(true, Ordering::Relaxed) {
                tracing::warn!(group, %error, "cannot stage snapshot; the leader will retry");
            }
            Refusal::Stopped
        })?;
        // The session was superseded, or an installation is in progress.
        outcome.ok_or(Refusal::TimedOut)
    }
}

async fn discard_when_idle(incoming: Weak<SnapshotReceiver>, number: u64) {
    tokio::time::sleep(IDLE_TIMEOUT).await;
    let Some(incoming) = incoming.upgrade() else {
        return;
    };
    let mut session = incoming.session.lock().await;
    if session.number == number
        && session.applied.is_some()
        && let Err(error) = incoming.discard(&mut session).await
    {
        tracing::warn!(group = incoming.group.0, %error, "cannot discard an abandoned snapshot");
    }
}

/// Handles the snapshot stream for all groups.
pub struct SnapshotHandler(pub Weak<Network>, pub CopySource);

impl Handler for SnapshotHandler {
    fn message(&self, _from: NodeId, body: Bytes) {
        if let Some(network) = self.0.upgrade() {
            network.on_snapshot_announced(&body);
        }
    }

    fn request(&self, from: NodeId, body: Bytes, responder: Responder) {
        let Some(network) = self.0.upgrade() else { return };
        let Ok(message) = decode_message(&body) else {
            tracing::warn!(peer = from, "malformed snapshot chunk");
            return responder.send(wire::encode_response::<bool>(&Err(Refusal::Malformed)));
        };
        let copies = self.1.clone();
        tokio::spawn(async move {
            match message {
                SnapshotMessage::Copy { group, indexes } => {
                    respond(responder, &copies.serve(network, group, indexes).await)
                }
                SnapshotMessage::Begin {
                    group,
                    vote,
                    applied,
                    is_full,
                } => {
                    let response = async {
                        let member = network.member(group)?;
                        let have_through = if is_full {
                            None
                        } else {
                            reusable_prefix(&member, group, applied.last).await?
                        };
                        let first = have_through.next_index();
                        tracing::info!(group = group.0, peer = from, %vote, first, "receiving snapshot");
                        let begun = member.incoming.begin(from, applied, have_through).await;
                        let session = member.incoming.response_for(begun)?;
                        Ok(BeginResponse {
                            session,
                            have_through,
                        })
                    };
                    let response: PeerResult<BeginResponse> = response.await;
                    if is_full {
                        respond(responder, &response.map(|response| response.session))
                    } else {
                        respond(responder, &response)
                    }
                }
                SnapshotMessage::Chunk {
                    group,
                    session,
                    number,
                    chunk,
                } => {
                    let staged = async {
                        let member = network.member(group)?;
                        let received = member
                            .incoming
                            .receive_chunk(&member, from, session, (number, chunk))
                            .await;
                        member.incoming.response_for(received)
                    };
                    respond(responder, &staged.await);
                }
                SnapshotMessage::End {
                    group,
                    vote,
                    session,
                    chunks,
                } => {
                    let installed = async {
                        let member = network.member(group)?;
                        let ended = member.incoming.end(&member.raft, from, (session, chunks), vote);
                        member.incoming.response_for(ended.await)
                    };
                    respond(responder, &installed.await);
                }
            }
        });
    }
}

/// Returns this replica's last applied entry, up to which a snapshot ending at `last` can omit entries. That is safe because
/// committed entries are identical everywhere, and dead ones never become live again. Returns `None` if the log may have lost
/// entries, or is ahead of `last`.
async fn reusable_prefix(member: &Member, group: GroupId, last: Option<LogId>) -> PeerResult<Option<LogId>> {
    let applied = member
        .raft
        .with_state_machine(|applier| Box::pin(std::future::ready(applier.applied())))
        .await;
    let applied = applied.map_err(|_| Refusal::Stopped)?;
    let is_lossless = matches!(member.log.store().note(group, Note::Lossy), Ok(None));
    Ok(applied.filter(|applied| is_lossless && Some(*applied) <= last))
}

fn respond<T: WireValue>(responder: Responder, response: &PeerResult<T>) {
    responder.send(wire::encode_response(response));
}
