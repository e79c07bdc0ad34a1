//! Chunks: commands that were submitted together, with the waiters for their outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::Pipeline;
use super::parts::{self, Splitter};
use super::tickets::Publishers;
use crate::command::share::{is_share, nth};
use crate::command::{Outcome, PublishGroup, StreamId};
use crate::error::Error;

/// The response to a caller: one outcome per command, or the error for all of them.
pub(crate) type ChunkResult = Result<Vec<Outcome>, Error>;

/// Memory overhead charged per chunk.
const CHUNK_OVERHEAD_BYTES: usize = 256;

/// Memory overhead charged per command, for its end offset and waiter.
const COMMAND_OVERHEAD_BYTES: usize = 64;

/// Concatenated encoded commands that were submitted together.
pub(crate) struct Chunk {
    commands: Bytes,
    /// End offset of each command.
    ends: Vec<u32>,
    /// The publish that the leading shares refer to, if the chunk is a [part](parts) that was separated from it.
    pub(super) shared_publish: Option<Arc<[u8]>>,
    /// Whether the chunk counts as client publishes, which a full disk refuses.
    is_client_publish: bool,
    scope: ProposalScope,
    /// Flag shared by chunks that must be stored in order. Set once one of them is refused, which refuses the rest.
    is_broken: Option<Arc<AtomicBool>>,
    waiters: Waiters,
}

/// A chunk that is being packed into entries.
pub(super) struct ChunkCursor {
    pub(super) chunk: Chunk,
    /// Index of the chunk's first command that is not yet in an entry.
    pub(super) from: usize,
}

impl ChunkCursor {
    pub(super) fn new(chunk: Chunk) -> Self {
        Self { chunk, from: 0 }
    }

    /// Returns the commands that are not yet in an entry, as a chunk of their own.
    pub(super) fn into_remainder(self) -> Chunk {
        self.chunk.skip_commands(self.from)
    }
}

/// Restricts the node and term in which a chunk may be proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProposalScope {
    /// Any leader; the chunk is forwarded if needed.
    Anywhere,
    /// Only this node, if it leads. The chunk was already forwarded once.
    Here,
    /// Only this node, while it leads in this term.
    Term(u64),
}

/// The recipients of a chunk's outcomes.
pub(crate) enum Waiters {
    /// Publishers connected to this node.
    Publishers(Publishers),
    /// One caller for all commands.
    Caller {
        reply: oneshot::Sender<ChunkResult>,
        count: usize,
    },
}

impl Chunk {
    /// Commands of one caller, to be applied in one entry.
    pub(crate) fn from_caller(
        commands: Vec<u8>,
        ends: Vec<u32>,
        reply: oneshot::Sender<ChunkResult>,
    ) -> Self {
        Self {
            scope: ProposalScope::Anywhere,
            ..Self::from_peer(commands, ends, false, reply)
        }
    }

    /// Commands that another node forwards, to be applied in one entry.
    pub(crate) fn from_peer(
        commands: Vec<u8>,
        ends: Vec<u32>,
        is_client_publish: bool,
        reply: oneshot::Sender<ChunkResult>,
    ) -> Self {
        let count = ends.len();
        Self {
            commands: commands.into(),
            ends,
            is_client_publish,
            scope: ProposalScope::Here,
            is_broken: None,
            shared_publish: None,
            waiters: Waiters::Caller { reply, count },
        }
    }

    /// Publishes with one ticket each.
    pub(super) fn from_publishers(commands: Vec<u8>, ends: Vec<u32>, publishers: Publishers) -> Self {
        debug_assert_eq!(ends.len(), publishers.len(), "each publish must have one ticket");
        Self {
            commands: commands.into(),
            ends,
            is_client_publish: true,
            scope: ProposalScope::Anywhere,
            is_broken: None,
            shared_publish: None,
            waiters: Waiters::Publishers(publishers),
        }
    }

    /// Makes a full disk refuse the chunk, like client publishes.
    pub(crate) fn treat_as_published(mut self) -> Self {
        self.is_client_publish = true;
        self
    }

    /// Exempts the chunk from the disk-full check, because it allows messages to be removed.
    pub(super) fn freeing_space(mut self) -> Self {
        self.is_client_publish = false;
        self
    }

    /// Whether the chunk has local publishes to a stream that satisfies `is_wanted`.
    pub(super) fn has_any(&self, mut is_wanted: impl FnMut(StreamId) -> bool) -> bool {
        match &self.waiters {
            Waiters::Publishers(publishers) => publishers.streams().any(&mut is_wanted),
            Waiters::Caller { .. } => false,
        }
    }

    /// Splits the chunk in command order. Each part has the local publishes to one stream that satisfies `is_wanted`, or to
    /// other streams (`None`).
    pub(super) fn split_by_stream(
        self,
        is_wanted: impl Fn(StreamId) -> bool,
    ) -> Vec<(Option<StreamId>, Self)> {
        let Waiters::Publishers(publishers) = &self.waiters else {
            return vec![(None, self)];
        };
        let mut splitter = Splitter::new(0, self.shared_publish.clone(), |at| self.command(at));
        let by_stream = publishers.split(|stream| is_wanted(stream).then_some(stream));
        let parts = by_stream.into_iter().map(|(stream, publishers)| {
            let chunk = Self {
                is_client_publish: self.is_client_publish,
                ..splitter.take(publishers)
            };
            (stream, chunk)
        });
        parts.collect()
    }

    /// Whether this chunk was split off directly after `previous`, and shares its last message.
    pub(super) fn continues(&self, previous: &Self) -> bool {
        self.shared_publish.is_some()
            && matches!(
                (&self.waiters, &previous.waiters),
                (Waiters::Publishers(own), Waiters::Publishers(previous)) if own.follows(previous)
            )
    }

    /// Appends parts, each of which [continues](Self::continues) the one before. The result contains all of its messages.
    pub(super) fn join(mut self, rest: &[Self]) -> Self {
        let (commands, ends) = parts::join(std::iter::once(&self).chain(rest));
        if let Waiters::Publishers(publishers) = &mut self.waiters {
            publishers.extend(rest.iter().map(Self::len).sum());
        }
        Self {
            commands: commands.into(),
            ends,
            shared_publish: None,
            ..self
        }
    }

    /// Drops the first `count` commands, whose waiters were already taken.
    fn skip_commands(self, count: usize) -> Self {
        debug_assert_eq!(
            count + self.waiters.len(),
            self.len(),
            "the remaining waiters must match the remaining commands"
        );
        if count == 0 {
            return self;
        }
        let (commands, ends) = self.range(count, self.len() - count);
        Self {
            commands: Bytes::copy_from_slice(commands),
            ends: ends.collect(),
            ..self
        }
    }

    /// The memory charged for the chunk. A shared publish is divided among the parts that still hold it.
    pub(crate) fn bytes(&self) -> usize {
        let shared = self
            .shared_publish
            .as_ref()
            .map_or(0, |publish| publish.len() / Arc::strong_count(publish));
        CHUNK_OVERHEAD_BYTES + shared + self.commands.len() + self.ends.len() * COMMAND_OVERHEAD_BYTES
    }

    /// Number of commands starting at `from` that fit into `max_bytes`. At least one, and extended so that no atomic batch
    /// (`Group`), and no message shared by several streams, is split.
    pub(crate) fn count_fitting(&self, from: usize, max_bytes: usize) -> usize {
        let start_offset = self.start_offset(from);
        let fitting = self.ends[from..].partition_point(|&end| end as usize - start_offset <= max_bytes);
        // If the limit falls inside an atomic batch, include the rest of that batch.
        let group_end =
            |at: usize| Some(at + 1 + PublishGroup::from_command(self.command(from + at)?)?.1.count as usize);
        if from + fitting < self.len()
            && let Some(end) = (0..fitting.max(1)).rev().find_map(group_end)
            && end > fitting
        {
            return end;
        }
        // A `Share` command refers to an earlier message, so it must be in the same entry.
        let following = (from + fitting.max(1)..).map_while(|at| self.command(at));
        fitting.max(1) + following.take_while(|command| is_share(command)).count()
    }

    pub(super) fn command(&self, ordinal: usize) -> Option<&[u8]> {
        nth(&self.commands, &self.ends, ordinal)
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether a full disk refuses the chunk.
    pub(crate) fn is_published(&self) -> bool {
        self.is_client_publish
    }

    /// Whether the chunk has publishes that were submitted on this node, and that any leader may store.
    pub(super) fn has_local_publishes(&self) -> bool {
        self.may_be_forwarded() && (self.is_client_publish || matches!(self.waiters, Waiters::Publishers(_)))
    }

    /// Restricts the chunk to this node's leadership in `term`.
    pub(crate) fn in_term(mut self, term: u64) -> Self {
        self.scope = ProposalScope::Term(term);
        self
    }

    /// Makes the chunk fail if an earlier chunk with the same flag was refused.
    pub(crate) fn chained(mut self, is_broken: &Arc<AtomicBool>) -> Self {
        self.is_broken = Some(Arc::clone(is_broken));
        self
    }

    /// Whether the chunk may be forwarded to another leader.
    pub(crate) fn may_be_forwarded(&self) -> bool {
        self.scope == ProposalScope::Anywhere
    }

    /// Whether this node, as the leader in `term`, may propose the chunk.
    pub(crate) fn may_be_proposed_in(&self, term: u64) -> bool {
        let is_broken = self.is_broken.as_ref();
        !is_broken.is_some_and(|is_broken| is_broken.load(Ordering::Relaxed))
            && match self.scope {
                ProposalScope::Term(only) => only == term,
                ProposalScope::Anywhere | ProposalScope::Here => true,
            }
    }

    pub(super) fn has_broken_pipeline(&self) -> bool {
        matches!(&self.waiters, Waiters::Publishers(publishers) if publishers.pipeline().is_some_and(Pipeline::is_broken))
    }

    /// Whether the chunk may span several entries. A caller's commands stay together.
    pub(crate) fn may_be_split(&self) -> bool {
        matches!(self.waiters, Waiters::Publishers { .. })
    }

    /// The bytes and relative end offsets of `count` commands starting at `from`.
    pub(super) fn range(&self, from: usize, count: usize) -> (&[u8], impl Iterator<Item = u32>) {
        let start_offset = self.start_offset(from);
        let ends = &self.ends[from..from + count];
        let end = ends.last().map_or(start_offset, |end| *end as usize);
        let ends = ends.iter().map(move |end| end - start_offset as u32);
        (&self.commands[start_offset..end], ends)
    }

    /// Like [`range`](Self::range), with the bytes in a buffer that can outlive the chunk.
    pub(super) fn shared_range(&self, from: usize, count: usize) -> (Bytes, impl Iterator<Item = u32>) {
        let (commands, ends) = self.range(from, count);
        (self.commands.slice_ref(commands), ends)
    }

    /// Takes the waiters of the next `count` commands. Each waiter is taken only once.
    pub(crate) fn take_waiters(&mut self, count: usize) -> Waiters {
        match &mut self.waiters {
            Waiters::Publishers(publishers) => Waiters::Publishers(publishers.take(count)),
            Waiters::Caller { .. } => {
                let (closed, _) = oneshot::channel();
                let placeholder = Waiters::Caller {
                    reply: closed,
                    count: 0,
                };
                std::mem::replace(&mut self.waiters, placeholder)
            }
        }
    }

    /// Returns the waiters of a refused chunk, and marks its successors as broken.
    pub(crate) fn into_waiters(self) -> Waiters {
        if let Some(is_broken) = &self.is_broken {
            is_broken.store(true, Ordering::Relaxed);
        }
        self.waiters
    }

    fn start_offset(&self, ordinal: usize) -> usize {
        match ordinal {
            0 => 0,
            _ => self.ends[ordinal - 1] as usize,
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
