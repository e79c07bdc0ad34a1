//! Reading the ready messages of a queue in delivery order, without delivering them.

use crate::api::consumer_queries::query_engine;
use crate::command::StreamId;
use crate::error::Error;
use crate::machine::{Position, View};
use crate::matching::Filters;
use crate::replica_manager::replica::Replica;
use crate::types::StoredMessage;
use crate::{Reads, from_storage};

/// Stored messages that one page examines.
const CANDIDATES_PER_PAGE: usize = 256;

/// A position in delivery order. The default is the head of the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeekCursor {
    /// Number of priorities already read, from the highest.
    pub rank: usize,
    pub seq: u64,
}

#[derive(Debug, Default)]
pub struct PeekPage {
    /// Each message, with whether its next delivery would be a redelivery. May be empty even before the end.
    pub messages: Vec<(StoredMessage, bool)>,
    /// `None` at the end of the queue.
    pub next: Option<PeekCursor>,
}

impl<'a> Reads<'a> {
    /// Returns up to `limit` ready messages, or about 512 KiB, starting at `from`. Only the queue's leader can answer.
    #[crate::boxed]
    pub async fn peek(
        self,
        account: &'a str,
        stream: &str,
        consumer: &str,
        from: PeekCursor,
        limit: usize,
    ) -> Result<PeekPage, Error> {
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        self.streams.cluster().replica_barrier(&replica).await?;
        let (consumer, _) = self
            .streams
            .consumers()
            .find_consumer(&replica, record.id, consumer)
            .ok_or(Error::ConsumerNotFound)?;
        let priority_subjects = self.streams.events.queues().priority_subjects(&record.config);
        let Some((rank, candidates)) = next_candidates(&replica, record.id, &priority_subjects, from).await?
        else {
            return Ok(PeekPage::default());
        };
        let mut last_seq = candidates.last().map_or(0, |last| last.seq);
        let key = (record.id, consumer);
        let ready = query_engine(&replica, move |engine| engine.ready_among(key, candidates)).await??;
        let positions: Vec<Position> = ready.iter().map(|(position, _)| *position).collect();
        let loaded = replica.load(&positions).await?;
        if let Some(unread) = positions.get(loaded.len()) {
            last_seq = unread.seq - 1;
        }

        let max_age_ns = self
            .streams
            .events
            .queues()
            .queue_policy(&record.config)
            .max_age_ns;
        let now_ns = self.streams.clock.wall_ns();
        // An expired message is removed only when it reaches the head.
        let is_expired = |message: &StoredMessage| {
            let mut limits = self
                .streams
                .events
                .queues()
                .message_ttl_ns(&message.headers)
                .into_iter()
                .chain(max_age_ns);
            limits.any(|life_ns| now_ns.saturating_sub(message.timestamp_ns) >= life_ns)
        };
        // The lowest priority has no filter, so it also matches the messages of higher ones.
        let is_repeated = |message: &StoredMessage| {
            rank == priority_subjects.len()
                && priority_subjects
                    .iter()
                    .any(|subject| subject.as_bytes() == message.subject)
        };
        let messages: Vec<(StoredMessage, bool)> = loaded
            .into_iter()
            .zip(ready)
            .filter_map(|(loaded, (_, redelivered))| Some((loaded.into_message()?, redelivered)))
            .filter(|(message, _)| !is_expired(message) && !is_repeated(message))
            .take(limit)
            .collect();
        if let Some((last, _)) = messages.last().filter(|_| messages.len() == limit) {
            last_seq = last.seq;
        }
        let next = Some(PeekCursor {
            rank,
            seq: last_seq + 1,
        });
        Ok(PeekPage { messages, next })
    }
}

/// Returns the next stored messages of the highest remaining priority that has any, with that priority's rank.
async fn next_candidates(
    replica: &Replica,
    stream: StreamId,
    priority_subjects: &[Box<str>],
    from: PeekCursor,
) -> Result<Option<(usize, Vec<Position>)>, Error> {
    for rank in from.rank..=priority_subjects.len() {
        let filters = priority_subjects
            .get(rank)
            .map_or_else(Filters::all, |subject| Filters::new([&**subject]));
        let start = if rank == from.rank { from.seq.max(1) } else { 1 };
        let query = |view: &mut View| {
            let mut found = Vec::new();
            if start <= view.stable_seq(stream) {
                view.next_matches(stream, &filters, start, CANDIDATES_PER_PAGE, &mut found)
                    .map_err(from_storage)?;
            }
            Ok(found)
        };
        let found = replica.lookup(query).await?;
        if !found.is_empty() {
            return Ok(Some((rank, found)));
        }
    }
    Ok(None)
}
