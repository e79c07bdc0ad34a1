//! Stream moves between groups.
//!
//! Only the metadata group records that a move is in progress and whether it succeeded, and the first recorded outcome wins. The
//! source group's leader coordinates the move ([`coordinator`]); a new leader restarts it. A group releases, acquires or
//! reclaims a stream only as the metadata record dictates, so two groups never both own it. Steps carry the move's number, and
//! those of another move have no effect.

mod coordinator;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use crate::Streams;
use crate::command::{Command, MoveStep, Outcome, StreamId};
use crate::error::Error;
use crate::machine::{MoveState, View};
use crate::meta::StreamRecord;
use crate::metadata::cluster::LEADER_TIMEOUT;
use crate::proposer::{ChunkResult, ProposalQueue};
use crate::replica_manager::replica::Replica;

/// Interval between checks of moving streams when no change is signalled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before retrying a failed step.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Time for which the source keeps a moved stream's frozen copy. Nodes with stale metadata then get "moving" instead of "not
/// found".
const SOURCE_RETENTION: Duration = Duration::from_secs(2);

/// A stream that is entering or leaving a group, with its move state there.
type StreamInTransit = (StreamId, MoveState);

impl Streams {
    /// In a cluster, spawns the leader's task that manages moves into and out of the group.
    pub(crate) fn spawn_move_manager(self: &Arc<Self>, replica: &Arc<Replica>) -> Option<JoinHandle<()>> {
        self.peers.as_ref()?;
        let streams = Arc::downgrade(self);
        let replica = Arc::clone(replica);
        Some(tokio::spawn(async move {
            let mut tasks = MoveTasks::default();
            loop {
                let Some(streams) = streams.upgrade() else { return };
                let changed = streams.moves_changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                let is_done = streams.advance_moves(&replica, &mut tasks).await;
                let wait = if is_done { POLL_INTERVAL } else { RETRY_DELAY };
                tokio::select! {
                    () = changed => {}
                    () = tokio::time::sleep(wait) => {}
                    () = tasks.join_next() => {}
                }
            }
        }))
    }

    /// Advances each of the group's moves by one step. Returns false if a step failed.
    async fn advance_moves(self: &Arc<Self>, replica: &Arc<Replica>, tasks: &mut MoveTasks) -> bool {
        // Read the group's state before the metadata, so that the metadata is at least as new.
        let in_transit = streams_in_transit(replica);
        let leaves = |record: &&Arc<StreamRecord>| record.group == replica.number();
        let leaving = || -> Vec<Arc<StreamRecord>> {
            self.meta
                .with(|catalog| catalog.moving().filter(leaves).cloned().collect())
        };
        if in_transit.is_empty() && leaving().is_empty() {
            return true;
        }
        if self.cluster().barrier().await.is_err() {
            return false;
        }
        let mut is_done = true;
        tasks.moved_at.retain(|left, _| in_transit.contains(left));
        for (stream, move_state) in in_transit {
            let record = self.meta.with(|catalog| catalog.get(stream));
            let Some((number, step)) =
                record.and_then(|record| required_step(move_state, &record, replica.number()))
            else {
                continue;
            };
            let has_left = step == MoveStep::Forget && move_state == MoveState::Frozen(number);
            if !has_left || tasks.is_retention_over((stream, move_state)) {
                is_done &= self.propose_move_step(replica, stream, number, step).await;
            }
        }
        for record in leaving() {
            if let Some((number, to)) = record.moves.current() {
                tasks.start((record.id, number), || {
                    Arc::clone(self).coordinate_move(Arc::clone(replica), record.id, (number, to))
                });
            }
        }
        is_done
    }

    /// Proposes a command to the stream's group, following the stream if it moves meanwhile.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: the move took too long, and the command had no effect.
    #[crate::boxed]
    pub(crate) async fn propose_to_stream(
        &self,
        stream: StreamId,
        propose_to_stream: &Command,
    ) -> Result<Outcome, Error> {
        self.submit(stream, |proposals| proposals.submit([propose_to_stream]))
            .await
    }

    /// Like [`propose_to_stream`](Self::propose_to_stream), with a closure that submits the single command.
    pub(crate) async fn submit(
        &self,
        stream: StreamId,
        submit: impl Fn(&ProposalQueue) -> oneshot::Receiver<ChunkResult>,
    ) -> Result<Outcome, Error> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let record = self.meta.with(|catalog| catalog.get(stream));
            let record = record.ok_or(Error::StreamNotFound)?;
            let ingress = self.replicas.ingress(record.group).ok_or(Error::NotAvailable)?;
            match ProposalQueue::outcome(submit(&ingress.proposals)).await? {
                Outcome::Refused(Error::Moving) if Instant::now() < deadline => self.await_move().await,
                Outcome::Refused(Error::Moving) => return Err(Error::NotAvailable),
                // The stream may have moved since it was looked up.
                Outcome::Refused(Error::StreamNotFound)
                    if self.peers.is_some() && Instant::now() < deadline =>
                {
                    self.cluster().barrier().await?;
                    let latest = self.meta.with(|catalog| catalog.get(stream));
                    if latest.is_none_or(|latest| !latest.has_moved_since(&record)) {
                        return Err(Error::StreamNotFound);
                    }
                }
                outcome => return Ok(outcome),
            }
        }
    }

    /// Waits until a move starts or ends, for at most [`RETRY_DELAY`].
    pub(crate) async fn await_move(&self) {
        tokio::select! {
            () = self.moves_changed.notified() => {}
            () = tokio::time::sleep(RETRY_DELAY) => {}
        }
    }

    /// Takes a read barrier for a stream, even during a move. The returned replica has everything that any node acknowledged
    /// before the call.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: the group has no quorum, or the stream is now in a group without a local replica.
    pub(crate) async fn locate_after_barrier(
        &self,
        account: &str,
        stream: &str,
    ) -> Result<(Arc<StreamRecord>, Arc<Replica>), Error> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let (record, replica) = self.locate(account, stream)?;
            self.cluster().replica_barrier(&replica).await?;
            let move_state = |view: &mut View| view.stream(record.id).map(|stream| stream.move_state);
            match replica.machine.with(move_state) {
                Some(MoveState::Resident) => return Ok((record, replica)),
                Some(MoveState::Frozen(_)) => {
                    // The frozen copy is current until the metadata names the target, which acknowledges nothing before that.
                    self.cluster().barrier().await?;
                    let latest = self.meta.with(|catalog| catalog.get(record.id));
                    if latest.is_some_and(|latest| !latest.has_moved_since(&record)) {
                        return Ok((record, replica));
                    }
                }
                None if self.peers.is_none() => return Err(Error::StreamNotFound),
                _ if Instant::now() >= deadline => return Err(Error::NotAvailable),
                _ => {
                    self.cluster().barrier().await?;
                    self.await_move().await;
                }
            }
        }
    }

    /// Like `locate`, but waits for the local replica to apply the end of the stream's last move. The metadata may name the new group
    /// before that, while this node still routes requests to itself as the leader of the old one. Likewise, waits for the metadata
    /// if the stream has already left the group that it names.
    #[crate::boxed]
    pub(crate) async fn locate_arrived(
        &self,
        account: &str,
        stream: &str,
    ) -> Result<(Arc<StreamRecord>, Arc<Replica>), Error> {
        let (record, replica) = self.locate(account, stream)?;
        let arrival_move_id = record.moves.arrival_move_id;
        let has_arrived = |view: &mut View| match view.stream(record.id).map(|stream| stream.move_state) {
            Some(MoveState::Resident) => true,
            Some(MoveState::Frozen(number)) => number > arrival_move_id,
            _ => false,
        };
        if self.peers.is_none() || replica.machine.with(has_arrived) {
            return Ok((record, replica));
        }
        self.locate_after_barrier(account, stream).await
    }

    async fn propose_move_step(
        &self,
        replica: &Replica,
        stream: StreamId,
        number: u64,
        step: MoveStep,
    ) -> bool {
        let propose_to_stream = Command::Moving { stream, number, step };
        match replica.proposals.call(&propose_to_stream).await {
            Ok(outcome) => {
                tracing::debug!(
                    group = replica.number(),
                    command = ?propose_to_stream,
                    ?outcome,
                    "stream move step applied"
                );
                true
            }
            Err(error) => {
                tracing::debug!(group = replica.number(), command = ?propose_to_stream, %error, "stream move step failed");
                false
            }
        }
    }
}

fn streams_in_transit(replica: &Replica) -> Vec<StreamInTransit> {
    let all = |view: &mut View| {
        let in_transit = view.streams().filter(|stream| !stream.is_resident());
        in_transit.map(|stream| (stream.id, stream.move_state)).collect()
    };
    replica.machine.with(all)
}

/// Returns the step that a stream's metadata record requires of `group`. `None` means that there is nothing to do, or that it is
/// up to the move's coordinator.
fn required_step(move_state: MoveState, record: &StreamRecord, group: u32) -> Option<(u64, MoveStep)> {
    let current = record.moves.current();
    let is_current = |number: u64| current.is_some_and(|(current, _)| current == number);
    match move_state {
        MoveState::Resident => None,
        MoveState::Frozen(number) if record.group != group => Some((number, MoveStep::Forget)),
        MoveState::Frozen(number) if is_current(number) => None,
        MoveState::Frozen(number) => Some((number, MoveStep::Thaw)),
        MoveState::Arriving(number) | MoveState::Arrived(number) if is_current(number) => None,
        // `move_state` was read before `record`, so the rest of the move may have completed in between.
        MoveState::Arriving(number) | MoveState::Arrived(number)
            if record.group == group && record.moves.arrival_move_id == number =>
        {
            Some((number, MoveStep::CutOver))
        }
        MoveState::Arriving(number) | MoveState::Arrived(number) => Some((number, MoveStep::Forget)),
    }
}

/// The moves that this node coordinates for one group.
#[derive(Default)]
struct MoveTasks {
    tasks: JoinSet<(StreamId, u64)>,
    running: BTreeSet<(StreamId, u64)>,
    /// Streams that have moved away, with the time at which that was first seen.
    moved_at: HashMap<StreamInTransit, Instant>,
}

impl MoveTasks {
    fn start<F>(&mut self, key: (StreamId, u64), coordinate: impl FnOnce() -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.running.insert(key) {
            let coordinate = coordinate();
            self.tasks.spawn(async move {
                coordinate.await;
                key
            });
        }
    }

    /// Whether a moved stream's source copy has been kept for [`SOURCE_RETENTION`]. The first call starts that period.
    fn is_retention_over(&mut self, left: StreamInTransit) -> bool {
        self.moved_at.entry(left).or_insert_with(Instant::now).elapsed() >= SOURCE_RETENTION
    }

    /// Waits until a coordinator task exits.
    async fn join_next(&mut self) {
        match self.tasks.join_next().await {
            Some(Ok(key)) => drop(self.running.remove(&key)),
            // A task panicked. Forget all moves, so that the next pass restarts it.
            Some(Err(_)) => self.running.clear(),
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::StreamConfig;
    use crate::meta::Moves;

    fn stream_record(group: u32, begun: u64, to: Option<u32>, arrival_move_id: u64) -> StreamRecord {
        StreamRecord {
            id: StreamId(1),
            account: "A".into(),
            group,
            created_ns: 0,
            config: Arc::new(StreamConfig::default()),
            moves: Moves {
                last_move_id: begun,
                target_group: to,
                arrival_move_id,
            },
        }
    }

    #[test]
    fn metadata_record_determines_the_next_step() {
        let in_progress = stream_record(20, 3, Some(21), 2);
        let completed = stream_record(21, 3, None, 3);
        let aborted = stream_record(20, 3, None, 2);
        for (move_state, record, group, expected) in [
            (MoveState::Frozen(3), &in_progress, 20, None),
            (MoveState::Arriving(3), &in_progress, 21, None),
            (MoveState::Arrived(3), &in_progress, 21, None),
            (MoveState::Frozen(3), &completed, 20, Some((3, MoveStep::Forget))),
            (
                MoveState::Arrived(3),
                &completed,
                21,
                Some((3, MoveStep::CutOver)),
            ),
            (
                MoveState::Arriving(3),
                &completed,
                21,
                Some((3, MoveStep::CutOver)),
            ),
            (MoveState::Frozen(3), &aborted, 20, Some((3, MoveStep::Thaw))),
            (MoveState::Arrived(3), &aborted, 21, Some((3, MoveStep::Forget))),
            (MoveState::Arriving(3), &aborted, 21, Some((3, MoveStep::Forget))),
            // Leftovers of earlier moves.
            (
                MoveState::Frozen(2),
                &in_progress,
                22,
                Some((2, MoveStep::Forget)),
            ),
            (
                MoveState::Arriving(1),
                &in_progress,
                21,
                Some((1, MoveStep::Forget)),
            ),
        ] {
            assert_eq!(
                required_step(move_state, record, group),
                expected,
                "{move_state:?} {record:?}"
            );
        }
    }
}
