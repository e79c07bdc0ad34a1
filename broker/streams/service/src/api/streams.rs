//! Updating, deleting, purging and describing streams.

use std::sync::Arc;

use super::consumers::check_consumers;
use super::deletion::DeletionIntent;
use super::inquiries::consumers_of;
use crate::command::{Command, StreamId};
use crate::config::{Compression, Metadata, Storage, StreamConfig, StreamLimits, check_stream_update};
use crate::engine::Engine;
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::View;
use crate::matching::{self, Filters};
use crate::meta::{MetaCommand, Placed};
use crate::metadata::reconcile::done;
use crate::outlet::Advisory;
use crate::proposer::Leader;
use crate::replicas::lane::Lane;
use crate::types::{AccountInfo, InfoOptions, Page, PurgeOptions, StreamInfo, StreamSummary};
use crate::{Streams, from_storage};

/// Maximum subjects in one stream info response.
const MAX_SUBJECTS: usize = 100_000;

/// Maximum deleted sequences in one stream info response.
const MAX_DELETED: usize = 1 << 20;

impl Streams {
    #[crate::boxed]
    pub async fn update_stream(
        &self,
        account: &str,
        config: StreamConfig,
        pedantic: bool,
    ) -> Result<StreamInfo, Error> {
        self.update_stream_after(account, config, pedantic, async { Ok(()) })
            .await
    }

    /// Like [`update_stream`](Self::update_stream). `prepare` runs after validation, while other changes of the stream wait.
    pub async fn update_stream_after(
        &self,
        account: &str,
        mut config: StreamConfig,
        pedantic: bool,
        prepare: impl Future<Output = Result<(), Error>> + Send,
    ) -> Result<StreamInfo, Error> {
        self.controller.await_nodes(&config).await;
        let turn = self.turns.of(account, &config.name).await;
        let (before, lane) = self.locate(account, &config.name)?;
        self.prepare_config(account, &mut config, pedantic).await?;
        check_stream_update(&before.config, &mut config)?;
        self.controller.check_placement(&config)?;
        check_consumers(&lane, &before, &config)?;
        self.check_room(account, &config, before.config.max_bytes.max(0))?;
        if self
            .meta
            .with(|names| names.overlaps(account, &config.subjects, Some(before.id)))
        {
            return Err(Error::SubjectsOverlap);
        }
        prepare.await?;
        let placed = self
            .change_stream(&MetaCommand::Update {
                id: before.id,
                config,
            })
            .await?;
        if let Err(error) = self.apply_newest_config(Arc::clone(&placed)).await {
            if self.peers.is_some() {
                // The recorded configuration will take effect: the group's next leader reconciles it.
                let is_there = self.meta.with(|names| names.get(placed.id)).is_some();
                return Err(if is_there { Error::OutcomeUnknown } else { error });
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
        if let Some(stream) = self.registry.by_id(placed.id) {
            if self.peers.is_none() {
                stream.reconfigure(&placed.config);
                self.announce_config(&stream, Some(&placed.config));
            }
            let name = Arc::clone(stream.name());
            self.outlet
                .advisory(account, Advisory::StreamUpdated { stream: name });
        }
        let described = self.describe_updated(&placed).await;
        drop(turn);
        self.spread_subjects(&placed, placed.config.subjects != before.config.subjects)
            .await;
        described
    }

    /// Passes a stream's configuration, or its deletion, to the frontends and to the log, which all streams share.
    pub(crate) fn announce_config(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        self.outlet.stream_changed(stream, config);
        let mut compressed = self.compressed.lock();
        match config
            .is_some_and(|config| config.compression == Compression::S2 && config.storage == Storage::File)
        {
            true => compressed.insert(stream.id()),
            false => compressed.remove(&stream.id()),
        };
        self.log.set_compression(!compressed.is_empty());
    }

    /// Describes a stream after an update. It takes a read barrier, because a remote leader can respond before the local replica
    /// has applied the change.
    async fn describe_updated(&self, placed: &Placed) -> Result<StreamInfo, Error> {
        let (placed, lane) = self.caught_up(&placed.account, &placed.config.name).await?;
        lane.machine.with(|view| self.registry.count(view));
        lane.desk.run(Engine::take_changes);
        self.describe_in(&lane, placed.id, &InfoOptions::default())
    }

    /// Deletes a stream. If its group has no leader, the data is removed once it has one.
    pub async fn delete_stream(&self, account: &str, name: &str) -> Result<(), Error> {
        self.delete(account, name, None).await
    }

    #[crate::boxed]
    pub(crate) async fn delete(
        &self,
        account: &str,
        name: &str,
        intent: Option<&DeletionIntent>,
    ) -> Result<(), Error> {
        let turn = self.turns.of(account, name).await;
        let placed = self.meta.with(|names| names.find(account, name));
        let placed = placed.ok_or(Error::StreamNotFound)?;
        let lane = self.lane_of(&placed);
        let is_led = self.lanes.leader(placed.group) != Leader::Nobody;
        if lane.is_none() && (is_led || self.peers.is_none()) {
            return Err(self.locate(account, name).err().unwrap_or(Error::NotAvailable));
        }
        let stream = self.registry.by_id(placed.id);
        let consumers = lane.as_ref().map(|lane| consumers_of(lane, placed.id));
        let unroute = || {
            stream
                .iter()
                .for_each(|stream| self.announce_config(stream, None))
        };
        let deleted = if let Some(DeletionIntent(prepared)) = intent {
            let (id, expected) = (prepared.id, StreamConfig::clone(&prepared.config));
            // It may be refused, so the stream keeps its routes until it commits.
            let deleted = self.change_stream(&MetaCommand::DeleteIf { id, expected }).await;
            deleted.inspect(|_| unroute())
        } else {
            unroute();
            self.change_stream(&MetaCommand::Delete { id: placed.id }).await
        };
        if let Err(error) = &deleted {
            let error = error.clone();
            match (&stream, &self.peers) {
                // The outcome may be unknown, so restore the routes from the current metadata.
                (Some(_), Some(_)) => self.follow_now(placed.id),
                (Some(stream), None) => self.announce_config(stream, Some(&placed.config)),
                (None, _) => {}
            }
            return Err(error);
        }
        // The record is deleted. If removing the data fails, a restart or the group's leader removes it later.
        let door = match deleted {
            Ok(placed) => self
                .lanes
                .entrance(placed.group)
                .map(|entrance| Arc::clone(&entrance.door)),
            Err(_) => None,
        };
        let door = door.or_else(|| lane.map(|lane| Arc::clone(&lane.door)));
        let removed = match door.filter(|_| is_led || self.peers.is_none()) {
            Some(door) => door.call(&Command::DeleteStream { stream: placed.id }).await,
            None => Err(Error::NotAvailable),
        };
        match removed.and_then(done) {
            Err(error) if self.peers.is_some() => {
                tracing::info!(stream = placed.id.0, %error, "removal of the stream's data is deferred");
            }
            removed => removed?,
        }
        if let Some(lane) = self.lanes.get(placed.group) {
            // Update usage before responding, so that the client can reuse the space at once.
            lane.machine.with(|view| self.registry.count(view));
        }
        if let Some(stream) = stream {
            self.registry.remove(&stream);
            let name = Arc::clone(stream.name());
            for (consumer, _) in consumers.into_iter().flatten() {
                self.tell_deleted(account, &name, &consumer);
            }
            self.outlet
                .advisory(account, Advisory::StreamDeleted { stream: name });
        }
        drop(turn);
        self.spread(placed.id).await;
        Ok(())
    }

    /// Purges messages, and returns how many were removed.
    pub async fn purge(&self, account: &str, name: &str, purge: PurgeOptions) -> Result<u64, Error> {
        let (placed, lane) = self.locate_arrived(account, name).await?;
        let mut below_seq = purge.below_seq;
        if below_seq == 0 && purge.keep == 0 && purge.filter.is_some() {
            // A filtered purge takes several steps. Bound it, so that messages published meanwhile stay.
            let last_seq = |view: &mut View| view.stream(placed.id).map_or(0, |stream| stream.last_seq);
            below_seq = lane.machine.with(last_seq) + 1;
        }
        let command = Command::Purge {
            stream: placed.id,
            filter: purge.filter.unwrap_or_default(),
            below_seq,
            keep: purge.keep,
        };
        self.remove(&lane, placed.id, &command).await
    }

    #[crate::boxed]
    pub async fn delete_message(
        &self,
        account: &str,
        name: &str,
        seq: u64,
        _erase: bool,
    ) -> Result<(), Error> {
        let (placed, lane) = self.locate_arrived(account, name).await?;
        let command = Command::DeleteMessage {
            stream: placed.id,
            seq,
        };
        self.remove(&lane, placed.id, &command).await.map(drop)
    }

    /// Removes one message, and returns whether it existed.
    pub async fn delete_if_present(&self, account: &str, name: &str, seq: u64) -> Result<bool, Error> {
        match self.delete_message(account, name, seq, false).await {
            Err(Error::SequenceNotFound { .. }) => Ok(false),
            // A sequence below the first one.
            Err(Error::DeleteFailed(why)) if why == Error::NoMessageFound.to_string() => Ok(false),
            removed => removed.map(|()| true),
        }
    }

    async fn remove(&self, lane: &Lane, id: StreamId, command: &Command) -> Result<u64, Error> {
        let deleted = match command {
            Command::DeleteMessage { seq, .. } => Some(*seq),
            _ => None,
        };
        let removed = self.by_steps(id, command).await?;
        // Update usage before responding, so that the client can reuse the space at once.
        lane.machine.with(|view| self.registry.count(view));
        lane.desk.run(move |engine| match deleted {
            Some(seq) => engine.deleted(id, seq),
            None => engine.purged(id),
        });
        Ok(removed)
    }

    /// Fetches the info of streams from their leaders, omitting those whose leader is unavailable.
    pub async fn infos(&self, ids: &[StreamId]) -> Vec<StreamInfo> {
        let placed: Vec<_> = self
            .meta
            .with(|names| ids.iter().filter_map(|id| names.get(*id)).collect());
        self.describe_all(&placed).await
    }

    #[crate::boxed]
    pub async fn stream_info(
        &self,
        account: &str,
        name: &str,
        options: &InfoOptions,
    ) -> Result<StreamInfo, Error> {
        let (placed, lane) = self.locate_arrived(account, name).await?;
        let cluster = self.cluster_info(lane.number());
        let describe = |view: &mut View| described(view, placed.id, options);
        let info = lane.look(describe).await?;
        Ok(StreamInfo { cluster, ..info })
    }

    /// Returns a stream's subjects from the local metadata, or `None` if it is unknown.
    pub fn subjects(&self, account: &str, stream: &str) -> Option<Vec<Box<str>>> {
        let placed = self.meta.with(|names| names.find(account, stream));
        placed.map(|placed| placed.config.subjects.clone())
    }

    /// Returns a stream's user-defined metadata as known locally, or `None` if the stream is unknown.
    pub fn metadata(&self, account: &str, stream: &str) -> Option<Metadata> {
        let placed = self.meta.with(|names| names.find(account, stream));
        placed.map(|placed| placed.config.metadata.clone())
    }

    /// Returns a stream's configuration from the local metadata, or `None` if it is unknown.
    pub fn config(&self, account: &str, stream: &str) -> Option<Arc<StreamConfig>> {
        let placed = self.meta.with(|names| names.find(account, stream));
        placed.map(|placed| Arc::clone(&placed.config))
    }

    /// Returns a page of the names of an account's streams whose subjects overlap `filter`.
    pub fn stream_names(
        &self,
        account: &str,
        filter: Option<&str>,
        offset: usize,
        limit: usize,
    ) -> Page<Box<str>> {
        let all = self.placed_of(account, filter);
        page(all, offset, limit, |placed| placed.config.name.clone())
    }

    pub async fn stream_list(
        &self,
        account: &str,
        filter: Option<&str>,
        offset: usize,
        limit: usize,
    ) -> Result<Page<StreamInfo>, Error> {
        let placed = page(self.placed_of(account, filter), offset, limit, |placed| placed);
        Ok(Page {
            items: self.describe_or_name(&placed.items).await,
            total: placed.total,
            offset: placed.offset,
        })
    }

    /// Returns an account's limits and cluster-wide usage, counting every replica. Streams whose leader is unavailable are not
    /// counted.
    pub async fn account_info_of_all(&self, account: &str) -> AccountInfo {
        let mut info = self.account_info(account);
        if self.peers.is_none() {
            return info;
        }
        (info.memory_bytes, info.store_bytes, info.consumers) = (0, 0, 0);
        for stream in self.describe_all(&self.placed_of(account, None)).await {
            let replicas = u64::try_from(stream.config.num_replicas).unwrap_or(1).max(1);
            let bytes = stream.state.bytes.saturating_mul(replicas);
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
        for placed in self.placed_of(account, None) {
            info.streams += 1;
            let reserved = placed.config.max_bytes.max(0) as u64;
            match placed.config.storage {
                Storage::Memory => info.reserved_memory_bytes += reserved,
                Storage::File => info.reserved_store_bytes += reserved,
            }
            if let Some(lane) = self.lane_of(&placed) {
                info.consumers += lane.machine.with(|view| {
                    // Include writes that were acknowledged but not yet counted.
                    self.registry.count(view);
                    let stream = view.stream(placed.id);
                    stream.map_or(0, |stream| stream.consumers().len())
                });
            }
        }
        let usage = self.registry.usage(account);
        info.memory_bytes = usage.bytes(Storage::Memory);
        info.store_bytes = usage.bytes(Storage::File);
        info.limits = usage.limits();
        info
    }

    pub fn accounts(&self) -> Vec<Arc<str>> {
        self.meta.with(|names| names.accounts())
    }

    fn placed_of(&self, account: &str, filter: Option<&str>) -> Vec<Arc<Placed>> {
        let captures = |placed: &&Arc<Placed>| {
            filter.is_none_or(|filter| {
                let subjects = &placed.config.subjects;
                subjects.iter().any(|subject| matching::overlap(subject, filter))
            })
        };
        self.meta
            .with(|names| names.of_account(account).filter(captures).cloned().collect())
    }

    pub(crate) fn describe(&self, placed: &Placed, options: &InfoOptions) -> Result<StreamInfo, Error> {
        let lane = self.lane_of(placed).ok_or(match self.peers {
            Some(_) => Error::NotAvailable,
            None => Error::StreamNotFound,
        })?;
        self.describe_in(&lane, placed.id, options)
    }

    /// Describes a stream from a local replica.
    pub(crate) fn describe_in(
        &self,
        lane: &Lane,
        id: StreamId,
        options: &InfoOptions,
    ) -> Result<StreamInfo, Error> {
        let info = lane.machine.with(|view| described(view, id, options))?;
        Ok(StreamInfo {
            cluster: self.cluster_info(lane.number()),
            ..info
        })
    }

    pub(crate) fn stream_limits(&self, account: &str, config: &StreamConfig) -> StreamLimits {
        let limits = self.registry.usage(account).limits();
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
    pub(crate) fn check_room(&self, account: &str, config: &StreamConfig, had: i64) -> Result<(), Error> {
        let limits = self.registry.usage(account).limits();
        let streams = self.meta.with(|names| names.count(account)) as i64;
        let is_new = had == 0 && !self.exists(account, config);
        if is_new && limits.max_streams > 0 && streams >= limits.max_streams {
            return Err(Error::MaximumStreams);
        }
        if limits.max_consumers > 0 && config.max_consumers > limits.max_consumers {
            return Err(Error::MaximumConsumers);
        }
        let replicas = |config: &StreamConfig| i64::from(config.num_replicas.max(1));
        let wanted = match config.max_bytes > 0 {
            true => (config.max_bytes - had).saturating_mul(replicas(config)),
            false => i64::from(is_new),
        };
        let reserved = |account| {
            self.meta
                .with(|names| names.totals(account))
                .reserved_bytes(config.storage)
        };
        let of_all = self.registry.node_limits();
        let (of_account, of_node, error) = match config.storage {
            Storage::Memory => (
                limits.max_memory_bytes,
                of_all.max_memory_bytes,
                Error::MemoryExceeded,
            ),
            Storage::File => (
                limits.max_store_bytes,
                of_all.max_store_bytes,
                Error::StorageExceeded,
            ),
        };
        let over = |limit: i64, account| {
            limit >= 0 && wanted > 0 && reserved(account).saturating_add(wanted) > limit
        };
        let nodes = self.meta.with_members(|members| members.active().count()).max(1) as i64;
        if over(of_account, Some(account)) || over(of_node.saturating_mul(nodes), None) {
            return Err(error);
        }
        Ok(())
    }

    fn exists(&self, account: &str, config: &StreamConfig) -> bool {
        self.meta
            .with(|names| names.find(account, &config.name))
            .is_some()
    }
}

/// Builds a stream's info, without the cluster information.
fn described(view: &mut View, id: StreamId, options: &InfoOptions) -> Result<StreamInfo, Error> {
    let state = summary(view, id)?;
    let stream = view.stream(id).ok_or(Error::StreamNotFound)?;
    if !stream.is_whole() {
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
        info.deleted = Some(view.deleted(id, MAX_DELETED).map_err(from_storage)?);
    }
    if let Some(filter) = &options.subjects_filter {
        info.subjects = Some(subjects(view, id, filter, options)?);
    }
    Ok(info)
}

pub(crate) fn summary(view: &mut View, id: StreamId) -> Result<StreamSummary, Error> {
    let first_seq = view.stream(id).ok_or(Error::StreamNotFound)?.first_seq;
    let first = view.position(id, first_seq).map_err(from_storage)?;
    let stream = view.stream(id).ok_or(Error::StreamNotFound)?;
    Ok(StreamSummary {
        msgs: stream.msgs,
        bytes: stream.bytes,
        // A stream that never had a message reports 0.
        first_seq: if stream.last_seq == 0 { 0 } else { first_seq },
        first_ts_ns: first.map_or(0, |first| first.timestamp_ns),
        last_seq: stream.last_seq,
        last_ts_ns: stream.last_ns,
        num_subjects: stream.num_subjects,
        num_deleted: stream.num_deleted(),
        consumers: stream.consumers().len(),
    })
}

fn subjects(
    view: &mut View,
    id: StreamId,
    filter: &str,
    options: &InfoOptions,
) -> Result<Page<(Box<str>, u64)>, Error> {
    let mut found = view
        .subjects(id, &Filters::new([filter]), usize::MAX - 1)
        .map_err(from_storage)?
        .unwrap_or_default();
    found.retain(|(subject, _)| options.reader.may_read(subject));
    let offset = options.offset;
    let text = |(subject, count): &(Box<[u8]>, u64)| (Box::from(&*String::from_utf8_lossy(subject)), *count);
    Ok(Page {
        total: found.len(),
        offset,
        items: found.iter().skip(offset).take(MAX_SUBJECTS).map(text).collect(),
    })
}

/// Returns one page of a list, mapping each item.
pub(crate) fn page<T, R>(all: Vec<T>, offset: usize, limit: usize, show: impl Fn(T) -> R) -> Page<R> {
    let total = all.len();
    let offset = offset.min(total);
    Page {
        items: all.into_iter().skip(offset).take(limit).map(show).collect(),
        total,
        offset,
    }
}
