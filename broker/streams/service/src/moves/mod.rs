//! Stream moves between groups.
//!
//! Only the metadata group records that a move is in progress and whether it succeeded, and the first recorded outcome wins. The
//! source group's leader coordinates the move ([`coordinator`]); a new leader restarts it. A group releases, acquires or
//! reclaims a stream only as the metadata record dictates, so two groups never both own it. Steps carry the move's number, and
//! those of another move have no effect.

mod drive;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use crate::Streams;
use crate::command::{Command, Outcome, Step, StreamId};
use crate::error::Error;
use crate::machine::{Passage, View};
use crate::meta::Placed;
use crate::metadata::cluster::LEADER_PATIENCE;
use crate::proposer::{Answer, Door};
use crate::replicas::lane::Lane;

/// Interval between checks of moving streams when no change is signalled.
const LOOK: Duration = Duration::from_secs(1);

/// Delay before retrying a failed step.
const AGAIN: Duration = Duration::from_millis(50);

/// Time for which the source keeps a moved stream's frozen copy. Nodes with stale metadata then get "moving" instead of "not
/// found".
const FAREWELL: Duration = Duration::from_secs(2);

/// A stream that is entering or leaving a group, with its move state there.
type OnItsWay = (StreamId, Passage);

impl Streams {
    /// In a cluster, spawns the leader's task that manages moves into and out of the group.
    pub(crate) fn keep_moving(self: &Arc<Self>, lane: &Arc<Lane>) -> Option<JoinHandle<()>> {
        self.peers.as_ref()?;
        let (streams, lane) = (Arc::downgrade(self), Arc::clone(lane));
        Some(tokio::spawn(async move {
            let mut drives = Drives::default();
            loop {
                let Some(streams) = streams.upgrade() else { return };
                let changed = streams.moves_changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                let is_done = streams.look_after_moves(&lane, &mut drives).await;
                let wait = if is_done { LOOK } else { AGAIN };
                tokio::select! {
                    () = changed => {}
                    () = tokio::time::sleep(wait) => {}
                    () = drives.one_ended() => {}
                }
            }
        }))
    }

    /// Advances each of the group's moves by one step. Returns false if a step failed.
    async fn look_after_moves(self: &Arc<Self>, lane: &Arc<Lane>, drives: &mut Drives) -> bool {
        // Read the group's state before the metadata, so that the metadata is at least as new.
        let on_their_way = on_their_way(lane);
        let leaves = |placed: &&Arc<Placed>| placed.group == lane.number();
        let leaving = || -> Vec<Arc<Placed>> {
            self.meta
                .with(|names| names.moving().filter(leaves).cloned().collect())
        };
        if on_their_way.is_empty() && leaving().is_empty() {
            return true;
        }
        if self.barrier().await.is_err() {
            return false;
        }
        let mut is_done = true;
        drives.left.retain(|left, _| on_their_way.contains(left));
        for (stream, passage) in on_their_way {
            let placed = self.meta.with(|names| names.get(stream));
            let Some((number, step)) = placed.and_then(|placed| fate(passage, &placed, lane.number())) else {
                continue;
            };
            let has_left = step == Step::Forget && passage == Passage::Frozen(number);
            if !has_left || drives.has_said_farewell((stream, passage)) {
                is_done &= self.take_step(lane, stream, number, step).await;
            }
        }
        for placed in leaving() {
            if let Some((number, to)) = placed.moves.current() {
                drives.begin((placed.id, number), || {
                    Arc::clone(self).drive(Arc::clone(lane), placed.id, (number, to))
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
    pub(crate) async fn command(&self, stream: StreamId, command: &Command) -> Result<Outcome, Error> {
        self.submit(stream, |door| door.submit([command])).await
    }

    /// Like [`command`](Self::command), with a closure that submits the single command.
    pub(crate) async fn submit(
        &self,
        stream: StreamId,
        submit: impl Fn(&Door) -> oneshot::Receiver<Answer>,
    ) -> Result<Outcome, Error> {
        let until = Instant::now() + LEADER_PATIENCE;
        loop {
            let placed = self.meta.with(|names| names.get(stream));
            let placed = placed.ok_or(Error::StreamNotFound)?;
            let entrance = self.lanes.entrance(placed.group).ok_or(Error::NotAvailable)?;
            match Door::outcome(submit(&entrance.door)).await? {
                Outcome::Refused(Error::Moving) if Instant::now() < until => self.await_move().await,
                Outcome::Refused(Error::Moving) => return Err(Error::NotAvailable),
                // The stream may have moved since it was looked up.
                Outcome::Refused(Error::StreamNotFound) if self.peers.is_some() && Instant::now() < until => {
                    self.barrier().await?;
                    let now = self.meta.with(|names| names.get(stream));
                    if now.is_none_or(|now| now.group == placed.group) {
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
            () = tokio::time::sleep(AGAIN) => {}
        }
    }

    /// Takes a read barrier for a stream, even during a move. The returned replica has everything that any node acknowledged
    /// before the call.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: the group has no quorum, or the stream is now in a group without a local replica.
    pub(crate) async fn caught_up(
        &self,
        account: &str,
        stream: &str,
    ) -> Result<(Arc<Placed>, Arc<Lane>), Error> {
        let until = Instant::now() + LEADER_PATIENCE;
        loop {
            let (placed, lane) = self.locate(account, stream)?;
            self.confirm(&lane).await?;
            let passage = |view: &mut View| view.stream(placed.id).map(|stream| stream.passage);
            match lane.machine.with(passage) {
                Some(Passage::Here) => return Ok((placed, lane)),
                Some(Passage::Frozen(_)) => {
                    // The frozen copy is current until the metadata names the target, which acknowledges nothing before that.
                    self.barrier().await?;
                    let now = self.meta.with(|names| names.get(placed.id));
                    if now.is_some_and(|now| now.group == placed.group) {
                        return Ok((placed, lane));
                    }
                }
                None if self.peers.is_none() => return Err(Error::StreamNotFound),
                _ if Instant::now() >= until => return Err(Error::NotAvailable),
                _ => {
                    self.barrier().await?;
                    self.await_move().await;
                }
            }
        }
    }

    /// Like `locate`, but waits for the local replica to apply the end of the stream's last move. The metadata may name the new group
    /// before that, while this node still routes requests to itself as the leader of the old one.
    #[crate::boxed]
    pub(crate) async fn locate_arrived(
        &self,
        account: &str,
        stream: &str,
    ) -> Result<(Arc<Placed>, Arc<Lane>), Error> {
        let (placed, lane) = self.locate(account, stream)?;
        let came_by = placed.moves.came_by;
        let has_arrived = |view: &mut View| match view.stream(placed.id).map(|stream| stream.passage) {
            Some(Passage::Here) => true,
            Some(Passage::Frozen(number)) => number > came_by,
            _ => false,
        };
        if came_by == 0 || lane.machine.with(has_arrived) {
            return Ok((placed, lane));
        }
        self.caught_up(account, stream).await
    }

    async fn take_step(&self, lane: &Lane, stream: StreamId, number: u64, step: Step) -> bool {
        let command = Command::Moving { stream, number, step };
        match lane.door.call(&command).await {
            Ok(outcome) => {
                tracing::debug!(
                    group = lane.number(),
                    ?command,
                    ?outcome,
                    "stream move step applied"
                );
                true
            }
            Err(error) => {
                tracing::debug!(group = lane.number(), ?command, %error, "stream move step failed");
                false
            }
        }
    }
}

fn on_their_way(lane: &Lane) -> Vec<OnItsWay> {
    let all = |view: &mut View| {
        let away = view.streams().filter(|stream| !stream.is_here());
        away.map(|stream| (stream.id, stream.passage)).collect()
    };
    lane.machine.with(all)
}

/// Returns the step that a stream's metadata record requires of `group`. `None` means that there is nothing to do, or that it is
/// up to the move's coordinator.
fn fate(passage: Passage, placed: &Placed, group: u32) -> Option<(u64, Step)> {
    let current = placed.moves.current();
    let is_current = |number: u64| current.is_some_and(|(current, _)| current == number);
    match passage {
        Passage::Here => None,
        Passage::Frozen(number) if placed.group != group => Some((number, Step::Forget)),
        Passage::Frozen(number) if is_current(number) => None,
        Passage::Frozen(number) => Some((number, Step::Thaw)),
        Passage::Arriving(number) | Passage::Arrived(number) if is_current(number) => None,
        // `passage` was read before `placed`, so the rest of the move may have completed in between.
        Passage::Arriving(number) | Passage::Arrived(number)
            if placed.group == group && placed.moves.came_by == number =>
        {
            Some((number, Step::CutOver))
        }
        Passage::Arriving(number) | Passage::Arrived(number) => Some((number, Step::Forget)),
    }
}

/// The moves that this node coordinates for one group.
#[derive(Default)]
struct Drives {
    tasks: JoinSet<(StreamId, u64)>,
    all: BTreeSet<(StreamId, u64)>,
    /// Streams that have moved away, with the time at which that was first seen.
    left: HashMap<OnItsWay, Instant>,
}

impl Drives {
    fn begin<F>(&mut self, which: (StreamId, u64), drive: impl FnOnce() -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.all.insert(which) {
            let drive = drive();
            self.tasks.spawn(async move {
                drive.await;
                which
            });
        }
    }

    /// Whether a moved stream's source copy has been kept for [`SOURCE_RETENTION`]. The first call starts that period.
    fn has_said_farewell(&mut self, left: OnItsWay) -> bool {
        self.left.entry(left).or_insert_with(Instant::now).elapsed() >= FAREWELL
    }

    /// Waits until a coordinator task exits.
    async fn one_ended(&mut self) {
        match self.tasks.join_next().await {
            Some(Ok(which)) => drop(self.all.remove(&which)),
            // A task panicked. Forget all moves, so that the next pass restarts it.
            Some(Err(_)) => self.all.clear(),
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::StreamConfig;
    use crate::meta::Moves;

    fn placed(group: u32, begun: u64, to: Option<u32>, came_by: u64) -> Placed {
        Placed {
            id: StreamId(1),
            account: "A".into(),
            group,
            created_ns: 0,
            config: Arc::new(StreamConfig::default()),
            moves: Moves { begun, to, came_by },
        }
    }

    #[test]
    fn a_group_does_what_the_names_say() {
        let goes = placed(20, 3, Some(21), 2);
        let came = placed(21, 3, None, 3);
        let stayed = placed(20, 3, None, 2);
        for (passage, placed, group, expected) in [
            (Passage::Frozen(3), &goes, 20, None),
            (Passage::Arriving(3), &goes, 21, None),
            (Passage::Arrived(3), &goes, 21, None),
            (Passage::Frozen(3), &came, 20, Some((3, Step::Forget))),
            (Passage::Arrived(3), &came, 21, Some((3, Step::CutOver))),
            (Passage::Arriving(3), &came, 21, Some((3, Step::CutOver))),
            (Passage::Frozen(3), &stayed, 20, Some((3, Step::Thaw))),
            (Passage::Arrived(3), &stayed, 21, Some((3, Step::Forget))),
            (Passage::Arriving(3), &stayed, 21, Some((3, Step::Forget))),
            // Leftovers of earlier moves.
            (Passage::Frozen(2), &goes, 22, Some((2, Step::Forget))),
            (Passage::Arriving(1), &goes, 21, Some((1, Step::Forget))),
        ] {
            assert_eq!(fate(passage, placed, group), expected, "{passage:?} {placed:?}");
        }
    }
}
