//! Pausing, resetting and unpinning consumers, on the stream's leader.

use tokio::sync::SemaphorePermit;

use super::consumer_queries::query_engine;
use super::consumers::has_many_subjects;
use crate::command::{Command, StreamId};
use crate::config::{ConsumerConfig, DeliverPolicy, MAX_SEQ, check_group_name};
use crate::delivery::ConsumerKey;
use crate::error::Error;
use crate::events::ConsumerEvent;
use crate::handle::ConsumerRef;
use crate::metadata::reconcile::into_result;
use crate::replica_manager::replica::Replica;
use crate::types::ConsumerInfo;
use crate::{Consumers, from_storage};

type AnnotateConfig = fn(&mut ConsumerConfig);

impl<'a> Consumers<'a> {
    /// Stops deliveries until a time; 0 resumes them. `annotate` may update the metadata of the new configuration.
    #[crate::boxed]
    pub async fn pause(
        self,
        account: &'a str,
        stream: &str,
        name: &str,
        until_ns: u64,
        annotate: AnnotateConfig,
    ) -> Result<(), Error> {
        let _guard = self.streams.stream_locks.lock(account, stream).await;
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        self.streams.cluster().replica_barrier(&replica).await?;
        let (consumer, before) = self
            .find_consumer(&replica, record.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        if before.pause_until_ns == until_ns {
            return Ok(());
        }
        before.check_unmanaged()?;
        let mut config = ConsumerConfig {
            pause_until_ns: until_ns,
            ..(*before).clone()
        };
        annotate(&mut config);
        let stream = record.id;
        into_result(
            self.streams
                .propose_to_stream(
                    stream,
                    &Command::UpdateConsumer {
                        stream,
                        consumer,
                        config,
                    },
                )
                .await?,
        )?;
        // No delivery may follow the response. If leadership has moved, the new leader starts with the new configuration.
        let _ = query_engine(&replica, move |engine| engine.reconfigure((stream, consumer))).await;
        self.announce_pause(stream, name, until_ns);
        Ok(())
    }

    pub(super) fn announce_pause(self, stream: StreamId, name: &str, until_ns: u64) {
        if let Some(stream) = self.streams.registry.by_id(stream) {
            let event = ConsumerEvent::Pause {
                is_paused: until_ns > self.streams.clock.wall_ns(),
                until_ns,
            };
            event.announce(&*self.streams.events, &ConsumerRef::new(stream, name.into()));
        }
    }

    /// Discards the delivery state, and restarts at `seq` or after the acknowledgement floor. Returns the new start sequence.
    #[crate::boxed]
    pub async fn reset(
        self,
        account: &'a str,
        stream: &str,
        name: &str,
        seq: Option<u64>,
    ) -> Result<(u64, ConsumerInfo), Error> {
        self.finish_consumer_jobs(account, stream).await?;
        let guard = self.streams.stream_locks.lock(account, stream).await;
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        let (id, config) = self
            .find_consumer(&replica, record.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        config.check_unmanaged()?;
        if let Some(seq) = seq {
            check_reset(&replica, record.id, &config, seq).await?;
        }
        let reset = self.reset_at(&replica, (record.id, id), seq, guard).await?;
        self.finish_consumer_jobs(account, stream).await?;
        Ok(reset)
    }

    /// Resets a consumer, and releases the stream's lock, which `guard` holds.
    pub(super) async fn reset_at(
        self,
        replica: &Replica,
        key: ConsumerKey,
        seq: Option<u64>,
        guard: Option<SemaphorePermit<'_>>,
    ) -> Result<(u64, ConsumerInfo), Error> {
        let (start_seq, info) = query_engine(replica, move |engine| engine.reset(key, seq))
            .await?
            .ok_or(Error::NotAvailable)?;
        // Counting the pending messages may take a long scan.
        if has_many_subjects(replica, key.0) {
            drop(guard);
        }
        // An automatic retry could rewind the consumer a second time.
        let info = info
            .await
            .map_err(|_| Error::api(503, 10204, "reset was interrupted and may have taken effect"))?;
        Ok((start_seq, self.with_cluster_info(replica, info)?))
    }

    /// Releases a priority group's pinned client, so that the next delivery pins one of the waiting clients.
    #[crate::boxed]
    pub async fn unpin(self, account: &'a str, stream: &str, name: &str, group: String) -> Result<(), Error> {
        check_group_name(&group)?;
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        let (id, config) = self
            .find_consumer(&replica, record.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        if !config.priority_groups.iter().any(|known| **known == *group) {
            return Err(Error::api(
                400,
                10160,
                "Provided priority group does not exist for this consumer",
            ));
        }
        let key = (record.id, id);
        query_engine(&replica, move |engine| engine.unpin(key, group)).await
    }
}

/// Checks that resetting a consumer to `seq` would not deliver messages that its deliver policy excludes.
async fn check_reset(
    replica: &Replica,
    stream: StreamId,
    config: &ConsumerConfig,
    seq: u64,
) -> Result<(), Error> {
    let refusal = match config.deliver_policy {
        _ if seq > MAX_SEQ => Some("sequence is too large"),
        DeliverPolicy::All => None,
        DeliverPolicy::ByStartSequence => (seq < config.opt_start_seq).then_some("below start seq"),
        DeliverPolicy::ByStartTime => {
            let start_ns = config.opt_start_time_ns.unwrap_or(0).max(0).unsigned_abs();
            let first = replica
                .lookup(|view| view.seq_at_time(stream, start_ns).map_err(from_storage))
                .await?;
            (seq < first).then_some("below start time")
        }
        DeliverPolicy::Last | DeliverPolicy::New | DeliverPolicy::LastPerSubject => Some("not allowed"),
    };
    refusal.map_or(Ok(()), |reason| {
        Err(Error::api(400, 10204, format!("invalid reset: {reason}")))
    })
}
