//! Stream creation: first the metadata record, then the data in its group.

use std::sync::Arc;

use futures_util::TryFutureExt;
use tokio::time::Instant;

use crate::config::{StreamConfig, check_stream_update};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::meta::{MetaCommand, Placed};
use crate::metadata::cluster::LEADER_PATIENCE;
use crate::metadata::replication::{REPLICAS, set_wanted};
use crate::outlet::Advisory;
use crate::service::HANDED_OVER;
use crate::types::StreamInfo;
use crate::{Streams, from_storage};

/// After this long, a group's leader has completed any creation that was interrupted.
const CREATION_NS: u64 = 30_000_000_000;

/// A stream's metadata record, and whether this request created it.
enum Named {
    Before(Arc<Placed>),
    Now(Arc<Placed>),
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
        self.prepare_config(account, &mut config, pedantic).await?;
        self.controller.await_nodes(&config).await;
        let turn = self.turns.of(account, &config.name).await;
        let named = match self.name_stream(account, &config).await {
            // The metadata leader changed meanwhile. A second attempt finds the record if the first one created it.
            Err(Error::OutcomeUnknown) if self.peers.is_some() => {
                match self.name_stream(account, &config).await {
                    Ok(Named::Before(placed)) => Ok(Named::Now(placed)),
                    Err(error) if error != Error::StreamNameInUse => Err(Error::OutcomeUnknown),
                    named => named,
                }
            }
            named => named,
        };
        match named? {
            Named::Before(placed) => {
                if self.peers.is_some() {
                    // The metadata record can exist before the data does.
                    self.make_missing(&placed).await?;
                    drop(turn);
                    let is_new = self.wall_ns().saturating_sub(placed.created_ns) < CREATION_NS;
                    self.spread_subjects(&placed, is_new).await;
                }
                self.describe_at_leader(&placed).await
            }
            Named::Now(placed) => {
                match self.peers {
                    Some(_) => self.make_everywhere(&placed).await,
                    None => self.make_here(&placed).await,
                }?;
                let stream = Arc::from(&*placed.config.name);
                self.outlet.advisory(account, Advisory::StreamCreated { stream });
                self.announce_first_leader(account, &placed.config.name, None);
                drop(turn);
                self.spread_subjects(&placed, true).await;
                self.describe_new(&placed).await
            }
        }
    }

    /// Validates a configuration by itself, against the account's other streams, and against the cluster's format.
    pub(crate) async fn prepare_config(
        &self,
        account: &str,
        config: &mut StreamConfig,
        pedantic: bool,
    ) -> Result<(), Error> {
        config.validate(&self.stream_limits(account, config), pedantic)?;
        config.resolve_origins(&|name: &str| self.config(account, name), pedantic)?;
        if config.needs_format_5() && self.level_5().await?.is_none() {
            // nats.py sets this on every bucket, and buckets must be creatable during an upgrade.
            config.allow_msg_ttl = false;
            if config.needs_format_5() {
                let reason = "these stream settings need data format 5: upgrade all nodes first";
                return Err(Error::InvalidStream(reason.into()));
            }
        }
        Ok(())
    }

    /// Checks, without changing anything, that `count` streams could be created with `config`, or updated to it from `before`.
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
        config.validate(&self.stream_limits(account, &config), false)?;
        if let Some(before) = before {
            check_stream_update(before, &mut config)?;
        }
        self.controller.await_nodes(&config).await;
        self.controller.check_placement(&config)?;
        let total = |config: &StreamConfig| config.max_bytes.max(0).saturating_mul(count.into());
        let reserved = before.map_or(0, total);
        config.max_bytes = total(&config);
        self.check_room(account, &config, reserved)
    }

    /// Returns the replica count for a stream that does not specify one.
    pub fn usual_replicas(&self) -> i32 {
        if self.is_clustered() { REPLICAS } else { 1 }
    }

    /// Creates a stream with the [default](Streams::default_replicas) replica count. If there are too few nodes, it starts with
    /// one replica and grows when they have joined.
    ///
    /// # Errors
    /// As [`create_stream`](Streams::create_stream).
    pub async fn create_replicated(&self, account: &str, config: &StreamConfig) -> Result<(), Error> {
        let until = Instant::now() + LEADER_PATIENCE;
        let mut num_replicas = self.usual_replicas();
        loop {
            let mut config = StreamConfig {
                num_replicas,
                ..config.clone()
            };
            set_wanted(&mut config, REPLICAS);
            match self.create_stream(account, config, false).await {
                Err(Error::NoSuitablePeers) if num_replicas > 1 => num_replicas = 1,
                Err(Error::NotAvailable | Error::OutcomeUnknown)
                    if self.is_clustered() && Instant::now() < until =>
                {
                    tokio::time::sleep(HANDED_OVER).await;
                }
                Err(error) => return Err(error),
                Ok(info) if num_replicas < self.usual_replicas() => {
                    let stream = &*info.config.name;
                    tracing::warn!(
                        account,
                        stream,
                        "creating stream with one replica until the cluster has three nodes"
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
    pub async fn provide(&self, account: &str, config: &StreamConfig) -> Result<StreamRef, Error> {
        if !self.is_enabled(account) {
            return Err(Error::AccountDisabled);
        }
        match self.look_up(account, &config.name).await {
            Err(Error::StreamNotFound) => {}
            found => return self.when_usable(found?).await,
        }
        let made = self.create_replicated(account, config).await;
        match (self.look_up(account, &config.name).await, made) {
            (Err(Error::StreamNotFound), Err(error)) => Err(error),
            (found, _) => found,
        }
    }

    /// A stream that another node is still creating is in the metadata before its group has it, and would refuse writes.
    async fn when_usable(&self, stream: StreamRef) -> Result<StreamRef, Error> {
        let id = stream.id();
        let is_new = |placed: &Arc<Placed>| {
            self.is_clustered() && self.wall_ns().saturating_sub(placed.created_ns) < CREATION_NS
        };
        if let Some(placed) = self.meta.with(|names| names.get(id)).filter(is_new) {
            self.make_missing(&placed).await?;
        }
        Ok(stream)
    }

    /// Finds or creates the stream's metadata record.
    async fn name_stream(&self, account: &str, config: &StreamConfig) -> Result<Named, Error> {
        let found = self.meta.with(|names| match names.find(account, &config.name) {
            None if names.overlaps(account, &config.subjects, None) => Err(Error::SubjectsOverlap),
            found => Ok(found),
        })?;
        if let Some(placed) = found {
            return match placed.config.satisfies(config) {
                true => Ok(Named::Before(placed)),
                false => Err(Error::StreamNameInUse),
            };
        }
        self.check_room(account, config, 0)?;
        let group = self.controller.group_for_new(config).await?;
        let _reservation = self.controller.pending.reserve(group);
        if let Some(reason) = self.meta_group.is_full() {
            return Err(from_storage(reason));
        }
        let create = MetaCommand::Create {
            account: account.into(),
            group,
            created_ns: self.clock.wall_ns(),
            max_streams: self.registry.usage(account).limits().max_streams,
            config: config.clone(),
        };
        self.change_stream(&create).await.map(Named::Now)
    }

    /// Creates the data of a new stream on a standalone node.
    async fn make_here(&self, placed: &Arc<Placed>) -> Result<(), Error> {
        if let Err(error) = self.create_data(placed).await {
            // Release the name. If that fails too, the next restart creates the data.
            let _ = self.change_stream(&MetaCommand::Delete { id: placed.id }).await;
            return Err(error);
        }
        self.register(placed);
        Ok(())
    }

    /// Creates the data of a new stream in a cluster. There is no rollback, since another client may already use the stream: on
    /// failure, its group's leader completes the creation.
    async fn make_everywhere(&self, placed: &Placed) -> Result<(), Error> {
        let made = self.make_missing(placed).await;
        made.map_err(|_| Error::OutcomeUnknown)?;
        // The response can arrive before the local metadata replica has applied the record.
        match self.meta.with(|names| names.get(placed.id)) {
            Some(_) => self.follow_names(),
            None => self.barrier().await.map_err(|_| Error::OutcomeUnknown)?,
        }
        Ok(())
    }

    /// Ensures that the stream exists in its data group, retrying across leader changes.
    async fn make_missing(&self, placed: &Placed) -> Result<(), Error> {
        self.until_led(|| self.create_missing(placed)).await
    }

    /// Describes a newly created stream, retrying across leader changes.
    async fn describe_new(&self, placed: &Arc<Placed>) -> Result<StreamInfo, Error> {
        let describe = || self.describe_at_leader(placed).map_err(|_| Error::OutcomeUnknown);
        self.until_led(describe).await
    }
}
