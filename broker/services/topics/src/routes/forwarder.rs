//! `mainstem.to`: a task on each partition's leader publishes its committed records.
//!
//! The position is committed after the destinations have the records, so a new leader may resend some. Durable destinations drop those
//! by their forwarding marks, which also makes it harmless if two nodes forward for a moment.

use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use mainstem_core::retry::LogThrottle;
use mainstem_routing::supervisor::{BACKOFF, LOG_INTERVAL, MAX_BACKOFF, MIN_BACKOFF, Supervisor};
use mainstem_routing::{Checkpoint, ForwardError, Forwarder, Marks};
use mainstem_rpc::topics::Position;
use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::{Error, LeaderLocation, StreamRef};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::chunk::Chunk;
use super::position;
use crate::service::{Topics, count};
use crate::topic::Topic;

const MAX_CHUNK_RECORDS: usize = 2048;
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);
const FINAL_COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps a forwarder running for each partition that this node leads.
pub(crate) async fn supervise(store: Arc<Topics>) {
    let mut changes = store.routes.changes.subscribe();
    let mut leads = store.streams.cluster().leadership_changes();
    let mut forwarders = Supervisor::<StreamId>::default();
    loop {
        let mut led = HashMap::default();
        for (account, route) in store.routes.forwarded_topics() {
            for number in 0..route.topic.partitions {
                if let Some(stream) = route.topic.partition(&store.streams, &account, number as i32)
                    && store.streams.cluster().leader_location(&stream) == LeaderLocation::Local
                {
                    led.insert(stream.id(), (stream, Arc::clone(&route)));
                }
            }
        }
        forwarders.retain(|id, ()| led.contains_key(id));
        for (id, (stream, route)) in led {
            if !forwarders.contains(id) {
                let forwarder = PartitionForwarder {
                    store: Arc::clone(&store),
                    topic: route.topic.clone(),
                    marks: Marks::new(&store.streams, &stream),
                    checkpoint: Checkpoint::of_partition(&store.streams, &stream),
                    stream,
                    position: watch::Sender::default(),
                };
                forwarders.start_graceful(id, (), |stopped| forwarder.run(stopped));
            }
        }
        // Changes come in bursts, one per partition.
        sleep(MIN_BACKOFF).await;
        tokio::select! {
            _ = changes.changed() => {}
            _ = leads.changed() => {}
            () = forwarders.task_ended() => {}
        }
    }
}

struct PartitionForwarder {
    store: Arc<Topics>,
    topic: Topic,
    stream: StreamRef,
    marks: Arc<Marks>,
    checkpoint: Checkpoint,
    /// The forwarding position, whose offset equals the last forwarded sequence; `None` until it is loaded.
    position: watch::Sender<Option<Position>>,
}

/// State carried from one forwarding attempt to the next.
#[derive(Default)]
struct AttemptState {
    /// A clone of `TopicRoutes::stalled`, held while the partition is stalled so that monitoring counts it.
    stall: Option<Arc<()>>,
    /// Kept after a success: it tracks whether live subscribers keep up.
    forwarder: Option<Forwarder>,
}

fn source_seq(position: Position) -> SourceSeq {
    SourceSeq {
        seq: position.offset,
        stored_ns: position.stored_ns,
    }
}

impl PartitionForwarder {
    async fn run(self, stopped: oneshot::Receiver<()>) {
        let mut committed = None;
        tokio::select! {
            _ = stopped => {}
            () = self.forward() => {}
            () = self.checkpoint.run() => {}
            () = self.commit_loop(&mut committed) => {}
        }
        // If this fails, the next forwarder resends a little more.
        let _ = timeout(FINAL_COMMIT_TIMEOUT, self.commit(&mut committed)).await;
    }

    /// Forwards chunks, retrying after errors, until another node leads the partition.
    async fn forward(&self) {
        let mut max_records = MAX_CHUNK_RECORDS;
        let mut backoff = BACKOFF;
        let mut state = AttemptState::default();
        let mut throttle = LogThrottle::default();
        while self.store.streams.cluster().leader_location(&self.stream) == LeaderLocation::Local {
            match self.forward_chunk(max_records, &mut state).await {
                Ok(()) => {
                    max_records = MAX_CHUNK_RECORDS.min(2 * max_records);
                    backoff.reset();
                    state.stall = None;
                }
                Err(error) => {
                    state.stall = Some(Arc::clone(&self.store.routes.stalled));
                    if backoff.is_at_max() && throttle.should_log(LOG_INTERVAL) {
                        tracing::warn!(account = &**self.stream.account(), stream = &**self.stream.name(), %error, "mainstem.to is stalled; retrying");
                    }
                    backoff.wait().await;
                    // A nearly full destination accepts only small chunks.
                    max_records = max_records.div_ceil(4);
                }
            }
            tokio::task::yield_now().await;
        }
    }

    /// Forwards one chunk, or waits until there may be one. A waiting forwarder is not stalled.
    async fn forward_chunk(&self, max_records: usize, state: &mut AttemptState) -> Result<(), ForwardError> {
        let Topics { streams, routes, .. } = &*self.store;
        let account = self.stream.account();
        let name = self.stream.name();
        self.check_enabled()?;
        let Position { offset, stored_ns } = self.load_position().await?;
        let mut changes = routes.changes.subscribe();
        let mut growth = streams.reads().watch_growth(account, name)?;
        let ends = streams.reads().bounds(account, name)?;
        if ends.stable_seq <= offset {
            state.stall = None;
            // Waiting for the next sequence also covers an open transaction, since its end marker takes a sequence too.
            growth.wait_for_seq(ends.last_seq + 1).await;
            let has_grown = streams.reads().bounds(account, name)?.last_seq > ends.last_seq;
            return if has_grown {
                Ok(())
            } else {
                Err(Error::NotAvailable.into())
            };
        }
        let Some(outbound) = routes.outbound(account, &self.topic) else {
            state.stall = None;
            // `routes` keeps the sender alive.
            let _ = changes.changed().await;
            return Ok(());
        };
        let _permits = (outbound.chunks.acquire().await, routes.chunks.acquire().await);
        let table = routes.router.routes(account);
        table.ready().await?;
        let chunk = Chunk::read(
            streams,
            &self.stream,
            &outbound,
            offset + 1..=ends.stable_seq,
            max_records,
        )
        .await?;
        if routes
            .outbound(account, &self.topic)
            .is_none_or(|now| !Arc::ptr_eq(&now, &outbound))
        {
            // The setting or its owner's permissions changed meanwhile.
            return Ok(());
        }
        let mut forwarder = state
            .forwarder
            .take()
            .unwrap_or_else(|| Forwarder::new(table, &self.marks));
        let forwarded = chunk.messages.len();
        forwarder.forward(&outbound.owner, &chunk.messages).await?;
        state.forwarder = Some(forwarder);
        count(&routes.stats.forwarded, forwarded as u64);
        outbound
            .owner
            .account()
            .topics
            .count_consumed(&self.topic.name, forwarded as u64);
        for (seq, reason, records) in chunk.skipped {
            routes
                .stats
                .record_skipped(account, name, seq - 1, reason, records);
        }
        self.advance(Position {
            offset: chunk.last_seq,
            // A time from the future must not outlive the correction of the partition's timestamps.
            stored_ns: match chunk.stored_ns {
                0 => stored_ns.min(ends.last_ns),
                latest_ns => latest_ns,
            },
        });
        Ok(())
    }

    fn advance(&self, position: Position) {
        self.checkpoint.advance(source_seq(position));
        self.position.send_replace(Some(position));
    }

    fn check_enabled(&self) -> Result<(), Error> {
        if !self.store.streams.is_enabled(self.stream.account()) {
            return Err(Error::AccountDisabled);
        }
        Ok(())
    }

    /// Returns the forwarding position, loading the committed one on first use. Without one, forwarding starts at the earliest
    /// record.
    async fn load_position(&self) -> Result<Position, Error> {
        if let Some(position) = *self.position.borrow() {
            return Ok(position);
        }
        let streams = &self.store.streams;
        let stream = &self.stream;
        // After a restore, destinations may still be registering.
        streams.cluster().refresh_account(stream.account()).await?;
        self.check_enabled()?;
        let committed = position::commit_or_load(&self.store, stream, None).await?;
        streams.reads().catch_up(stream.account(), stream.name()).await?;
        let ends = streams.reads().bounds(stream.account(), stream.name())?;
        let earliest = ends.start_seq.saturating_sub(1);
        let mut position = committed.unwrap_or(Position {
            offset: earliest,
            stored_ns: 0,
        });
        // After a repair, records that are newer than the position can have lower offsets.
        let newer_seq = match position.stored_ns {
            0 => ends.last_seq + 1,
            _ => self.checkpoint.resume(source_seq(position)).await?,
        };
        position.offset = position.offset.min(newer_seq.saturating_sub(1).max(earliest));
        self.advance(position);
        Ok(position)
    }

    async fn commit_loop(&self, committed: &mut Option<Position>) {
        let mut position = self.position.subscribe();
        while position.wait_for(|position| position != committed).await.is_ok() {
            let delay = self
                .commit(committed)
                .await
                .map_or(MAX_BACKOFF, |()| COMMIT_INTERVAL);
            sleep(delay).await;
        }
    }

    async fn commit(&self, committed: &mut Option<Position>) -> Result<(), Error> {
        let position = *self.position.borrow();
        if position != *committed {
            self.check_enabled()?;
            *committed = position::commit_or_load(&self.store, &self.stream, position).await?;
        }
        Ok(())
    }
}
