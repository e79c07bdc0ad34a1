//! Stream creation: first the metadata record, then the data in its group.

use std::sync::Arc;

use futures_util::TryFutureExt;
use mainstem_core::limits::Limit;
use tokio::time::Instant;

use crate::config::{StreamConfig, check_stream_update};
use crate::error::Error;
use crate::events::Advisory;
use crate::handle::StreamRef;
use crate::meta::{MetaCommand, StreamRecord};
use crate::metadata::cluster::LEADER_TIMEOUT;
use crate::metadata::replication::{DEFAULT_REPLICAS, set_wanted_replicas};
use crate::service::TRANSFER_RETRY_DELAY;
use crate::types::StreamInfo;
use crate::{Streams, from_storage};

/// After this long, a group's leader has completed any creation that was interrupted.
const MAX_CREATION_NS: u64 = 30_000_000_000;

/// A stream's metadata record, and whether this request created it.
enum CreatedRecord {
    Existing(Arc<StreamRecord>),
    New(Arc<StreamRecord>),
}

impl Streams {
    /// Creates a stream. Succeeds if it already exists with the same configuration.
    #[crate::boxed]
    pub async fn create_stream(
        &self,
        account: &str,
        mut config: StreamConfig,
        pedantic: bool,
    ) -> Result<StreamInfo, Error> {
        if !self.is_enabled(account) {
            return Err(Error::AccountDisabled);
        }
        self.prepare_config(account, &mut config, pedantic)?;
        self.check_tiering(account, None, &config)?;
        self.controller.await_nodes(&config).await;
        let guard = self.stream_locks.lock(account, &config.name).await;
        let created = match self.ensure_record(account, &config).await {
            // The metadata leader changed meanwhile. A second attempt finds the record if the first one created it.
            Err(Error::OutcomeUnknown) if self.peers.is_some() => {
                match self.ensure_record(account, &config).await {
                    Ok(CreatedRecord::Existing(record)) => Ok(CreatedRecord::New(record)),
                    Err(error) if error != Error::StreamNameInUse => Err(Error::OutcomeUnknown),
                    created => created,
                }
            }
            created => created,
        };
        match created? {
            CreatedRecord::Existing(record) => {
                if self.peers.is_some() {
                    // The metadata record can exist before the data does.
                    self.ensure_data(&record).await?;
                    drop(guard);
                    let is_new = self.wall_ns().abs_diff(record.created_ns) < MAX_CREATION_NS;
                    self.cluster().propagate_subjects(&record, is_new).await;
                }
                self.describe_at_leader(&record).await
            }
            CreatedRecord::New(record) => {
                match self.peers {
                    Some(_) => self.create_clustered(&record).await,
                    None => self.create_standalone(&record).await,
                }?;
                let stream = Arc::from(&*record.config.name);
                self.events
                    .publish_advisory(account, Advisory::StreamCreated { stream });
                self.announce_first_leader(account, &record.config.name, None);
                drop(guard);
                self.cluster().propagate_subjects(&record, true).await;
                self.describe_new(&record).await
            }
        }
    }

    /// Validates a configuration by itself, and against the account's other streams.
    pub(crate) fn prepare_config(
        &self,
        account: &str,
        config: &mut StreamConfig,
        pedantic: bool,
    ) -> Result<(), Error> {
        self.validate_stream(account, config, pedantic)?;
        config.resolve_origins(&|name: &str| self.config(account, name), pedantic)?;
        Ok(())
    }

    /// Checks, without changing anything, that `count` streams could be created with `config`, or updated to it from `before`.
    #[crate::boxed]
    pub async fn check_streams(
        &self,
        account: &str,
        mut config: StreamConfig,
        before: Option<&StreamConfig>,
        count: u32,
    ) -> Result<(), Error> {
        if !self.is_enabled(account) {
            return Err(Error::AccountDisabled);
        }
        self.validate_stream(account, &mut config, false)?;
        if let Some(before) = before {
            check_stream_update(before, &mut config)?;
        }
        self.check_tiering(account, before, &config)?;
        self.controller.await_nodes(&config).await;
        self.controller.check_placement(&config)?;
        let total = |config: &StreamConfig| config.max_bytes.max(0).saturating_mul(count.into());
        let reserved = before.map_or(0, total);
        config.max_bytes = total(&config);
        self.check_capacity(account, &config, reserved)
    }

    /// Returns the replica count for a stream that does not specify one.
    pub fn default_replicas(&self) -> i32 {
        if self.is_clustered() { DEFAULT_REPLICAS } else { 1 }
    }

    /// Creates a stream with the [default](Streams::default_replicas) replica count. If there are too few nodes, it starts with
    /// [fewer](crate::Cluster::initial_replicas) and grows when they have joined.
    ///
    /// # Errors
    /// As [`create_stream`](Streams::create_stream).
    #[crate::boxed]
    pub async fn create_replicated(&self, account: &str, config: &StreamConfig) -> Result<(), Error> {
        let mut num_replicas = self.cluster().initial_replicas().await?;
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let mut config = StreamConfig {
                num_replicas,
                ..config.clone()
            };
            set_wanted_replicas(&mut config, DEFAULT_REPLICAS);
            match self.create_stream(account, config, false).await {
                // A node has begun to leave meanwhile.
                Err(Error::NoSuitablePeers) if num_replicas > self.cluster().active_nodes().max(1) => {
                    num_replicas = self.cluster().initial_replicas().await?;
                }
                Err(Error::NotAvailable | Error::OutcomeUnknown)
                    if self.is_clustered() && Instant::now() < deadline =>
                {
                    tokio::time::sleep(TRANSFER_RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
                Ok(info) if num_replicas < self.default_replicas() => {
                    let stream = &*info.config.name;
                    let replicas = if num_replicas == 1 {
                        "one replica"
                    } else {
                        "two replicas"
                    };
                    tracing::warn!(
                        account,
                        stream,
                        "creating stream with {replicas} until the cluster has three nodes"
                    );
                    return Ok(());
                }
                Ok(_) => return Ok(()),
            }
        }
    }

    /// Returns the named stream, [creating](Streams::create_replicated) it if necessary. A concurrent request may win with a
    /// different configuration.
    ///
    /// # Errors
    /// The stream does not exist and cannot be created, or the metadata group has no quorum.
    #[crate::boxed]
    pub async fn get_or_create(&self, account: &str, config: &StreamConfig) -> Result<StreamRef, Error> {
        if !self.is_enabled(account) {
            return Err(Error::AccountDisabled);
        }
        match self.look_up(account, &config.name).await {
            Err(Error::StreamNotFound) => {}
            found => return self.wait_until_usable(found?).await,
        }
        let result = self.create_replicated(account, config).await;
        match (self.look_up(account, &config.name).await, result) {
            (Err(Error::StreamNotFound), Err(error)) => Err(error),
            (found, _) => found,
        }
    }

    /// Returns `stream` once its data group has created it. A stream that another node is still creating is in the metadata
    /// before its group has it, and would refuse writes.
    async fn wait_until_usable(&self, stream: StreamRef) -> Result<StreamRef, Error> {
        let id = stream.id();
        let is_new = |record: &Arc<StreamRecord>| {
            self.is_clustered() && self.wall_ns().abs_diff(record.created_ns) < MAX_CREATION_NS
        };
        if let Some(record) = self.meta.with(|catalog| catalog.get(id)).filter(is_new) {
            self.ensure_data(&record).await?;
        }
        Ok(stream)
    }

    /// Finds or creates the stream's metadata record.
    async fn ensure_record(&self, account: &str, config: &StreamConfig) -> Result<CreatedRecord, Error> {
        let found = self
            .meta
            .with(|catalog| match catalog.find(account, &config.name) {
                None if catalog.overlaps(account, &config.subjects, None) => Err(Error::SubjectsOverlap),
                found => Ok(found),
            })?;
        if let Some(record) = found {
            return if record.config.satisfies(config) {
                Ok(CreatedRecord::Existing(record))
            } else {
                Err(Error::StreamNameInUse)
            };
        }
        self.check_capacity(account, config, 0)?;
        let group = self.controller.group_for_new(account, config).await?;
        let _reservation = self.controller.pending.reserve(group);
        if let Some(reason) = self.meta_group.is_quorum_full() {
            if matches!(reason, mainstem_storage::StorageError::Full { .. }) {
                Limit::FreeDisk.report(format_args!("refused stream {:?}", config.name));
            }
            return Err(from_storage(reason));
        }
        let create = MetaCommand::Create {
            account: account.into(),
            group,
            created_ns: self.clock.wall_ns(),
            max_streams: self.registry.usage(account).limits().max_streams,
            config: config.clone(),
        };
        let created = self.change_stream(&create).await;
        // Concurrent requests can all pass the check above.
        if matches!(created, Err(Error::MaximumStreams)) {
            Limit::AccountStreams.report_in(account, format_args!("refused stream {:?}", config.name));
        }
        created.map(CreatedRecord::New)
    }

    /// Creates the data of a new stream on a standalone node.
    async fn create_standalone(&self, record: &Arc<StreamRecord>) -> Result<(), Error> {
        if let Err(error) = self.create_data(record).await {
            // Release the name. If that fails too, the next restart creates the data.
            let _ = self.change_stream(&MetaCommand::Delete { id: record.id }).await;
            return Err(error);
        }
        self.register(record);
        Ok(())
    }

    /// Creates the data of a new stream in a cluster. There is no rollback, since another client may already use the stream: on
    /// failure, its group's leader completes the creation.
    async fn create_clustered(&self, record: &StreamRecord) -> Result<(), Error> {
        let result = self.ensure_data(record).await;
        result.map_err(|_| Error::OutcomeUnknown)?;
        // The response can arrive before the local metadata replica has applied the record.
        match self.meta.with(|catalog| catalog.get(record.id)) {
            Some(_) => self.sync_registry(),
            None => self
                .cluster()
                .barrier()
                .await
                .map_err(|_| Error::OutcomeUnknown)?,
        }
        Ok(())
    }

    /// Ensures that the stream exists in its data group, retrying across leader changes.
    async fn ensure_data(&self, record: &StreamRecord) -> Result<(), Error> {
        self.retry_across_leaders(|| self.create_missing(record)).await
    }

    /// Describes a newly created stream, retrying across leader changes.
    async fn describe_new(&self, record: &Arc<StreamRecord>) -> Result<StreamInfo, Error> {
        let describe = || self.describe_at_leader(record).map_err(|_| Error::OutcomeUnknown);
        self.retry_across_leaders(describe).await
    }
}
