//! Following the group of names: what other nodes created, changed and removed is known here as well.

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

/// How long the other nodes have to hear of a change of names before it is answered.
const SPREAD: Duration = Duration::from_secs(1);

/// Streams of one answer about what they capture at most.
const MOST_CAPTURES: usize = 1024;

impl Streams {
    /// Returns when the other nodes know what was changed of a stream: whoever is answered then may use it through any of them.
    /// One that does not say so in time learns it later.
    #[crate::boxed]
    pub(crate) async fn spread(&self, stream: StreamId) {
        let Some(peers) = &self.peers else { return };
        let others = peers.transport().peers();
        let told = others.iter().map(|other| self.tell_of(peers, other.id, stream));
        // Later is as good: those who serve clients by then ask what there is.
        let _ = tokio::time::timeout(SPREAD, join_all(told)).await;
    }

    /// Returns when a node knows what was changed of a stream. One that can not be reached is waited for while this node is new:
    /// they may be about to find each other, and the other one may serve clients already.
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

    /// What streams capture, for a node that has none: those behind a number, the first `most` of them. Nothing, where no name
    /// has changed since a version.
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

    /// Takes over what changed since the last call.
    pub(crate) fn follow_names(&self) {
        self.follow_all(|| self.meta.take_changed());
    }

    /// Consumers start only when all of the streams are registered: they may dead-letter to each other.
    pub(crate) fn follow_all(&self, changed: impl FnOnce() -> BTreeSet<StreamId>) {
        // One after the other: what was taken by one call is done before another one says that there is nothing.
        let _following = self.following.lock();
        let new: Vec<_> = changed().into_iter().filter_map(|id| self.follow(id)).collect();
        new.iter().for_each(start_consumers);
    }

    /// Takes over one stream, which this node changed.
    pub(crate) fn follow_now(&self, id: StreamId) {
        self.follow_all(|| [id].into());
    }

    /// Returns the stream if it is new.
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

    /// Follows a stream to the group where it is now, and looks after its move. A group that is not known yet is followed
    /// later.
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
        // Publishes that were kept aside have their turn, or are told that they have to wait.
        before.door.wake();
        self.moves_changed.notify_waiters();
    }

    /// Streams of a group that came to be known after their names.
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
