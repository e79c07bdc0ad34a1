//! Creating, changing and describing [share consumers](crate::share), on the stream's leader.

use std::sync::Arc;

use super::consumer_queries::{await_reply, query_engine};
use crate::Consumers;
use crate::command::{Command, ConsumerId};
use crate::config::{ConsumerConfig, Retention};
use crate::error::Error;
use crate::metadata::reconcile::into_result;
use crate::replica_manager::replica::Replica;
use crate::share::{Share, ShareStatus};

impl<'a> Consumers<'a> {
    /// A share consumer's configuration in the local replica.
    pub fn share_config(self, share: &Share) -> Option<Arc<ConsumerConfig>> {
        let replica = self.streams.replicas.get(share.stream().group())?;
        find_share(&replica, share).map(|(_, config)| config)
    }

    /// Updates a share consumer. If it does not exist, creates it at `start_seq`, if that is given. The account's limit on unacknowledged messages caps the lock limit.
    #[crate::boxed]
    pub async fn put_share(
        self,
        share: &'a Share,
        mut config: ConsumerConfig,
        start_seq: Option<u64>,
    ) -> Result<(), Error> {
        let account = share.stream().account();
        let stream = share.stream().id();
        let (record, replica) = self
            .streams
            .locate_arrived(account, share.stream().name())
            .await?;
        let limits = self.consumer_limits(account);
        for limit in [limits.max_ack_pending, limits.account_max_ack_pending] {
            if limit > 0 {
                config.max_ack_pending = config.max_ack_pending.min(limit);
            }
        }
        if let Some((consumer, before)) = find_share(&replica, share) {
            if *before != config {
                let update = Command::UpdateConsumer {
                    stream,
                    consumer,
                    config,
                };
                into_result(self.streams.propose_to_stream(stream, &update).await?)?;
            }
            return Ok(());
        }
        let Some(start_seq) = start_seq else {
            return Ok(());
        };
        if record.config.retention != Retention::Limits {
            // Acknowledgements would remove messages, which the permission to read does not allow.
            return Err(Error::InvalidStream(
                "a share group cannot read a stream with work-queue or interest retention".into(),
            ));
        }
        self.check_consumer_count(account, &replica, &record)?;
        let create = Command::CreateConsumer {
            stream,
            consumer: share
                .stream()
                .new_consumer_id(self.streams.clock.wall_ns() / 1000),
            start_seq,
            config,
        };
        into_result(self.streams.propose_to_stream(stream, &create).await?)
    }

    /// Restarts a share consumer at `start_seq`, which forgets its progress.
    #[crate::boxed]
    pub async fn reset_share(self, share: &'a Share, start_seq: u64) -> Result<(), Error> {
        let stream = share.stream();
        let (record, replica) = self
            .streams
            .locate_arrived(stream.account(), stream.name())
            .await?;
        let (consumer, _) = find_share(&replica, share).ok_or(Error::NotAvailable)?;
        let reset = self.reset_at(&replica, (record.id, consumer), Some(start_seq), None);
        reset.await.map(drop)
    }

    /// Deletes a share consumer, if it exists.
    #[crate::boxed]
    pub async fn delete_share(self, share: &'a Share) -> Result<(), Error> {
        let stream = share.stream();
        let (record, replica) = self
            .streams
            .locate_arrived(stream.account(), stream.name())
            .await?;
        let Some((consumer, _)) = find_share(&replica, share) else {
            return Ok(());
        };
        let stream = record.id;
        let delete = Command::DeleteConsumer { stream, consumer };
        into_result(self.streams.propose_to_stream(stream, &delete).await?)
    }

    /// A share consumer's progress, including what is not committed yet. `None` if it does not exist.
    #[crate::boxed]
    pub async fn share_status(self, share: &'a Share) -> Result<Option<ShareStatus>, Error> {
        let stream = share.stream();
        let (record, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        let Some((consumer, _)) = find_share(&replica, share) else {
            return Ok(None);
        };
        let key = (record.id, consumer);
        let (info, counts) = query_engine(&replica, move |engine| {
            (engine.inspect(key), engine.share_counts(key))
        })
        .await?;
        let info = await_reply(info).await?.ok_or(Error::NotAvailable)?;
        Ok(Some(ShareStatus {
            start_seq: info.ack_floor.stream + 1,
            unfinished: info.num_pending + info.num_ack_pending as u64,
            ..counts
        }))
    }

    /// Waits for share consumers that have [dead messages](Share::dead_records). Only one task may call this. Cancel safe.
    pub async fn await_dead_records(self) -> Vec<Share> {
        self.streams.registry.dead_record_reports().take().await
    }
}

fn find_share(replica: &Replica, share: &Share) -> Option<(ConsumerId, Arc<ConsumerConfig>)> {
    replica.machine.with(|view| {
        let consumer = view
            .stream(share.stream().id())?
            .consumer_named(share.consumer.name())?;
        Some((consumer.id, Arc::clone(&consumer.config)))
    })
}
