//! Coordinates one move: copies the stream while it is online, then freezes it and copies the remainder.

use std::sync::Arc;
use std::time::Duration;

use mainstem_storage::Durability;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::RETRY_DELAY;
use crate::command::{Command, MoveStep, Outcome, StreamId};
use crate::error::Error;
use crate::machine::{Commands, MoveState, MsgIdWatermark, OutgoingMove, View};
use crate::meta::MetaCommand;
use crate::proposer::{ChunkResult, ProposalQueue};
use crate::replica_manager::replica::Replica;
use crate::{Streams, from_storage};

/// Approximate size of one submission to the target group. At most `MAX_PIECES_IN_FLIGHT` are outstanding.
const SUBMISSION_BYTES: usize = 60 << 10;
const MAX_PIECES_IN_FLIGHT: usize = 4;

/// The stream is frozen after a copy round shorter than this, or after `MAX_ROUNDS`. Messages that arrived during a short round
/// are quick to copy too, whatever their size and the link's speed.
const SHORT_ROUND_THRESHOLD: Duration = Duration::from_millis(100);
const MAX_ROUNDS: usize = 16;

/// Maximum time that a stream stays frozen before its move is aborted.
const MAX_FREEZE: Duration = Duration::from_secs(3);

/// Time without progress in the target group after which the move is aborted.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// Time that consumers get to commit their progress before the freeze, and the interval between checks.
const CONSUMER_FLUSH_TIMEOUT: Duration = Duration::from_millis(250);
const CONSUMER_FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The state of one move, on the source group's leader.
struct MoveCoordinator {
    streams: Arc<Streams>,
    source: Arc<Replica>,
    leaving: OutgoingMove,
    target_group: u32,
    /// Position up to which the target group already has the stream's deduplication message IDs.
    copied_ids: MsgIdWatermark,
    /// The source's count of interior deletions when the target last had all of them. `None` if it may lack any.
    removals: Option<u64>,
    /// The version of the stream's tiered storage rows that the target has.
    tier_version: Option<u64>,
    /// The stream's [last correction](View::last_correction_index) of timestamps when the copy began.
    correction_index: u64,
    /// Whether the target may have messages that an earlier leader copied.
    may_resume: bool,
    frozen_at: Option<Instant>,
    /// Time at which the target last accepted data.
    last_progress: Instant,
}

impl Streams {
    /// Coordinates a move until it completes or is aborted.
    pub(super) async fn coordinate_move(
        self: Arc<Self>,
        replica: Arc<Replica>,
        stream: StreamId,
        (number, to): (u64, u32),
    ) {
        let correction_index = replica.machine.with(|view| view.last_correction_index(stream));
        let mut coordinator = MoveCoordinator {
            streams: self,
            source: replica,
            leaving: OutgoingMove {
                stream,
                move_id: number,
            },
            target_group: to,
            copied_ids: MsgIdWatermark::default(),
            removals: None,
            tier_version: None,
            correction_index,
            may_resume: true,
            frozen_at: None,
            last_progress: Instant::now(),
        };
        tracing::info!(
            stream = stream.0,
            number,
            from = coordinator.source.number(),
            to,
            "moving stream"
        );
        while coordinator.is_in_progress() {
            let error = match coordinator.run().await {
                Ok(()) => return,
                Err(error) => error,
            };
            tracing::debug!(stream = stream.0, number, %error, "stream move is stalled");
            if coordinator.should_abort(&error) && coordinator.abort(&error).await {
                return;
            }
            if coordinator.source.durability == Durability::Memory {
                // A memory group may have restarted empty. It reports which messages it lacks, but not which IDs.
                coordinator.copied_ids = MsgIdWatermark::default();
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        // Another node ended the move, or the stream was deleted.
        coordinator
            .source
            .inbox
            .run(move |engine| engine.cancel_move_out(stream));
    }
}

impl MoveCoordinator {
    /// Whether the metadata still lists this move as in progress.
    fn is_in_progress(&self) -> bool {
        let record = self.streams.meta.with(|catalog| catalog.get(self.leaving.stream));
        let current = record.and_then(|record| record.moves.current());
        current == Some((self.leaving.move_id, self.target_group))
    }

    fn should_abort(&self, error: &Error) -> bool {
        let is_frozen_too_long = self.frozen_at.is_some_and(|since| since.elapsed() >= MAX_FREEZE);
        is_frozen_too_long || self.last_progress.elapsed() >= PROGRESS_TIMEOUT || *error == Error::BadRequest
    }

    /// Aborts the move, leaving the stream in the source group. Returns false if that could not be recorded.
    async fn abort(&self, error: &Error) -> bool {
        let OutgoingMove {
            stream,
            move_id: number,
        } = self.leaving;
        let ended = self.record_outcome(false).await;
        if ended.is_ok() {
            tracing::warn!(stream = stream.0, number, to = self.target_group, %error, "stream move aborted: placement is unchanged");
            self.source
                .inbox
                .run(move |engine| engine.cancel_move_out(stream));
            // If this fails, the group's move manager unfreezes the stream.
            let _ = self
                .propose_until_done(&self.source.proposals, &self.leaving.step(MoveStep::Thaw))
                .await;
        }
        ended.is_ok()
    }

    async fn record_outcome(&self, moved: bool) -> Result<(), Error> {
        let command = MetaCommand::EndMove {
            id: self.leaving.stream,
            move_id: self.leaving.move_id,
            moved,
        };
        self.streams.change_metadata(&command).await.map(drop)
    }

    async fn run(&mut self) -> Result<(), Error> {
        let queue = self.target_queue()?;
        if self.may_resume && self.correction_index > 0 {
            // What an earlier leader copied may predate any correction.
            if !self.is_online()
                || self
                    .prepare_target(&queue)
                    .await?
                    .is_none_or(|next| next > self.first_seq())
            {
                self.correction_index = 0;
            }
            self.may_resume = false;
        }
        self.check_timestamps()?;
        if self.is_online() {
            self.copy_online(&queue).await?;
            self.freeze().await?;
        }
        let frozen_at = *self.frozen_at.get_or_insert_with(Instant::now);
        let left = MAX_FREEZE.saturating_sub(frozen_at.elapsed());
        let finish = self.finish(&queue);
        tokio::time::timeout(left, finish)
            .await
            .map_err(|_| Error::NotAvailable)??;
        self.check_timestamps()?;
        self.record_outcome(true).await?;
        let frozen_for = frozen_at.elapsed();
        self.propose_until_done(&queue, &self.leaving.step(MoveStep::CutOver))
            .await?;
        tracing::info!(
            stream = self.leaving.stream.0,
            number = self.leaving.move_id,
            to = self.target_group,
            rested_ms = frozen_for.as_millis() as u64,
            "stream move completed"
        );
        Ok(())
    }

    /// Fails the move if the target may have timestamps that have since been corrected.
    fn check_timestamps(&self) -> Result<(), Error> {
        if self.inspect(|view, leaving| view.last_correction_index(leaving.stream)) <= self.correction_index {
            return Ok(());
        }
        tracing::warn!(
            stream = self.leaving.stream.0,
            "timestamps may have been corrected during the stream's move, so it must be copied again"
        );
        Err(Error::BadRequest)
    }

    /// Returns the target group's proposal queue.
    fn target_queue(&self) -> Result<Arc<ProposalQueue>, Error> {
        let ingress = self
            .streams
            .replicas
            .ingress(self.target_group)
            .ok_or(Error::NotAvailable)?;
        Ok(Arc::clone(&ingress.proposals))
    }

    fn is_online(&self) -> bool {
        self.inspect(|view, leaving| {
            view.stream(leaving.stream)
                .is_some_and(|stream| stream.is_resident())
        })
    }

    fn inspect<R>(&self, query: impl FnOnce(&mut View, OutgoingMove) -> R) -> R {
        self.source.machine.with(|view| query(view, self.leaving))
    }

    /// Copies the stream in rounds while it is online, until little remains.
    async fn copy_online(&mut self, queue: &ProposalQueue) -> Result<(), Error> {
        for round in 0..MAX_ROUNDS {
            let removals = self.interior_deletion_count();
            let next = self.prepare_target(queue).await?.unwrap_or_default();
            if round == 0 && next <= self.first_seq() {
                // Messages that are already deleted are never copied.
                self.removals = removals;
            }
            let last_seq =
                self.inspect(|view, leaving| view.stream(leaving.stream).map_or(0, |stream| stream.last_seq));
            let began = Instant::now();
            self.copy_messages(queue, next, last_seq).await?;
            if began.elapsed() < SHORT_ROUND_THRESHOLD {
                break;
            }
        }
        let mark = self.inspect(|view, leaving| view.msg_id_watermark(leaving.stream));
        self.copy_ids(queue).await?;
        self.copied_ids = mark;
        self.copy_tier_rows(queue).await?;
        self.copy_deletions(queue).await
    }

    /// Lets consumers commit their progress, then freezes the stream.
    async fn freeze(&mut self) -> Result<(), Error> {
        let stream = self.leaving.stream;
        self.source.inbox.run(move |engine| engine.begin_move_out(stream));
        let flushed = async {
            while !self.are_consumers_flushed().await {
                tokio::time::sleep(CONSUMER_FLUSH_POLL_INTERVAL).await;
            }
        };
        // After a timeout, uncommitted progress is lost, so the target may redeliver messages.
        let _ = tokio::time::timeout(CONSUMER_FLUSH_TIMEOUT, flushed).await;
        self.frozen_at = Some(Instant::now());
        self.propose_until_done(&self.source.proposals, &self.leaving.step(MoveStep::Freeze))
            .await
    }

    async fn are_consumers_flushed(&self) -> bool {
        let stream = self.leaving.stream;
        let (reply_tx, reply) = oneshot::channel();
        self.source.inbox.run(move |engine| {
            // The caller may have stopped waiting.
            let _ = reply_tx.send(engine.is_progress_committed(stream));
        });
        reply.await.unwrap_or(true)
    }

    /// Copies the remainder of the frozen stream, and has the target verify its copy.
    async fn finish(&mut self, queue: &ProposalQueue) -> Result<(), Error> {
        let frozen = Some(MoveState::Frozen(self.leaving.move_id));
        if self.inspect(|view, leaving| view.stream(leaving.stream).map(|stream| stream.move_state)) != frozen
        {
            return Err(Error::NotAvailable);
        }
        let Some(next) = self.prepare_target(queue).await? else {
            return Ok(());
        };
        self.copy_messages(queue, next, u64::MAX).await?;
        let up_to =
            self.inspect(|view, leaving| view.stream(leaving.stream).map_or(0, |stream| stream.last_seq));
        self.propose_until_done(queue, &self.leaving.step(MoveStep::Skip { up_to }))
            .await?;
        self.copy_ids(queue).await?;
        self.copy_deletions(queue).await?;
        self.propose_all(queue, self.inspect(|view, leaving| leaving.consumers(view)))
            .await?;
        let leaving = self.leaving;
        let mut next = Some(0);
        while let Some(from) = next {
            let (writers, resume_at) = self
                .source
                .lookup(|view| leaving.writers(view, from).map_err(from_storage))
                .await?;
            self.propose_all(queue, writers).await?;
            next = resume_at;
        }
        let marks = self
            .source
            .lookup(|view| leaving.forwarding_steps(view).map_err(from_storage))
            .await?;
        self.propose_all(queue, marks).await?;
        self.copy_tier_rows(queue).await?;
        let tier_state = self.inspect(|view, leaving| leaving.tier_state(view));
        self.propose_all(queue, Vec::from_iter(tier_state)).await?;
        let settle = self
            .inspect(|view, leaving| leaving.verify_step(view))
            .ok_or(Error::StreamNotFound)?;
        self.propose_until_done(queue, &settle).await
    }

    /// Creates the stream in the target group if necessary. Returns the next sequence that it lacks, or `None` if its copy is
    /// complete.
    async fn prepare_target(&mut self, queue: &ProposalQueue) -> Result<Option<u64>, Error> {
        let arrival = self
            .inspect(|view, leaving| view.prepare_step(leaving))
            .map_err(from_storage)?
            .ok_or(Error::StreamNotFound)?;
        loop {
            match queue.call(&arrival).await? {
                // The target is still releasing an earlier copy of the stream.
                Outcome::Partial { .. } => self.last_progress = Instant::now(),
                Outcome::Stored { seq } => return Ok(Some(seq + 1)),
                Outcome::Duplicate { .. } => return Ok(None),
                Outcome::Refused(error) => return Err(error),
                _ => return Err(Error::NotAvailable),
            }
        }
    }

    /// Copies the messages from `next` through at least `last_seq`, or until there are no more.
    async fn copy_messages(
        &mut self,
        queue: &ProposalQueue,
        mut next: u64,
        last_seq: u64,
    ) -> Result<(), Error> {
        while next <= last_seq {
            let mut replies = Vec::new();
            while replies.len() < MAX_PIECES_IN_FLIGHT {
                let leaving = self.leaving;
                let machine = Arc::clone(&self.source.machine);
                let read = move || leaving.messages(&machine, next, SUBMISSION_BYTES);
                let (commands, resume_at) = self.source.readers.run(read).await?.map_err(from_storage)?;
                next = resume_at;
                if commands.is_empty() {
                    break;
                }
                replies.push(submit(queue, commands));
            }
            if replies.is_empty() {
                return Ok(());
            }
            for reply in replies {
                check_accepted(reply).await?;
                self.last_progress = Instant::now();
            }
        }
        Ok(())
    }

    async fn copy_ids(&mut self, queue: &ProposalQueue) -> Result<(), Error> {
        let mark = self.copied_ids;
        let mut from = None;
        loop {
            let leaving = self.leaving;
            let begin = from.take();
            let query = |view: &mut View| {
                from.clone_from(&begin);
                leaving
                    .msg_ids(view, mark, &mut from, SUBMISSION_BYTES)
                    .map_err(from_storage)
            };
            let commands = self.source.lookup(query).await?;
            if !commands.is_empty() {
                check_accepted(submit(queue, commands)).await?;
                self.last_progress = Instant::now();
            }
            if from.is_none() {
                return Ok(());
            }
        }
    }

    /// Copies the rows that describe the stream's objects in tiered storage, unless the target has the current ones.
    async fn copy_tier_rows(&mut self, queue: &ProposalQueue) -> Result<(), Error> {
        let version = self.inspect(|view, leaving| view.tier_version(leaving.stream));
        let leaving = self.leaving;
        let mut from = None;
        while version != self.tier_version {
            let query = |view: &mut View| leaving.tier_rows(view, from.as_deref()).map_err(from_storage);
            let page = self.source.lookup(query).await?;
            self.propose_all(queue, page.commands).await?;
            from = page.next;
            if from.is_none() {
                self.tier_version = version;
            }
        }
        Ok(())
    }

    async fn copy_deletions(&mut self, queue: &ProposalQueue) -> Result<(), Error> {
        let known = self.removals;
        let removals = self.interior_deletion_count();
        let deletions = self
            .inspect(|view, leaving| leaving.deletions(view, known))
            .map_err(from_storage)?;
        self.propose_all(queue, deletions).await?;
        self.removals = removals;
        Ok(())
    }

    fn interior_deletion_count(&self) -> Option<u64> {
        self.inspect(|view, leaving| Some(view.stream(leaving.stream)?.interior_deletion_count()))
    }

    fn first_seq(&self) -> u64 {
        self.inspect(|view, leaving| {
            view.stream(leaving.stream)
                .map_or(0, |stream| stream.first_local_seq())
        })
    }

    /// Proposes commands in pipelined batches, repeating any that complete only partly.
    async fn propose_all(&mut self, queue: &ProposalQueue, commands: Vec<Command>) -> Result<(), Error> {
        let mut all = commands.into_iter().peekable();
        while all.peek().is_some() {
            let mut submitted = Vec::new();
            while submitted.len() < MAX_PIECES_IN_FLIGHT && all.peek().is_some() {
                let mut piece = Vec::new();
                let mut encoded = Commands::default();
                while encoded.bytes.len() < SUBMISSION_BYTES
                    && let Some(command) = all.next()
                {
                    encoded.push(|out| command.encode(out));
                    piece.push(command);
                }
                submitted.push((piece, submit(queue, encoded)));
            }
            for (piece, reply) in submitted {
                for (command, outcome) in piece.iter().zip(await_outcomes(reply).await?) {
                    match outcome {
                        Outcome::Refused(error) => return Err(error),
                        Outcome::Partial { .. } => self.propose_until_done(queue, command).await?,
                        _ => {}
                    }
                }
                self.last_progress = Instant::now();
            }
        }
        Ok(())
    }

    /// Repeats a command until it completes.
    async fn propose_until_done(&self, queue: &ProposalQueue, command: &Command) -> Result<(), Error> {
        loop {
            match queue.call(command).await? {
                Outcome::Partial { .. } => {}
                Outcome::Refused(error) => return Err(error),
                _ => return Ok(()),
            }
        }
    }
}

fn submit(queue: &ProposalQueue, commands: Commands) -> oneshot::Receiver<ChunkResult> {
    queue.submit_as_publishes(commands.bytes, commands.ends)
}

async fn await_outcomes(reply: oneshot::Receiver<ChunkResult>) -> Result<Vec<Outcome>, Error> {
    reply.await.map_err(|_| Error::OutcomeUnknown)?
}

/// Waits for a submission, and fails if any of its commands was refused.
async fn check_accepted(reply: oneshot::Receiver<ChunkResult>) -> Result<(), Error> {
    for outcome in await_outcomes(reply).await? {
        if let Outcome::Refused(error) = outcome {
            return Err(error);
        }
    }
    Ok(())
}
