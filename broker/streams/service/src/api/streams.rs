//! Updating, deleting, purging and describing streams.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::limits::Limit;

use super::consumer_queries::consumers_of;
use super::consumers::check_consumers_within_limits;
use super::deletion::DeletionIntent;
use crate::command::{Command, StreamId};
use crate::config::{Compression, Metadata, Storage, StreamConfig, StreamLimits, check_stream_update};
use crate::delivery::ConsumerEngine;
use crate::error::Error;
use crate::events::Advisory;
use crate::handle::StreamRef;
use crate::machine::{Scan, View};
use crate::matching::{self, Filters};
use crate::meta::{MetaCommand, StreamRecord};
use crate::metadata::reconcile::into_result;
use crate::proposer::Leader;
use crate::replica_manager::replica::Replica;
use crate::types::{AccountInfo, InfoOptions, Page, PurgeOptions, StreamInfo, StreamSummary};
use crate::{Streams, from_storage, version};

/// Maximum subjects in one stream info response.
const MAX_SUBJECTS: usize = 100_000;

/// Maximum deleted sequences in one stream info response.
const MAX_DELETED: usize = 1 << 20;

/// Selects streams by name.
type NameFilter = fn(&str) -> bool;

/// Subjects with their message counts.
type SubjectCounts = Page<(Box<str>, u64)>;

impl Streams {
    /// Returns when the metadata group registered a stream. Needs no local replica.
    pub fn registered_ns(&self, account: &str, stream: &str) -> Option<u64> {
        let record = self.meta.with(|catalog| catalog.find(account, stream))?;
        Some(record.created_ns)
    }

    /// Returns the time since a stream was created, if this node knows the stream.
    pub fn age(&self, id: StreamId) -> Option<Duration> {
        let record = self.meta.with(|catalog| catalog.get(id))?;
        Some(Duration::from_nanos(self.wall_ns().abs_diff(record.created_ns)))
    }

    #[crate::boxed]
    pub async fn update_stream(
        &self,
        account: &str,
        config: StreamConfig,
        pedantic: bool,
    ) -> Result<StreamInfo, Error> {
        self.update_stream_after(account, config, pedantic, None, async { Ok(()) })
            .await
    }

    /// Updates a stream, or fails with [`version::MODIFIED`] unless it has the expected version.
    #[crate::boxed]
    pub async fn update_stream_if(
        &self,
        account: &str,
        config: StreamConfig,
        expected: u64,
    ) -> Result<(), Error> {
        self.update_stream_after(account, config, false, Some(expected), async { Ok(()) })
            .await
            .map(drop)
    }

    /// Like [`update_stream`](Self::update_stream). `prepare` runs after validation, while other changes of the stream wait.
    pub async fn update_stream_after(
        &self,
        account: &str,
        mut config: StreamConfig,
        pedantic: bool,
        expected_version: Option<u64>,
        prepare: impl Future<Output = Result<(), Error>> + Send,
    ) -> Result<StreamInfo, Error> {
        self.controller.await_nodes(&config).await;
        let guard = self.stream_locks.lock(account, &config.name).await;
        if expected_version.is_some() {
            self.cluster().barrier().await?;
        }
        let (before, replica) = self.locate(account, &config.name)?;
        self.prepare_config(account, &mut config, pedantic)?;
        check_stream_update(&before.config, &mut config)?;
        self.check_tiering(account, Some(&before.config), &config)?;
        // A request that is repeated after a leader change may find its own result.
        if config != *before.config {
            version::check(expected_version, || version::stream(before.id, &before.config))?;
        }
        self.controller.check_placement(&config)?;
        check_consumers_within_limits(&replica, &before, &config)?;
        self.check_capacity(account, &config, before.config.max_bytes.max(0))?;
        if self
            .meta
            .with(|catalog| catalog.overlaps(account, &config.subjects, Some(before.id)))
        {
            return Err(Error::SubjectsOverlap);
        }
        prepare.await?;
        let id = before.id;
        let command = if expected_version.is_some() {
            // The lock excludes only this node's changes, so the metadata group compares again.
            let expected = Box::new(StreamConfig::clone(&before.config));
            MetaCommand::UpdateIf { id, expected, config }
        } else {
            MetaCommand::Update { id, config }
        };
        let record = self.change_stream(&command).await?;
        if let Err(error) = self.apply_newest_config(Arc::clone(&record)).await {
            if self.peers.is_some() {
                // The recorded configuration will take effect: the group's next leader reconciles it.
                let exists = self.meta.with(|catalog| catalog.get(record.id)).is_some();
                return Err(if exists { Error::OutcomeUnknown } else { error });
            }
            let config = (*before.config).clone();
            // Roll the record back. If that fails too, reconciliation at the next start applies it.
            let _ = self
                .change_stream(&MetaCommand::Update {
                    id: before.id,
                    config,
                })
                .await;
            return Err(error);
        }
        if let Some(stream) = self.registry.by_id(record.id) {
            if self.peers.is_none() {
                stream.reconfigure(&record.config);
                self.announce_config(&stream, Some(&record.config));
            }
            let name = Arc::clone(stream.name());
            self.events
                .publish_advisory(account, Advisory::StreamUpdated { stream: name });
        }
        let described = self.describe_updated(&record).await;
        drop(guard);
        self.cluster()
            .propagate_subjects(&record, record.config.subjects != before.config.subjects)
            .await;
        if described.is_ok() && self.finish_jobs(&replica, record.id).await? {
            return self.describe_updated(&record).await;
        }
        described
    }

    /// Passes a stream's configuration, or its deletion, to the frontends. Also enables compression of the shared log while any
    /// file stream requests it.
    pub(crate) fn announce_config(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        self.events.stream_changed(stream, config);
        let mut compressed = self.compressed_streams.lock();
        if config
            .is_some_and(|config| config.compression == Compression::S2 && config.storage == Storage::File)
        {
            compressed.insert(stream.id());
        } else {
            compressed.remove(&stream.id());
        };
        self.log.set_compression(!compressed.is_empty());
    }

    /// Describes a stream after an update. It takes a read barrier, because a remote leader can respond before the local replica
    /// has applied the change.
    async fn describe_updated(&self, record: &StreamRecord) -> Result<StreamInfo, Error> {
        let (record, replica) = self
            .locate_after_barrier(&record.account, &record.config.name)
            .await?;
        replica.machine.with(|view| self.registry.record_usage(view));
        replica.inbox.run(ConsumerEngine::process_changes);
        self.describe_in(&replica, record.id, &InfoOptions::default())
    }

    /// Deletes a stream. If its group has no leader, the data is removed once it has one.
    pub async fn delete_stream(&self, account: &str, name: &str) -> Result<(), Error> {
        self.delete(account, name, None).await
    }

    /// Deletes a stream, or fails with [`version::MODIFIED`] if another version is expected.
    pub async fn delete_stream_if(
        &self,
        account: &str,
        name: &str,
        expected: Option<u64>,
    ) -> Result<(), Error> {
        if expected.is_none() {
            return self.delete_stream(account, name).await;
        }
        loop {
            self.cluster().barrier().await?;
            let find = || self.meta.with(|catalog| catalog.find(account, name));
            let record = find().ok_or(Error::StreamNotFound)?;
            version::check(expected, || version::stream(record.id, &record.config))?;
            let intent = DeletionIntent(record);
            match self.delete(account, name, Some(&intent)).await {
                // An update came first.
                Err(Error::NotAvailable) if find().is_some_and(|now| now.config != intent.0.config) => {}
                deleted => return deleted,
            }
        }
    }

    #[crate::boxed]
    pub(crate) async fn delete(
        &self,
        account: &str,
        name: &str,
        intent: Option<&DeletionIntent>,
    ) -> Result<(), Error> {
        let guard = self.stream_locks.lock(account, name).await;
        let record = self.meta.with(|catalog| catalog.find(account, name));
        let record = record.ok_or(Error::StreamNotFound)?;
        let replica = self.replica_for(&record);
        let has_leader = self.replicas.leader(record.group) != Leader::Unknown;
        if replica.is_none() && (has_leader || self.peers.is_none()) {
            return Err(self.locate(account, name).err().unwrap_or(Error::NotAvailable));
        }
        let stream = self.registry.by_id(record.id);
        let consumers = replica.as_ref().map(|replica| consumers_of(replica, record.id));
        let unroute = || {
            stream
                .iter()
                .for_each(|stream| self.announce_config(stream, None))
        };
        let deleted = if let Some(DeletionIntent(prepared)) = intent {
            let id = prepared.id;
            let expected = StreamConfig::clone(&prepared.config);
            // The change may be refused, so the stream keeps its routes until it commits.
            let deleted = self.change_stream(&MetaCommand::DeleteIf { id, expected }).await;
            deleted.inspect(|_| unroute())
        } else {
            unroute();
            self.change_stream(&MetaCommand::Delete { id: record.id }).await
        };
        if let Err(error) = &deleted {
            let error = error.clone();
            match (&stream, &self.peers) {
                // The outcome may be unknown, so restore the routes from the current metadata.
                (Some(_), Some(_)) => self.sync_stream_now(record.id),
                (Some(stream), None) => self.announce_config(stream, Some(&record.config)),
                (None, _) => {}
            }
            return Err(error);
        }
        // The record is deleted. If removing the data fails, a restart or the group's leader removes it later.
        let proposals = match deleted {
            Ok(record) => self
                .replicas
                .ingress(record.group)
                .map(|ingress| Arc::clone(&ingress.proposals)),
            Err(_) => None,
        };
        let proposals = proposals.or_else(|| replica.map(|replica| Arc::clone(&replica.proposals)));
        let removed = match proposals.filter(|_| has_leader || self.peers.is_none()) {
            Some(proposals) => proposals.call(&Command::DeleteStream { stream: record.id }).await,
            None => Err(Error::NotAvailable),
        };
        match removed.and_then(into_result) {
            Err(error) if self.peers.is_some() => {
                tracing::info!(stream = record.id.0, %error, "removal of the stream's data is deferred");
            }
            removed => removed?,
        }
        if let Some(replica) = self.replicas.get(record.group) {
            // Update usage before responding, so that the client can reuse the space at once.
            replica.machine.with(|view| self.registry.record_usage(view));
        }
        if let Some(stream) = stream {
            self.registry.remove(&stream);
            let name = Arc::clone(stream.name());
            for (consumer, _) in consumers.into_iter().flatten() {
                self.consumers()
                    .announce_consumer_deleted(account, &name, &consumer);
            }
            self.events
                .publish_advisory(account, Advisory::StreamDeleted { stream: name });
        }
        drop(guard);
        self.propagate(record.id).await;
        Ok(())
    }

    /// Purges messages, and returns how many were removed.
    #[crate::boxed]
    pub async fn purge(&self, account: &str, name: &str, purge: PurgeOptions) -> Result<u64, Error> {
        let (record, replica) = self.locate_arrived(account, name).await?;
        let mut below_seq = purge.below_seq;
        if below_seq == 0 && purge.keep == 0 && purge.filter.is_some() {
            // A filtered purge takes several steps. Bound it, so that messages published meanwhile stay.
            let last_seq = |view: &mut View| view.stream(record.id).map_or(0, |stream| stream.last_seq);
            below_seq = replica.machine.with(last_seq) + 1;
        }
        let id = record.id;
        let filter = purge.filter.unwrap_or_default();
        let command = Command::Purge {
            stream: id,
            filter: filter.clone(),
            below_seq,
            keep: purge.keep,
        };
        let take_count = || replica.machine.with(|view| view.take_purge_count(id, &filter));
        // Discard the count of an earlier purge whose caller has gone.
        take_count();
        let mut removed = self.repeat_until_done(id, &command).await?;
        if self.finish_jobs(&replica, id).await? && !replica.is_leader() {
            // Only the count depends on this, so the purge has succeeded even if it fails.
            let _ = self.cluster().replica_barrier(&replica).await;
        }
        removed += take_count();
        self.on_removed(&replica, move |engine| engine.on_purged(id));
        Ok(removed)
    }

    /// Removes one message. With `erase`, each replica then removes it from its files, in the background.
    #[crate::boxed]
    pub async fn delete_message(
        &self,
        account: &str,
        name: &str,
        seq: u64,
        erase: bool,
    ) -> Result<(), Error> {
        let (record, replica) = self.locate_arrived(account, name).await?;
        let id = record.id;
        let command = if erase && record.config.storage == crate::config::Storage::File {
            Command::EraseMessage { stream: id, seq }
        } else {
            Command::DeleteMessage { stream: id, seq }
        };
        self.repeat_until_done(id, &command).await?;
        self.on_removed(&replica, move |engine| engine.on_message_deleted(id, seq));
        Ok(())
    }

    /// Removes one message, and returns whether it existed.
    pub async fn delete_if_present(&self, account: &str, name: &str, seq: u64) -> Result<bool, Error> {
        match self.delete_message(account, name, seq, false).await {
            Err(Error::SequenceNotFound { .. }) => Ok(false),
            // This error means that `seq` is below the stream's first sequence.
            Err(Error::DeleteFailed(reason)) if reason == Error::NoMessageFound.to_string() => Ok(false),
            removed => removed.map(|()| true),
        }
    }

    fn on_removed(&self, replica: &Replica, notify: impl FnOnce(&mut ConsumerEngine) + Send + 'static) {
        // Update usage before responding, so that the client can reuse the space at once.
        replica.machine.with(|view| self.registry.record_usage(view));
        replica.inbox.run(notify);
    }

    #[crate::boxed]
    pub async fn stream_info(
        &self,
        account: &str,
        name: &str,
        options: &InfoOptions,
    ) -> Result<StreamInfo, Error> {
        let (record, replica) = self.locate_arrived(account, name).await?;
        let cluster = self.cluster().cluster_info(replica.number());
        let describe = |view: &mut View| {
            let info = build_info(view, record.id, options)?;
            subjects(view, record.id, options).map(|scan| (info, scan))
        };
        let (mut info, scan) = replica.lookup(describe).await?;
        info.subjects = replica.readers.finish(scan).await?;
        Ok(StreamInfo { cluster, ..info })
    }

    /// Returns a stream's subjects from the local metadata, or `None` if it is unknown.
    pub fn subjects(&self, account: &str, stream: &str) -> Option<Vec<Box<str>>> {
        let record = self.meta.with(|catalog| catalog.find(account, stream));
        record.map(|record| record.config.subjects.clone())
    }

    /// Returns a stream's user-defined metadata as known locally, or `None` if the stream is unknown.
    pub fn metadata(&self, account: &str, stream: &str) -> Option<Metadata> {
        let record = self.meta.with(|catalog| catalog.find(account, stream));
        record.map(|record| record.config.metadata.clone())
    }

    /// Returns a stream's configuration from the local metadata, or `None` if it is unknown.
    pub fn config(&self, account: &str, stream: &str) -> Option<Arc<StreamConfig>> {
        let record = self.meta.with(|catalog| catalog.find(account, stream));
        record.map(|record| Arc::clone(&record.config))
    }

    /// Returns a page of the names of an account's streams whose subjects overlap `filter`.
    pub fn stream_names(
        &self,
        account: &str,
        filter: Option<&str>,
        offset: usize,
        limit: usize,
    ) -> Page<Box<str>> {
        let all = self.records_of(account, filter);
        page(all, offset, limit, |record| record.config.name.clone())
    }

    #[crate::boxed]
    pub async fn stream_list(
        &self,
        account: &str,
        filter: Option<&str>,
        offset: usize,
        limit: usize,
        is_listed: NameFilter,
    ) -> Result<Page<StreamInfo>, Error> {
        let mut records = self.records_of(account, filter);
        records.retain(|record| is_listed(&record.config.name));
        let record = page(records, offset, limit, |record| record);
        Ok(Page {
            items: self.describe_all_with_fallback(&record.items).await,
            total: record.total,
            offset: record.offset,
        })
    }

    /// Returns an account's limits and cluster-wide usage, counting every replica. Streams whose leader is unavailable are not
    /// counted.
    #[crate::boxed]
    pub async fn cluster_account_info(&self, account: &str) -> AccountInfo {
        let mut info = self.account_info(account);
        if self.peers.is_none() {
            return info;
        }
        (info.memory_bytes, info.store_bytes, info.consumers) = (0, 0, 0);
        for stream in self.describe_all(&self.records_of(account, None)).await {
            let replicas = u64::try_from(stream.config.num_replicas).unwrap_or(1).max(1);
            let bytes = stream.state.local_bytes().saturating_mul(replicas);
            match stream.config.storage {
                Storage::Memory => info.memory_bytes += bytes,
                Storage::File => info.store_bytes += bytes,
            }
            info.consumers += stream.state.consumers;
        }
        info
    }

    /// Returns an account's limits and its usage on this node.
    pub fn account_info(&self, account: &str) -> AccountInfo {
        let mut info = AccountInfo::default();
        for record in self.records_of(account, None) {
            info.streams += 1;
            let reserved = record.config.max_bytes.max(0) as u64;
            match record.config.storage {
                Storage::Memory => info.reserved_memory_bytes += reserved,
                Storage::File => info.reserved_store_bytes += reserved,
            }
            if let Some(replica) = self.replica_for(&record) {
                info.consumers += replica.machine.with(|view| {
                    // Include writes that were acknowledged but not yet counted.
                    self.registry.record_usage(view);
                    let stream = view.stream(record.id);
                    stream.map_or(0, |stream| stream.visible_consumer_count())
                });
            }
        }
        let usage = self.registry.usage(account);
        info.memory_bytes = usage.bytes(Storage::Memory);
        info.store_bytes = usage.bytes(Storage::File);
        info.limits = usage.limits();
        info
    }

    /// The sum of `max_bytes` over this node's replicas of the memory streams that were created before `created_before_ns`.
    /// Returns `None` unless it exceeds `limit_bytes`.
    pub fn memory_reserved_beyond(&self, limit_bytes: u64, created_before_ns: u64) -> Option<u64> {
        self.meta.with(|catalog| {
            if catalog.totals(None).reserved_bytes(Storage::Memory) as u64 <= limit_bytes {
                return None;
            }
            let counts = |record: &&Arc<StreamRecord>| {
                record.config.storage == Storage::Memory
                    && record.created_ns < created_before_ns
                    && self.replica_for(record).is_some()
            };
            let reserved = catalog
                .all()
                .filter(counts)
                .map(|record| record.config.max_bytes.max(0) as u64);
            Some(reserved.fold(0, u64::saturating_add)).filter(|bytes| *bytes > limit_bytes)
        })
    }

    pub fn accounts(&self) -> Vec<Arc<str>> {
        self.meta.with(|catalog| catalog.accounts())
    }

    fn records_of(&self, account: &str, filter: Option<&str>) -> Vec<Arc<StreamRecord>> {
        let captures = |record: &&Arc<StreamRecord>| {
            filter.is_none_or(|filter| {
                let subjects = &record.config.subjects;
                subjects.iter().any(|subject| matching::overlap(subject, filter))
            })
        };
        self.meta
            .with(|catalog| catalog.in_account(account).filter(captures).cloned().collect())
    }

    pub(crate) fn describe(&self, record: &StreamRecord, options: &InfoOptions) -> Result<StreamInfo, Error> {
        let replica = self.replica_for(record).ok_or(match self.peers {
            Some(_) => Error::NotAvailable,
            None => Error::StreamNotFound,
        })?;
        self.describe_in(&replica, record.id, options)
    }

    /// Describes a stream from a local replica, without listing subjects.
    pub(crate) fn describe_in(
        &self,
        replica: &Replica,
        id: StreamId,
        options: &InfoOptions,
    ) -> Result<StreamInfo, Error> {
        let info = replica.machine.with(|view| build_info(view, id, options))?;
        Ok(StreamInfo {
            cluster: self.cluster().cluster_info(replica.number()),
            ..info
        })
    }

    pub fn stream_limits(&self, account: &str, config: &StreamConfig) -> StreamLimits {
        let limits = self.limits_for(account, config);
        let max_stream_bytes = match config.storage {
            Storage::Memory => limits.memory_max_stream_bytes,
            Storage::File => limits.store_max_stream_bytes,
        };
        StreamLimits {
            max_duplicate_window_ns: self.options.max_duplicate_window_ns,
            max_stream_bytes,
            max_bytes_required: limits.max_bytes_required,
            clustered: self.peers.is_some(),
        }
    }

    /// Checks that the stream's `max_bytes`, times its replicas, fits the account's and the cluster's limits. Every node is
    /// assumed to have this node's limit. `previous` is what the stream already reserves. A new stream without `max_bytes` needs
    /// at least one byte.
    pub(crate) fn check_capacity(
        &self,
        account: &str,
        config: &StreamConfig,
        previous: i64,
    ) -> Result<(), Error> {
        let has_tiers = self.check_tier(account, config, previous)?;
        let limits = self.limits_for(account, config);
        let streams = self.meta.with(|catalog| catalog.count(account)) as i64;
        let is_new = previous == 0 && !self.exists(account, config);
        if is_new && !has_tiers && limits.max_streams > 0 && streams >= limits.max_streams {
            Limit::AccountStreams.report_in(account, format_args!("refused stream {:?}", config.name));
            return Err(Error::MaximumStreams);
        }
        if limits.max_consumers > 0 && config.max_consumers > limits.max_consumers {
            Limit::AccountConsumers.report_in(account, format_args!("refused stream {:?}", config.name));
            return Err(Error::MaximumConsumers);
        }
        let replicas = |config: &StreamConfig| i64::from(config.num_replicas.max(1));
        let wanted = if config.max_bytes > 0 {
            (config.max_bytes - previous).saturating_mul(replicas(config))
        } else {
            i64::from(is_new)
        };
        let reserved = |account| {
            self.meta
                .with(|catalog| catalog.totals(account))
                .reserved_bytes(config.storage)
        };
        let node_limits = self.registry.node_limits();
        let (account_limit, node_limit, error) = match config.storage {
            Storage::Memory => (
                limits.max_memory_bytes,
                node_limits.max_memory_bytes,
                Error::MemoryExceeded,
            ),
            Storage::File => (
                limits.max_store_bytes,
                node_limits.max_store_bytes,
                Error::StorageExceeded,
            ),
        };
        // Each replica of a memory stream must fit on one node.
        let exceeds_one_node =
            config.storage == Storage::Memory && wanted > 0 && (0..config.max_bytes).contains(&node_limit);
        let exceeds = |limit: i64, account| {
            limit >= 0 && wanted > 0 && reserved(account).saturating_add(wanted) > limit
        };
        let nodes = self.meta.with_members(|members| members.active().count()).max(1) as i64;
        let limit = if !has_tiers && exceeds(account_limit, Some(account)) {
            crate::limits::account_limit(config.storage)
        } else if exceeds_one_node || exceeds(node_limit.saturating_mul(nodes), None) {
            crate::limits::node_limit(config.storage)
        } else {
            return Ok(());
        };
        limit.report_in(
            account,
            format_args!("cannot reserve {wanted} bytes for stream {:?}", config.name),
        );
        Err(error)
    }

    fn exists(&self, account: &str, config: &StreamConfig) -> bool {
        self.meta
            .with(|catalog| catalog.find(account, &config.name))
            .is_some()
    }
}

/// Builds a stream's info, without the subjects and the cluster information.
fn build_info(view: &mut View, id: StreamId, options: &InfoOptions) -> Result<StreamInfo, Error> {
    let state = summarize_stream(view, id)?;
    let stream = view.stream(id).ok_or(Error::StreamNotFound)?;
    if !stream.is_complete() {
        return Err(Error::NotAvailable);
    }
    let mut info = StreamInfo {
        config: (*stream.config).clone(),
        created_ns: stream.created_ns,
        state,
        subjects: None,
        deleted: None,
        cluster: None,
    };
    if options.deleted_details {
        info.deleted = Some(view.deleted_seqs(id, MAX_DELETED).map_err(from_storage)?);
    }
    Ok(info)
}

pub(crate) fn summarize_stream(view: &mut View, id: StreamId) -> Result<StreamSummary, Error> {
    let first_ns = view.first_timestamp_ns(id).map_err(from_storage)?;
    let usage = view.tier_usage(id).map_err(from_storage)?;
    let stream = view.stream(id).ok_or(Error::StreamNotFound)?;
    let first_seq = stream.oldest_seq();
    Ok(StreamSummary {
        msgs: stream.total_msgs(),
        bytes: stream.total_bytes(),
        remote_bytes: usage.remote_bytes,
        backlog_bytes: usage.backlog_bytes,
        // A stream that never had a message reports 0.
        first_seq: if stream.last_seq == 0 { 0 } else { first_seq },
        first_ts_ns: first_ns.unwrap_or(0),
        last_seq: stream.last_seq,
        last_ts_ns: stream.last_ns,
        num_subjects: stream.num_subjects,
        num_deleted: (stream.last_seq + 1).saturating_sub(first_seq + stream.total_msgs()),
        consumers: stream.visible_consumer_count(),
    })
}

/// Lists the subjects that `options` ask for, if any.
fn subjects(
    view: &mut View,
    id: StreamId,
    options: &InfoOptions,
) -> Result<Scan<Option<SubjectCounts>>, Error> {
    let Some(filter) = options.subjects_filter.as_deref() else {
        return Ok(Scan::Done(None));
    };
    let scan = view
        .scan_subjects(id, &Filters::new([filter]))
        .map_err(from_storage)?;
    let reader = options.reader.clone();
    let offset = options.offset;
    Ok(scan.map(move |mut found| {
        found.retain(|(subject, _)| reader.may_read(subject));
        let text = |(subject, count): &(Box<[u8]>, u64)| {
            (Box::<str>::from(&*String::from_utf8_lossy(subject)), *count)
        };
        Some(Page {
            total: found.len(),
            offset,
            items: found.iter().skip(offset).take(MAX_SUBJECTS).map(text).collect(),
        })
    }))
}

/// Returns one page of a list, mapping each item.
pub(crate) fn page<T, R>(all: Vec<T>, offset: usize, limit: usize, map: impl Fn(T) -> R) -> Page<R> {
    let total = all.len();
    let offset = offset.min(total);
    Page {
        items: all.into_iter().skip(offset).take(limit).map(map).collect(),
        total,
        offset,
    }
}
