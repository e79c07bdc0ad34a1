//! Receiving a group's state.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use mainstem_storage::{Batch, GroupId, Note, StateStore, StorageError};
use mainstem_transport::{Answer, Handler, NodeId};
use openraft::LogIdOptionExt;
use tokio::sync::Mutex as AsyncMutex;

use super::{Begun, Head, Message, aside_key, aside_keys, decode_message, encode_head};
use crate::codec::Applied;
use crate::flusher::Flusher;
use crate::inbound::Member;
use crate::network::Network;
use crate::types::{LogId, Raft, Snapshot, SnapshotMeta, Vote};
use crate::wire::{self, Answered, Part, Refusal};

/// What a group receives.
pub struct Incoming {
    group: GroupId,
    state: Arc<dyn StateStore>,
    flusher: Flusher,
    session: AsyncMutex<Session>,
}

/// What came so far.
#[derive(Default)]
struct Session {
    number: u64,
    from: NodeId,
    /// Pieces that are put aside.
    pieces: u64,
    applied: Option<Applied>,
}

impl Incoming {
    pub fn new(group: GroupId, state: Arc<dyn StateStore>, flusher: Flusher) -> Arc<Incoming> {
        Arc::new(Incoming {
            group,
            state,
            flusher,
            session: AsyncMutex::default(),
        })
    }

    /// Begins anew: what was put aside goes. What comes lacks the entries up to `held`.
    async fn begin(&self, from: NodeId, applied: Applied, held: Option<LogId>) -> Result<u64, StorageError> {
        let mut session = self.session.lock().await;
        let number = session.number + 1;
        *session = Session {
            number,
            from,
            pieces: 0,
            applied: None,
        };
        let keys = aside_keys(self.group);
        let mut batch = Batch::default();
        batch.delete_range(keys.start, keys.end);
        let head = Head {
            applied,
            first: held.next_index(),
        };
        batch.put(aside_key(self.group, 0), encode_head(&head));
        self.write(batch).await?;
        session.applied = Some(head.applied);
        Ok(number)
    }

    async fn piece(
        &self,
        from: NodeId,
        number: u64,
        piece: (u64, Bytes),
    ) -> Result<Option<bool>, StorageError> {
        let mut session = self.session.lock().await;
        let is_next = session.applied.is_some()
            && (session.number, session.from, session.pieces + 1) == (number, from, piece.0);
        if !is_next {
            return Ok(None);
        }
        let mut batch = Batch::default();
        batch.put(aside_key(self.group, piece.0), piece.1.to_vec());
        self.write(batch).await?;
        session.pieces += 1;
        Ok(Some(true))
    }

    /// All pieces are there: the state is replaced, unless openraft knows better. Gives this node's vote.
    async fn end(
        &self,
        raft: &Raft,
        from: NodeId,
        (number, pieces): (u64, u64),
        vote: Vote,
    ) -> Result<Option<Vote>, StorageError> {
        let mut session = self.session.lock().await;
        if (session.number, session.from, session.pieces) != (number, from, pieces) {
            return Ok(None);
        }
        let Some(applied) = session.applied.take() else {
            return Ok(None);
        };
        self.flusher.flush().await?;
        let meta = SnapshotMeta {
            last_log_id: applied.last,
            last_membership: applied.membership,
        };
        let installed = raft
            .install_full_snapshot(vote, Snapshot { meta, snapshot: () })
            .await;
        Ok(installed.ok().map(|response| response.vote))
    }

    async fn write(&self, batch: Batch) -> Result<(), StorageError> {
        let state = self.state.clone();
        #[allow(clippy::disallowed_methods, reason = "one at a time for each of a few groups")]
        let written = tokio::task::spawn_blocking(move || state.write(batch)).await;
        written.unwrap_or_else(|_| Err(StorageError::Io("state write task failed".into())))
    }
}

/// Takes snapshots of all groups.
pub struct Snapshots(pub Weak<Network>);

impl Handler for Snapshots {
    fn message(&self, _from: NodeId, _body: Bytes) {}

    fn request(&self, from: NodeId, body: Bytes, answer: Answer) {
        let Some(network) = self.0.upgrade() else { return };
        let Ok(message) = decode_message(&body) else {
            tracing::warn!(peer = from, "malformed snapshot chunk");
            return answer.send(wire::encode_answer::<bool>(&Err(Refusal::Malformed)));
        };
        tokio::spawn(async move {
            match message {
                Message::Begin {
                    group,
                    vote,
                    applied,
                    has_all,
                } => {
                    let begun = async {
                        let member = network.member(group)?;
                        let held = match has_all {
                            true => None,
                            false => held(&member, group, applied.last).await?,
                        };
                        let first = held.next_index();
                        tracing::info!(group = group.0, peer = from, %vote, first, "receiving snapshot");
                        let session = said(member.incoming.begin(from, applied, held).await.map(Some))?;
                        Ok(Begun { session, held })
                    };
                    let begun: Answered<Begun> = begun.await;
                    match has_all {
                        true => give(answer, &begun.map(|begun| begun.session)),
                        false => give(answer, &begun),
                    }
                }
                Message::Piece {
                    group,
                    session,
                    number,
                    piece,
                } => {
                    let taken = async {
                        let member = network.member(group)?;
                        said(member.incoming.piece(from, session, (number, piece)).await)
                    };
                    give(answer, &taken.await);
                }
                Message::End {
                    group,
                    vote,
                    session,
                    pieces,
                } => {
                    let installed = async {
                        let member = network.member(group)?;
                        let ended = member.incoming.end(&member.raft, from, (session, pieces), vote);
                        said(ended.await)
                    };
                    give(answer, &installed.await);
                }
            }
        });
    }
}

/// The last entry that is applied here. Up to there the log has all that a state needs that stands on `last`: what is
/// committed is the same everywhere, and what this replica's machine needs no more, a later one does not either. `None`: it
/// may not have all.
async fn held(member: &Member, group: GroupId, last: Option<LogId>) -> Answered<Option<LogId>> {
    let applied = member
        .raft
        .with_state_machine(|applier| Box::pin(std::future::ready(applier.applied())))
        .await;
    let applied = applied.map_err(|_| Refusal::Stopped)?;
    let is_whole = matches!(member.log.store().note(group, Note::Lossy), Ok(None));
    Ok(applied.filter(|applied| is_whole && Some(*applied) <= last))
}

fn said<T>(outcome: Result<Option<T>, StorageError>) -> Answered<T> {
    let outcome = outcome.map_err(|error| {
        tracing::error!(%error, "cannot stage snapshot");
        Refusal::Stopped
    })?;
    // Another one was begun meanwhile.
    outcome.ok_or(Refusal::Late)
}

fn give<T: Part>(answer: Answer, answered: &Answered<T>) {
    answer.send(wire::encode_answer(answered));
}
