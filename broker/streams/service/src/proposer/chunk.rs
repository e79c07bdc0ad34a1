//! Commands that were handed over together, and who waits for their outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::oneshot;

use super::Pipeline;
use super::tickets::Publishers;
use crate::command::share::{is_share, nth, select};
use crate::command::{Group, Outcome, StreamId};
use crate::error::Error;

/// What a caller is told: the outcome of each of its commands, or why there is none.
pub(crate) type Answer = Result<Vec<Outcome>, Error>;

/// What a chunk costs beside its commands.
const CHUNK_BYTES: usize = 256;

/// What a command costs beside its bytes: its end, and who waits for it.
const COMMAND_BYTES: usize = 64;

/// Encoded commands, one after the other.
pub(crate) struct Chunk {
    commands: Vec<u8>,
    /// Where each command ends.
    ends: Vec<u32>,
    /// A full disk refuses it, as clients published it.
    published: bool,
    /// Where it may be proposed.
    scope: Scope,
    /// What came before it, if that has to be stored first: something of it was refused.
    is_broken: Option<Arc<AtomicBool>>,
    waiters: Waiters,
}

/// Where a chunk may be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// By the node that leads.
    Anywhere,
    /// By this node, if it leads: another one forwarded it, and it goes no further.
    Here,
    /// By this node, while it leads in this term.
    Term(u64),
}

/// Who waits for the outcomes of a chunk.
pub(crate) enum Waiters {
    /// Clients of this node that publish.
    Publishers(Publishers),
    /// One caller for all commands.
    Caller {
        tell: oneshot::Sender<Answer>,
        count: usize,
    },
}

impl Chunk {
    /// Commands of one caller, to be applied in one entry.
    pub(crate) fn of_caller(commands: Vec<u8>, ends: Vec<u32>, tell: oneshot::Sender<Answer>) -> Self {
        Self {
            scope: Scope::Anywhere,
            ..Self::of_node(commands, ends, false, tell)
        }
    }

    /// Commands that another node forwards, to be applied in one entry.
    pub(crate) fn of_node(
        commands: Vec<u8>,
        ends: Vec<u32>,
        published: bool,
        tell: oneshot::Sender<Answer>,
    ) -> Self {
        let count = ends.len();
        Self {
            commands,
            ends,
            published,
            scope: Scope::Here,
            is_broken: None,
            waiters: Waiters::Caller { tell, count },
        }
    }

    /// Publishes, and who waits for each of them.
    pub(super) fn of_publishers(commands: Vec<u8>, ends: Vec<u32>, publishers: Publishers) -> Self {
        debug_assert_eq!(ends.len(), publishers.len());
        Self {
            commands,
            ends,
            published: true,
            scope: Scope::Anywhere,
            is_broken: None,
            waiters: Waiters::Publishers(publishers),
        }
    }

    /// A full disk refuses it, as if clients published it.
    pub(crate) fn like_published(mut self) -> Self {
        self.published = true;
        self
    }

    /// A full disk does not refuse it: it lets messages be removed.
    pub(super) fn making_room(mut self) -> Self {
        self.published = false;
        self
    }

    /// Clients of this node publish to one of these streams with it.
    pub(super) fn has_any(&self, mut is_wanted: impl FnMut(StreamId) -> bool) -> bool {
        match &self.waiters {
            Waiters::Publishers(publishers) => publishers.streams().any(&mut is_wanted),
            Waiters::Caller { .. } => false,
        }
    }

    /// Takes out what clients publish to wanted streams: chunks in the order of their commands, each of one of these streams, or
    /// of none.
    pub(super) fn part(self, is_wanted: impl Fn(StreamId) -> bool) -> Vec<(Option<StreamId>, Self)> {
        let Waiters::Publishers(publishers) = &self.waiters else {
            return vec![(None, self)];
        };
        let mut first = 0;
        let of_wanted = publishers.split(|stream| Some(stream).filter(|stream| is_wanted(*stream)));
        let parts = of_wanted.into_iter().map(|(stream, publishers)| {
            let (commands, ends) = select(first..first + publishers.len(), |at| self.command(at));
            let chunk = Self {
                published: self.published,
                ..Self::of_publishers(commands, ends, publishers)
            };
            first += chunk.len();
            (stream, chunk)
        });
        parts.collect()
    }

    /// The chunk without its first `count` commands, whose waiters were taken already.
    pub(crate) fn without(self, count: usize) -> Self {
        if count == 0 {
            return self;
        }
        let (commands, ends) = self.range(count, self.len() - count);
        Self {
            commands: commands.to_vec(),
            ends: ends.collect(),
            ..self
        }
    }

    /// What it costs to keep it.
    pub(crate) fn bytes(&self) -> usize {
        CHUNK_BYTES + self.commands.len() + self.ends.len() * COMMAND_BYTES
    }

    /// How many commands from `from` on fit into `room` bytes; at least one, and all that share a message or a group with the last.
    pub(crate) fn fitting(&self, from: usize, room: usize) -> usize {
        let start = self.start(from);
        let fitting = self.ends[from..].partition_point(|&end| end as usize - start <= room);
        let group_end = |at: usize| Some(at + 1 + Group::of(self.command(from + at)?)?.1.count as usize);
        if from + fitting < self.len()
            && let Some(end) = (0..fitting.max(1)).rev().find_map(group_end)
            && end > fitting
        {
            return end;
        }
        let behind = (from + fitting.max(1)..).map_while(|at| self.command(at));
        fitting.max(1) + behind.take_while(|command| is_share(command)).count()
    }

    fn command(&self, number: usize) -> Option<&[u8]> {
        nth(&self.commands, &self.ends, number)
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// A full disk refuses it.
    pub(crate) fn is_published(&self) -> bool {
        self.published
    }

    /// The chunk may be proposed while this node leads in `term` only.
    pub(crate) fn in_term(mut self, term: u64) -> Self {
        self.scope = Scope::Term(term);
        self
    }

    /// It is refused if something was that came before it.
    pub(crate) fn behind(mut self, is_broken: &Arc<AtomicBool>) -> Self {
        self.is_broken = Some(Arc::clone(is_broken));
        self
    }

    /// The chunk is for the node that leads, whichever that is.
    pub(crate) fn may_be_forwarded(&self) -> bool {
        self.scope == Scope::Anywhere
    }

    /// This node, which leads in `term`, may propose it.
    pub(crate) fn may_be_proposed_in(&self, term: u64) -> bool {
        let is_broken = self.is_broken.as_ref();
        !is_broken.is_some_and(|is_broken| is_broken.load(Ordering::Relaxed))
            && match self.scope {
                Scope::Term(only) => only == term,
                Scope::Anywhere | Scope::Here => true,
            }
    }

    pub(super) fn has_broken_pipeline(&self) -> bool {
        matches!(&self.waiters, Waiters::Publishers(publishers) if publishers.pipeline().is_some_and(Pipeline::is_broken))
    }

    /// A caller's commands stay together.
    pub(crate) fn may_be_cut(&self) -> bool {
        matches!(self.waiters, Waiters::Publishers { .. })
    }

    /// `count` commands from number `from` on, and where each of them ends.
    pub(super) fn range(&self, from: usize, count: usize) -> (&[u8], impl Iterator<Item = u32>) {
        let start = self.start(from);
        let ends = &self.ends[from..from + count];
        let end = ends.last().map_or(start, |end| *end as usize);
        let ends = ends.iter().map(move |end| end - start as u32);
        (&self.commands[start..end], ends)
    }

    /// Takes those who wait for the next `count` commands; each waiter is taken once.
    pub(crate) fn take_waiters(&mut self, count: usize) -> Waiters {
        match &mut self.waiters {
            Waiters::Publishers(publishers) => Waiters::Publishers(publishers.take(count)),
            Waiters::Caller { .. } => {
                let (nobody, _) = oneshot::channel();
                let nothing = Waiters::Caller {
                    tell: nobody,
                    count: 0,
                };
                std::mem::replace(&mut self.waiters, nothing)
            }
        }
    }

    /// Those who are to be told that it is refused.
    pub(crate) fn into_waiters(self) -> Waiters {
        if let Some(is_broken) = &self.is_broken {
            is_broken.store(true, Ordering::Relaxed);
        }
        self.waiters
    }

    fn start(&self, number: usize) -> usize {
        match number {
            0 => 0,
            _ => self.ends[number - 1] as usize,
        }
    }
}

impl Waiters {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Publishers(publishers) => publishers.len(),
            Self::Caller { count, .. } => *count,
        }
    }
}
