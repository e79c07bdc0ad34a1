//! Opens a consumer of a remote origin at the first message that the destination lacks, or shortly before.

use mainstem_streams::command::SourceSeq;

use super::RemoteFeed;
use super::api::Start;
use super::consumer::Consumer;
use crate::sources::Sources;
use crate::sources::feed::FeedError;
use crate::sources::origin::Origin;

impl RemoteFeed {
    pub(super) async fn resume_mirror(
        &self,
        sources: &Sources,
        origin: &mut Origin<'_>,
        last: SourceSeq,
        timeout_ticks: u32,
    ) -> Result<Consumer<'_>, FeedError> {
        let start = match last.seq {
            0 => self.first_start(origin),
            seq => Start::Seq(seq.saturating_add(1)),
        };
        let mut consumer = Consumer::open(self, sources, start, timeout_ticks).await?;
        let changed = changed_creation_time(&mut consumer, origin, last, timeout_ticks).await?;
        if let Some(created_ns) = changed {
            if last.seq == 0 {
                origin.set_created(created_ns).await?;
            } else if consumer.info.is_durable && consumer.info.first_seq <= last.seq {
                // A mirror cannot store a message at a reused sequence, and acknowledging it would delete its only copy.
                return Err(FeedError::Interrupted(
                    "the origin was created again: create the mirror again too",
                ));
            } else {
                origin.replacement_created_ns = changed;
            }
        }
        Ok(consumer)
    }

    pub(super) async fn resume_source(
        &self,
        sources: &Sources,
        origin: &mut Origin<'_>,
        timeout_ticks: u32,
    ) -> Result<Consumer<'_>, FeedError> {
        let mark = origin.mark;
        // The first request must not name the mark: a replacement may make the consumer durable, and keep that start.
        let first_start = self.first_start(origin);
        let mut from_first = Consumer::open(self, sources, first_start, timeout_ticks).await?;
        let changed = changed_creation_time(&mut from_first, origin, mark, timeout_ticks).await?;
        let first_seq = from_first.info.first_seq;
        if from_first.info.is_durable || first_seq > mark.seq {
            check_replaced(origin, changed).await?;
            return Ok(from_first);
        }
        let stream_created_ns = from_first.info.stream_created_ns;
        drop(from_first);
        let open = |start| async move {
            let consumer = Consumer::open(self, sources, start, timeout_ticks).await?;
            if consumer.info.stream_created_ns == stream_created_ns {
                Ok(consumer)
            } else {
                Err(FeedError::Replaced)
            }
        };

        let mut from_mark = open(Start::Seq(mark.seq)).await?;
        // The next check needs a delivery, so update the lag of a blocked feed first.
        if let Some(fault) = self.blocking_fault() {
            self.report_contact(from_mark.pending.saturating_sub(1), Some(fault));
        }
        // A stream that has the last copied message is the same origin, even if it was migrated or restored.
        let found = from_mark.peek().await?;
        if found == Some(mark) {
            if let Some(created_ns) = changed {
                origin.set_created(created_ns).await?;
            }
            return Ok(from_mark);
        }
        let has_diverged =
            from_mark.info.first_seq < mark.seq || found.is_some_and(|found| found.seq == mark.seq);
        let is_clone = has_diverged && from_mark.info.is_stream_synced;
        drop(from_mark);
        check_replaced(origin, changed).await?;
        if origin.first_message.is_some_and(|first| first_seq <= first.seq)
            && let Some(message) = open(first_start).await?.peek().await?
        {
            origin.check_message(message).await?;
        }
        if is_clone {
            origin.switch_to_clone().await?;
        }

        // The origin has removed or lost the marked message. After a loss, it has newer messages at copied sequences.
        let next_seq = mark.seq.saturating_add(1);
        let mut resumed = open(Start::Time(mark.stored_ns)).await?;
        if resumed.info.first_seq > next_seq {
            drop(resumed);
            resumed = open(Start::Seq(next_seq)).await?;
        }
        if resumed.info.first_seq > first_seq {
            origin.warn_unverified(resumed.info.first_seq - 1);
        }
        Ok(resumed)
    }

    /// The configured start. It is limited to the mark, because raising it has no effect once a message is copied.
    fn first_start(&self, origin: &Origin<'_>) -> Start {
        let start = match self.source.opt_start_time_ns {
            Some(ns) if self.source.opt_start_seq == 0 => Start::Time(ns.max(0).unsigned_abs()),
            _ => Start::Seq(origin.start_seq()),
        };
        match start {
            _ if origin.mark.seq == 0 => start,
            Start::Seq(seq) => Start::Seq(seq.min(origin.mark.seq)),
            Start::Time(ns) => Start::Time(ns.min(origin.mark.stored_ns)),
        }
    }
}

/// Returns the creation time of the consumer's stream if it differs from the recorded one. Records the first one that it learns.
async fn changed_creation_time(
    consumer: &mut Consumer<'_>,
    origin: &mut Origin<'_>,
    mark: SourceSeq,
    timeout_ticks: u32,
) -> Result<Option<u64>, FeedError> {
    let reported = consumer.stream_created_ns(timeout_ticks).await;
    let Some(known) = origin.created_ns else {
        // A server further along the path may deny the request, which must not stop the copying.
        if let Ok(Some(created_ns)) = reported {
            origin.set_created(created_ns).await?;
        }
        return Ok(None);
    };
    let changed = reported?.filter(|created_ns| *created_ns != known);
    // A restore changes the creation time of the same origin, and so can a restart of nats-server 2.14 after an update.
    if let Some(created_ns) = changed
        && consumer.info.is_durable
        && consumer.redelivers(mark).await?
    {
        origin.set_created(created_ns).await?;
        return Err(FeedError::Interrupted("the origin's creation time has changed"));
    }
    Ok(changed)
}

/// Switches to the origin with a `changed` creation time, if there is one, and then ends the attempt.
async fn check_replaced(origin: &mut Origin<'_>, changed: Option<u64>) -> Result<(), FeedError> {
    let Some(created_ns) = changed else { return Ok(()) };
    origin.replace(created_ns).await?;
    Err(FeedError::Replaced)
}
