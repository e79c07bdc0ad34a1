//! Applies committed metadata changes to this node's registry, and propagates this node's changes to its peers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::reconcile::start_consumers;
use crate::Streams;
use crate::command::StreamId;
use crate::handle::{Seat, StreamRef};
use crate::meta::Placed;
use crate::peers::{Answered, Captured, Captures, Peers, Question};
use crate::service::HANDED_OVER;

/// Maximum time that a response waits for peers to learn of a metadata change.
const SPREAD: Duration = Duration::from_secs(1);

/// Maximum streams per response to a client-only node's request for captured subjects.
const MOST_CAPTURES: usize = 1024;

impl Streams {
    /// Waits until all peers know of a change to a stream, so that a client can then use it through any node. A peer that does
    /// not confirm in time learns of it later.
    #[crate::boxed]
    pub(crate) async fn spread(&self, stream: StreamId) {
        let Some(peers) = &self.peers else { return };
        let others = peers.transport().peers();
        let told = others.iter().map(|other| self.tell_of(peers, other.id, stream));
        // A timeout is harmless: a lookup of an unknown stream takes a read barrier.
        let _ = tokio::time::timeout(SPREAD, join_all(told)).await;
    }

    /// Waits until a peer knows of a change to a stream. A disconnected peer is waited for only shortly after startup, when it
    /// may be about to connect and may already serve clients.
    async fn tell_of(&self, peers: &Peers, node: u64, stream: StreamId) {
        let question = Question::Named(vec![stream]);
        loop {
            let told = match peers.is_connected(node) {
                true => peers.ask_within::<Vec<StreamId>>(node, &question, SPREAD).await,
                false if self.controller.is_young() => Answered::NotLeader,
                false => return,
            };
            if matches!(told, Answered::Done(_)) {
                return;
            }
            tokio::time::sleep(HANDED_OVER).await;
        }
    }

    /// Lists the captured subjects of up to `limit` streams with IDs above `after`, for a client-only node. The list is empty if
    /// the metadata is still at `version`.
    pub(crate) async fn captured(&self, version: u64, after: StreamId, most: u64) -> Answered<Captures> {
        if let Err(error) = self.barrier().await {
            return Answered::Refused(error);
        }
        let now = self.meta_group.metrics().applied;
        if now == version {
            return Answered::Done(Captures {
                version,
                ..Captures::default()
            });
        }
        let most = usize::try_from(most).unwrap_or(usize::MAX).min(MOST_CAPTURES);
        let one = |placed: &Arc<Placed>| Captured {
            stream: placed.id,
            account: Box::from(&*placed.account),
            subjects: placed.config.subjects.clone(),
        };
        let streams = self
            .meta
            .with(|names| names.behind(after).take(most).map(one).collect());
        Answered::Done(Captures {
            version: now,
            streams,
        })
    }

    /// Applies the metadata changes since the last call to the registry.
    pub(crate) fn follow_names(&self) {
        self.follow_all(|| self.meta.take_changed());
    }

    /// Consumers start only when all of the streams are registered: they may dead-letter to each other.
    pub(crate) fn follow_all(&self, changed: impl FnOnce() -> BTreeSet<StreamId>) {
        // Serialized, so that a call that finds no changes returns only after a concurrent call has applied them.
        let _following = self.following.lock();
        let new: Vec<_> = changed().into_iter().filter_map(|id| self.follow(id)).collect();
        new.iter().for_each(start_consumers);
    }

    /// Applies this node's own change to one stream to the registry.
    pub(crate) fn follow_now(&self, id: StreamId) {
        self.follow_all(|| [id].into());
    }

    /// Updates one stream's registry entry from its metadata record. Returns the stream if it is new.
    fn follow(&self, id: StreamId) -> Option<StreamRef> {
        let placed = self.meta.with(|names| names.get(id));
        let known = self.registry.by_id(id);
        match (placed, known) {
            (Some(placed), None) => return self.register_idle(&placed),
            (Some(placed), Some(stream)) => {
                stream.reconfigure(&placed.config);
                self.reseat(&stream, &placed);
                self.announce_config(&stream, Some(&placed.config));
            }
            (None, Some(stream)) => {
                self.announce_config(&stream, None);
                self.registry.remove(&stream);
            }
            (None, None) => {}
        }
        None
    }

    /// Points a stream's handle at its current group, and wakes the tasks that wait on its move. If the group is not known yet,
    /// [`register_group`](Self::register_group) repeats this later.
    fn reseat(&self, stream: &StreamRef, placed: &Placed) {
        stream.set_moving(placed.moves.to.is_some());
        let before = stream.seat();
        let entrance = self.lanes.entrance(placed.group);
        if let Some(entrance) = entrance.filter(|_| before.group != placed.group) {
            stream.move_to(Seat {
                group: placed.group,
                door: Arc::clone(&entrance.door),
                desk: entrance.desk.clone(),
            });
            self.leads_changed.send_replace(());
            if let Some(lane) = self.lanes.get(before.group) {
                lane.heights.end(stream.id());
            }
        }
        // The old group's proposer can now redirect or retry the publishes it has buffered.
        before.door.wake();
        self.moves_changed.notify_waiters();
    }

    /// Registers the streams whose metadata records arrived before their group was known.
    pub(crate) fn register_group(&self, group: u32) {
        let of_group = |placed: &&Arc<Placed>| placed.group == group;
        let _following = self.following.lock();
        let placed: Vec<_> = self
            .meta
            .with(|names| names.all().filter(of_group).cloned().collect());
        for placed in placed {
            match self.registry.by_id(placed.id) {
                None => drop(self.register(&placed)),
                Some(stream) => self.reseat(&stream, &placed),
            }
        }
    }
}
