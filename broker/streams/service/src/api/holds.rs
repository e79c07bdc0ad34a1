//! The origin's side of mirrors and sources. They read the origin directly, and acknowledge copied messages through a *hold*: a
//! consumer that retains messages for them.

use std::sync::Arc;

use crate::command::{Command, Progress, SeqPair, StreamId};
use crate::config::ConsumerConfig;
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::View;
use crate::matching::Filters;
use crate::metadata::reconcile::into_result;
use crate::{Consumers, from_storage};

/// Maximum messages acknowledged by one command.
const MAX_ACKS_PER_COMMAND: usize = 2048;

impl<'a> Consumers<'a> {
    /// Creates a [hold consumer](ConsumerConfig::for_holder), which retains messages until a mirror or source has copied them,
    /// unless it exists.
    #[crate::boxed]
    pub async fn create_hold(
        self,
        stream: &'a StreamRef,
        config: ConsumerConfig,
        start_seq: u64,
    ) -> Result<(), Error> {
        if self
            .config(stream.account(), stream.name(), &config.name)
            .is_some()
        {
            return Ok(());
        }
        let consumer = stream.new_consumer_id(self.streams.clock.wall_ns() / 1000);
        let command = Command::CreateConsumer {
            stream: stream.id(),
            consumer,
            start_seq,
            config,
        };
        into_result(self.streams.propose_to_stream(stream.id(), &command).await?)
    }

    /// Returns a consumer's configuration and acknowledgement floor from the local replica.
    pub fn ack_floor(self, stream: &StreamRef, consumer: &str) -> Result<(Arc<ConsumerConfig>, u64), Error> {
        let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        let floor = |view: &mut View| {
            let consumer = view.stream(stream.id())?.consumer_named(consumer)?;
            Some((Arc::clone(&consumer.config), consumer.ack_floor.stream))
        };
        replica.machine.with(floor).ok_or(Error::ConsumerNotFound)
    }

    /// Acknowledges a consumer's messages up to a sequence, provided that it still has these filters.
    #[crate::boxed]
    pub async fn ack_up_to(
        self,
        stream: &'a StreamRef,
        consumer: &str,
        filters: &Filters,
        up_to: u64,
    ) -> Result<(), Error> {
        let id = stream.id();
        let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        let mut released = 0;
        while let Some(progress) = replica
            .lookup(|view| next_ack_progress(view, (id, consumer), filters, released, up_to))
            .await?
        {
            let key = (id, progress.consumer);
            released = progress.delivered.stream;
            into_result(
                self.streams
                    .propose_to_stream(id, &Command::Progress(progress))
                    .await?,
            )?;
            // Deactivate the consumer: the engine's in-memory copy of its position is stale now.
            replica.inbox.run(move |engine| engine.deactivate(key));
        }
        Ok(())
    }

    /// Returns the hold consumers of the streams that this node leads.
    pub fn holds(self) -> Vec<(StreamId, Arc<ConsumerConfig>)> {
        let mut holds = Vec::new();
        for replica in self
            .streams
            .replicas
            .all()
            .iter()
            .filter(|replica| replica.is_leader())
        {
            replica.machine.with(|view| {
                for stream in view.streams().filter(|stream| stream.hold_count > 0) {
                    let held = stream
                        .consumers()
                        .filter(|consumer| consumer.config.holder().is_some());
                    holds.extend(held.map(|consumer| (stream.id, Arc::clone(&consumer.config))));
                }
            });
        }
        holds
    }
}

fn next_ack_progress(
    view: &mut View,
    (stream, name): (StreamId, &str),
    filters: &Filters,
    after: u64,
    up_to: u64,
) -> Result<Option<Progress>, Error> {
    let state = view.stream(stream).and_then(|stream| stream.consumer_named(name));
    let state = state
        .filter(|state| state.filters == *filters)
        .ok_or(Error::ConsumerNotFound)?;
    let consumer = state.id;
    let deliveries = state.delivered.consumer;
    let after = state.ack_floor.stream.max(after);
    if after >= up_to {
        return Ok(None);
    }
    // A work queue removes whatever is acknowledged, so the ranges must not include other subjects.
    let mut found = Vec::new();
    view.next_matches(
        stream,
        filters,
        after + 1,
        (up_to - after).min(MAX_ACKS_PER_COMMAND as u64) as usize,
        &mut found,
    )
    .map_err(from_storage)?;
    found.retain(|position| position.seq <= up_to);
    let ranges = found.chunk_by(|one, next| one.seq + 1 == next.seq);
    Ok(found.last().map(|last| Progress {
        stream,
        consumer,
        delivered: SeqPair {
            consumer: deliveries + found.len() as u64,
            stream: last.seq,
        },
        acked: ranges
            .map(|range| (range[0].seq, range[range.len() - 1].seq))
            .collect(),
        ..Progress::default()
    }))
}
