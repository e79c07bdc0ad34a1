//! Coordinates one move: copies the stream while it is online, then freezes it and copies the remainder.

use std::sync::Arc;
use std::time::Duration;

use mainstem_storage::Kept;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::AGAIN;
use crate::command::{Command, Outcome, Step, StreamId};
use crate::error::Error;
use crate::machine::{Commands, IdMark, Leaving, Passage, View};
use crate::meta::MetaCommand;
use crate::proposer::{Answer, Door};
use crate::replicas::lane::Lane;
use crate::{Streams, from_storage};

/// Size of one submission to the target group, and the number of them in flight.
const PIECE_BYTES: usize = 60 << 10;
const PIECES: usize = 4;

/// The stream is frozen after a round of copying that was this quick, or after this many rounds. What arrived during a quick round
/// is quick to copy too, whatever the size of the messages and the rate of the link.
const QUICK_ROUND: Duration = Duration::from_millis(100);
const ROUNDS: usize = 16;

/// Maximum time that a stream stays frozen before its move is aborted.
const REST: Duration = Duration::from_secs(3);

/// Time without progress in the target group after which the move is aborted.
const PATIENCE: Duration = Duration::from_secs(30);

/// Time that consumers get to commit their progress before the freeze, and the interval between checks.
const LAST_WORDS: Duration = Duration::from_millis(250);
const WORDS_LOOK: Duration = Duration::from_millis(2);

/// The state of one move, on the source group's leader.
struct Drive {
    streams: Arc<Streams>,
    lane: Arc<Lane>,
    leaving: Leaving,
    to: u32,
    /// Marks the message IDs that the target already has.
    ids: IdMark,
    /// The source's count of interior deletions when the target last had all of them. `None` if it may lack any.
    removals: Option<u64>,
    rests: Option<Instant>,
    /// Time at which the target last accepted data.
    progress: Instant,
}

impl Streams {
    /// Coordinates a move until it completes or is aborted.
    pub(super) async fn drive(self: Arc<Self>, lane: Arc<Lane>, stream: StreamId, (number, to): (u64, u32)) {
        let mut drive = Drive {
            streams: self,
            lane,
            leaving: Leaving { stream, number },
            to,
            ids: IdMark::default(),
            removals: None,
            rests: None,
            progress: Instant::now(),
        };
        tracing::info!(
            stream = stream.0,
            number,
            from = drive.lane.number(),
            to,
            "moving stream"
        );
        while drive.is_wanted() {
            let error = match drive.run().await {
                Ok(()) => return,
                Err(error) => error,
            };
            tracing::debug!(stream = stream.0, number, %error, "stream move is stalled");
            if drive.is_hopeless(&error) && drive.give_up(&error).await {
                return;
            }
            if drive.lane.kept == Kept::Memory {
                // A memory group may have restarted empty. It reports which messages it lacks, but not which IDs.
                drive.ids = IdMark::default();
            }
            tokio::time::sleep(AGAIN).await;
        }
        // Another node ended the move, or the stream was deleted.
        drive.lane.desk.run(move |engine| engine.stay(stream));
    }
}

impl Drive {
    /// Whether the metadata still lists this move as in progress.
    fn is_wanted(&self) -> bool {
        let placed = self.streams.meta.with(|names| names.get(self.leaving.stream));
        let current = placed.and_then(|placed| placed.moves.current());
        current == Some((self.leaving.number, self.to))
    }

    fn is_hopeless(&self, error: &Error) -> bool {
        let rests_too_long = self.rests.is_some_and(|since| since.elapsed() >= REST);
        rests_too_long || self.progress.elapsed() >= PATIENCE || *error == Error::BadRequest
    }

    /// Aborts the move, leaving the stream in the source group. Returns false if that could not be recorded.
    async fn give_up(&self, error: &Error) -> bool {
        let Leaving { stream, number } = self.leaving;
        let ended = self.end(false).await;
        if ended.is_ok() {
            tracing::warn!(stream = stream.0, number, to = self.to, %error, "stream move aborted: placement is unchanged");
            self.lane.desk.run(move |engine| engine.stay(stream));
            // If this fails, the group's move manager unfreezes the stream.
            let _ = self.tell(&self.lane.door, &self.leaving.step(Step::Thaw)).await;
        }
        ended.is_ok()
    }

    async fn end(&self, moved: bool) -> Result<(), Error> {
        let command = MetaCommand::EndMove {
            id: self.leaving.stream,
            number: self.leaving.number,
            moved,
        };
        self.streams.change_names(&command).await.map(drop)
    }

    async fn run(&mut self) -> Result<(), Error> {
        let door = self.door()?;
        if self.is_at_work() {
            self.copy_at_work(&door).await?;
            self.rest().await?;
        }
        let rests = *self.rests.get_or_insert_with(Instant::now);
        let left = REST.saturating_sub(rests.elapsed());
        let finish = self.finish(&door);
        tokio::time::timeout(left, finish)
            .await
            .map_err(|_| Error::NotAvailable)??;
        self.end(true).await?;
        let taken = rests.elapsed();
        self.tell(&door, &self.leaving.step(Step::CutOver)).await?;
        tracing::info!(
            stream = self.leaving.stream.0,
            number = self.leaving.number,
            to = self.to,
            rested_ms = taken.as_millis() as u64,
            "stream move completed"
        );
        Ok(())
    }

    /// Returns the target group's proposal queue.
    fn door(&self) -> Result<Arc<Door>, Error> {
        let entrance = self.streams.lanes.entrance(self.to).ok_or(Error::NotAvailable)?;
        Ok(Arc::clone(&entrance.door))
    }

    fn is_at_work(&self) -> bool {
        self.look(|view, leaving| view.stream(leaving.stream).is_some_and(|stream| stream.is_here()))
    }

    fn look<R>(&self, look: impl FnOnce(&mut View, Leaving) -> R) -> R {
        self.lane.machine.with(|view| look(view, self.leaving))
    }

    /// Copies the stream in rounds while it is online, until little remains.
    async fn copy_at_work(&mut self, door: &Door) -> Result<(), Error> {
        for round in 0..ROUNDS {
            let removals = self.removals_inside();
            let next = self.arrive(door).await?.unwrap_or_default();
            if round == 0 && next <= self.first_seq() {
                // Messages that are already deleted are never copied.
                self.removals = removals;
            }
            let last_seq =
                self.look(|view, leaving| view.stream(leaving.stream).map_or(0, |stream| stream.last_seq));
            let began = Instant::now();
            self.copy_messages(door, next, last_seq).await?;
            if began.elapsed() < QUICK_ROUND {
                break;
            }
        }
        let mark = self.look(|view, leaving| view.id_mark(leaving.stream));
        self.copy_ids(door).await?;
        self.ids = mark;
        self.copy_gone(door).await
    }

    /// Lets consumers commit their progress, then freezes the stream.
    async fn rest(&mut self) -> Result<(), Error> {
        let stream = self.leaving.stream;
        self.lane.desk.run(move |engine| engine.leave(stream));
        let last_words = async {
            while !self.has_said_all().await {
                tokio::time::sleep(WORDS_LOOK).await;
            }
        };
        // After a timeout, uncommitted progress is lost, so the target may redeliver messages.
        let _ = tokio::time::timeout(LAST_WORDS, last_words).await;
        self.rests = Some(Instant::now());
        self.tell(&self.lane.door, &self.leaving.step(Step::Freeze)).await
    }

    async fn has_said_all(&self) -> bool {
        let stream = self.leaving.stream;
        let (tell, told) = oneshot::channel();
        self.lane.desk.run(move |engine| {
            // The caller may have stopped waiting.
            let _ = tell.send(engine.has_said_all(stream));
        });
        told.await.unwrap_or(true)
    }

    /// Copies the remainder of the frozen stream, and has the target verify its copy.
    async fn finish(&mut self, door: &Door) -> Result<(), Error> {
        let frozen = Some(Passage::Frozen(self.leaving.number));
        if self.look(|view, leaving| view.stream(leaving.stream).map(|stream| stream.passage)) != frozen {
            return Err(Error::NotAvailable);
        }
        let Some(next) = self.arrive(door).await? else {
            return Ok(());
        };
        self.copy_messages(door, next, u64::MAX).await?;
        let up_to =
            self.look(|view, leaving| view.stream(leaving.stream).map_or(0, |stream| stream.last_seq));
        self.tell(door, &self.leaving.step(Step::Skip { up_to })).await?;
        self.copy_ids(door).await?;
        self.copy_gone(door).await?;
        self.give(door, self.look(|view, leaving| leaving.consumers(view)))
            .await?;
        let (leaving, mut next) = (self.leaving, Some(0));
        while let Some(from) = next {
            let (writers, then) = self
                .lane
                .look(|view| leaving.writers(view, from).map_err(from_storage))
                .await?;
            self.give(door, writers).await?;
            next = then;
        }
        let marks = self
            .lane
            .look(|view| leaving.marks(view).map_err(from_storage))
            .await?;
        self.give(door, marks).await?;
        let settle = self
            .look(|view, leaving| leaving.settle(view))
            .ok_or(Error::StreamNotFound)?;
        self.tell(door, &settle).await
    }

    /// Creates the stream in the target group if necessary. Returns the next sequence that it lacks, or `None` if its copy is
    /// complete.
    async fn arrive(&mut self, door: &Door) -> Result<Option<u64>, Error> {
        let arrival = self
            .look(|view, leaving| view.arrival(leaving))
            .map_err(from_storage)?
            .ok_or(Error::StreamNotFound)?;
        match door.call(&arrival).await? {
            Outcome::Stored { seq } => Ok(Some(seq + 1)),
            Outcome::Duplicate { .. } => Ok(None),
            Outcome::Refused(error) => Err(error),
            _ => Err(Error::NotAvailable),
        }
    }

    /// Copies the messages from `next` through at least `last_seq`, or until there are no more.
    async fn copy_messages(&mut self, door: &Door, mut next: u64, last_seq: u64) -> Result<(), Error> {
        while next <= last_seq {
            let mut answers = Vec::new();
            while answers.len() < PIECES {
                let (leaving, machine) = (self.leaving, Arc::clone(&self.lane.machine));
                let read = move || leaving.messages(&machine, next, PIECE_BYTES);
                let (commands, behind) = self.lane.readers.ask(read).await?.map_err(from_storage)?;
                next = behind;
                if commands.is_empty() {
                    break;
                }
                answers.push(submit(door, commands));
            }
            if answers.is_empty() {
                return Ok(());
            }
            for answer in answers {
                taken(answer).await?;
                self.progress = Instant::now();
            }
        }
        Ok(())
    }

    async fn copy_ids(&mut self, door: &Door) -> Result<(), Error> {
        let (mark, mut from) = (self.ids, None);
        loop {
            let (leaving, begin) = (self.leaving, from.take());
            let look = |view: &mut View| {
                from.clone_from(&begin);
                leaving
                    .ids(view, mark, &mut from, PIECE_BYTES)
                    .map_err(from_storage)
            };
            let commands = self.lane.look(look).await?;
            if !commands.is_empty() {
                taken(submit(door, commands)).await?;
                self.progress = Instant::now();
            }
            if from.is_none() {
                return Ok(());
            }
        }
    }

    async fn copy_gone(&mut self, door: &Door) -> Result<(), Error> {
        let (known, removals) = (self.removals, self.removals_inside());
        let gone = self
            .look(|view, leaving| leaving.gone(view, known))
            .map_err(from_storage)?;
        self.give(door, gone).await?;
        self.removals = removals;
        Ok(())
    }

    fn removals_inside(&self) -> Option<u64> {
        self.look(|view, leaving| Some(view.stream(leaving.stream)?.removals_inside()))
    }

    fn first_seq(&self) -> u64 {
        self.look(|view, leaving| view.stream(leaving.stream).map_or(0, |stream| stream.first_seq))
    }

    /// Proposes commands in pipelined batches, repeating any that complete only partly.
    async fn give(&mut self, door: &Door, commands: Vec<Command>) -> Result<(), Error> {
        let mut all = commands.into_iter().peekable();
        while all.peek().is_some() {
            let mut given = Vec::new();
            while given.len() < PIECES && all.peek().is_some() {
                let (mut piece, mut encoded) = (Vec::new(), Commands::default());
                while encoded.bytes.len() < PIECE_BYTES
                    && let Some(command) = all.next()
                {
                    encoded.push(|out| command.encode(out));
                    piece.push(command);
                }
                given.push((piece, submit(door, encoded)));
            }
            for (piece, answer) in given {
                for (command, outcome) in piece.iter().zip(outcomes(answer).await?) {
                    match outcome {
                        Outcome::Refused(error) => return Err(error),
                        Outcome::Partly { .. } => self.tell(door, command).await?,
                        _ => {}
                    }
                }
                self.progress = Instant::now();
            }
        }
        Ok(())
    }

    /// Repeats a command until it completes.
    async fn tell(&self, door: &Door, command: &Command) -> Result<(), Error> {
        loop {
            match door.call(command).await? {
                Outcome::Partly { .. } => {}
                Outcome::Refused(error) => return Err(error),
                _ => return Ok(()),
            }
        }
    }
}

fn submit(door: &Door, commands: Commands) -> oneshot::Receiver<Answer> {
    door.submit_stored(commands.bytes, commands.ends)
}

async fn outcomes(answer: oneshot::Receiver<Answer>) -> Result<Vec<Outcome>, Error> {
    answer.await.map_err(|_| Error::OutcomeUnknown)?
}

/// Waits for a submission, and fails if any of its commands was refused.
async fn taken(answer: oneshot::Receiver<Answer>) -> Result<(), Error> {
    for outcome in outcomes(answer).await? {
        if let Outcome::Refused(error) = outcome {
            return Err(error);
        }
    }
    Ok(())
}
