//! Creating, updating and deleting consumers.

use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::FixedState;
use mainstem_core::limits::Limit;

use super::consumer_queries::{await_reply, query_engine};
use crate::command::{Command, ConsumerId, SeqPair, StreamId};
use crate::config::{ConsumerConfig, ConsumerLimits, DeliverPolicy, Retention, StreamConfig};
use crate::delivery::ConsumerEngine;
use crate::error::Error;
use crate::events::Advisory;
use crate::handle::StreamRef;
use crate::keys::consumer::ConsumerRow;
use crate::machine::{Scan, StreamState, View};
use crate::matching::Filters;
use crate::meta::StreamRecord;
use crate::metadata::reconcile::into_result;
use crate::proposer::ProposalQueue;
use crate::replica_manager::replica::Replica;
use crate::types::{Action, ConsumerInfo};
use crate::{Consumers, from_storage, version};

/// Length of a generated consumer name.
const GENERATED_NAME_LEN: usize = 8;

/// The state that a conditional change was compared with.
#[derive(Clone, Copy)]
struct Comparison {
    is_expected_version: bool,
    /// The change must commit in this term, because another leader does not hold this node's lock.
    term: u64,
}

impl<'a> Consumers<'a> {
    /// Creates a consumer, or updates the existing one of that name.
    pub async fn create(
        self,
        account: &'a str,
        stream: &str,
        config: ConsumerConfig,
        action: Action,
        pedantic: bool,
    ) -> Result<ConsumerInfo, Error> {
        self.create_if(account, stream, config, action, pedantic, None)
            .await
    }

    /// Like [`create`](Self::create), but fails with [`version::MODIFIED`] if another version is expected.
    #[crate::boxed]
    pub async fn create_if(
        self,
        account: &'a str,
        stream: &str,
        config: ConsumerConfig,
        action: Action,
        pedantic: bool,
        expected: Option<u64>,
    ) -> Result<ConsumerInfo, Error> {
        // A new consumer must not receive what an earlier operation is still removing.
        self.finish_consumer_jobs(account, stream).await?;
        let info = self
            .put_consumer(account, stream, config, action, pedantic, expected)
            .await?;
        self.finish_consumer_jobs(account, stream).await?;
        Ok(info)
    }

    /// Waits for the stream's jobs if its consumers decide which messages it retains.
    pub(super) async fn finish_consumer_jobs(self, account: &str, stream: &str) -> Result<(), Error> {
        if let Ok((record, replica)) = self.streams.locate(account, stream)
            && record.config.retention != Retention::Limits
            && self.streams.finish_jobs(&replica, record.id).await?
        {
            replica
                .machine
                .with(|view| self.streams.registry.record_usage(view));
        }
        Ok(())
    }

    async fn put_consumer(
        self,
        account: &str,
        stream: &str,
        mut config: ConsumerConfig,
        action: Action,
        pedantic: bool,
        expected: Option<u64>,
    ) -> Result<ConsumerInfo, Error> {
        let scanned = self.scan_before_lock(account, stream, &config, pedantic).await?;
        let guard = self.streams.stream_locks.lock(account, stream).await;
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        let can_match = self.can_match_existing(&config, &record.config);
        config
            .validate(&record.config, &self.consumer_limits(account), pedantic)
            .inspect_err(|error| self.streams.report_consumer_limit(account, error))?;
        if !config.durable.is_empty() {
            config.name = config.durable.clone();
        }
        let comparison = self.compare(&replica, record.id, &config.name, expected).await?;
        let is_named = !config.name.is_empty();
        let existing = if is_named {
            self.find_consumer(&replica, record.id, &config.name)
        } else {
            None
        };
        config.is_unnamed = !is_named;
        if config.is_unnamed {
            config.name = self.generate_consumer_name(&replica, record.id);
        }
        let name = config.name.clone();
        let key = match existing {
            Some(_) if action == Action::Create && !can_match => {
                return Err(Error::ConsumerAlreadyExists);
            }
            Some((id, before)) => {
                self.update_consumer(&replica, &record, (id, &before), config, action, comparison)
                    .await?;
                if before.pause_until_ns > self.streams.clock.wall_ns() {
                    self.announce_pause(record.id, &name, before.pause_until_ns);
                }
                if before.sourcing {
                    return Ok(self.reset_at(&replica, (record.id, id), None, guard).await?.1);
                }
                (record.id, id)
            }
            None if action == Action::Update => return Err(Error::ConsumerDoesNotExist),
            None if comparison.is_some_and(|found| !found.is_expected_version) => {
                return Err(version::MODIFIED);
            }
            None => {
                let scanned_seq = scanned.filter(|(id, _)| *id == record.id).map(|(_, seq)| seq);
                self.new_consumer(account, &replica, &record, config, scanned_seq)
                    .await?
            }
        };
        // Locate the stream again: it may have moved meanwhile.
        if let Ok((_, replica)) = self.streams.locate(account, stream)
            && let Ok(reply) = query_engine(&replica, move |engine| engine.activate_and_describe(key)).await
        {
            // Counting the pending messages may take a long scan.
            if has_many_subjects(&replica, record.id) {
                drop(guard);
            }
            if let Ok(info) = await_reply(reply).await {
                return self.with_cluster_info(&replica, info);
            }
        }
        // Leadership has moved. A retry at the new leader finds a named consumer, but would duplicate an unnamed one, so delete
        // that.
        if !is_named {
            let (stream, consumer) = key;
            let command = Command::DeleteConsumer { stream, consumer };
            let deleted = self
                .streams
                .retry_across_leaders(|| self.streams.propose_to_stream(stream, &command))
                .await;
            deleted.map_err(|_| Error::OutcomeUnknown)?;
            self.announce_consumer_deleted(account, &record.config.name, &name);
        }
        Err(Error::NotAvailable)
    }

    /// Does a new consumer's scans in advance if they can be long, because other streams share the API lock. Returns the stream
    /// and the start sequence.
    async fn scan_before_lock(
        self,
        account: &str,
        stream: &str,
        config: &ConsumerConfig,
        pedantic: bool,
    ) -> Result<Option<(StreamId, u64)>, Error> {
        let is_large = self
            .streams
            .locate(account, stream)
            .is_ok_and(|(record, replica)| has_many_subjects(&replica, record.id));
        if !is_large {
            return Ok(None);
        }
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        let mut config = config.clone();
        let limits = self.consumer_limits(account);
        // The request reports an invalid configuration when it has the lock.
        let is_valid = config.validate(&record.config, &limits, pedantic).is_ok();
        let name = if config.durable.is_empty() {
            &config.name
        } else {
            &config.durable
        };
        if !is_valid || self.find_consumer(&replica, record.id, name).is_some() {
            return Ok(None);
        }
        let start = replica
            .lookup(|view| start_sequence(view, record.id, &config))
            .await?;
        let start_seq = replica.readers.finish(start).await?;
        // The engine needs no selection if it knows that all subjects match.
        let filters = Arc::new(Filters::new(config.filters()));
        let coverage = replica
            .lookup(|view| {
                view.scan_coverage(record.id, &filters, start_seq)
                    .map_err(from_storage)
            })
            .await?;
        if replica.readers.finish(coverage).await? {
            replica
                .machine
                .with(|view| view.confirm_coverage(record.id, &filters));
        }
        Ok(Some((record.id, start_seq)))
    }

    /// Whether repeating a create request can match the existing consumer. As in nats-server, it cannot for an ephemeral
    /// consumer on a standalone node without an explicit inactive threshold.
    fn can_match_existing(self, config: &ConsumerConfig, stream: &StreamConfig) -> bool {
        let has_threshold =
            config.inactive_threshold_ns > 0 || stream.consumer_limits.inactive_threshold_ns > 0;
        self.streams.peers.is_some() || !config.durable.is_empty() || has_threshold
    }

    async fn new_consumer(
        self,
        account: &str,
        replica: &Replica,
        record: &StreamRecord,
        mut config: ConsumerConfig,
        scanned_seq: Option<u64>,
    ) -> Result<(StreamId, ConsumerId), Error> {
        if config.holder().is_some() {
            return Err(crate::config::HOLD_IS_RESERVED);
        }
        self.check_consumer_count(account, replica, record)?;
        let handle = self
            .streams
            .registry
            .by_id(record.id)
            .ok_or(Error::StreamNotFound)?;
        // A work queue takes only consumers of all its messages, but another server's mirror or source may start anywhere.
        let requested =
            (config.sourcing && record.config.retention == Retention::WorkQueue).then(|| config.clone());
        if requested.is_some() {
            config.deliver_policy = DeliverPolicy::All;
            config.opt_start_seq = 0;
            config.opt_start_time_ns = None;
        }
        let query = |view: &mut View| {
            let stream = view.stream(record.id).ok_or(Error::StreamNotFound)?;
            stream.check_new_consumer(&config)?;
            let highest = stream.consumers().next_back().map_or(0, |consumer| consumer.id.0);
            let start = match scanned_seq {
                Some(seq) if config.deliver_policy == DeliverPolicy::Last => {
                    Scan::Done(seq.max(stream.oldest_seq()))
                }
                _ => start_sequence(view, record.id, requested.as_ref().unwrap_or(&config))?,
            };
            Ok((start, highest))
        };
        let (start, highest) = replica.lookup(query).await?;
        let start_seq = replica.readers.finish(start).await?;
        // Derive the ID from the clock too: earlier leaders may have assigned IDs to consumers that are deleted or not yet known
        // here.
        let consumer = handle.new_consumer_id(highest.max(self.streams.clock.wall_ns() / 1000));
        let name: Arc<str> = Arc::from(&*config.name);
        let pause_until_ns = config.pause_until_ns;
        let command = Command::CreateConsumer {
            stream: record.id,
            consumer,
            start_seq,
            config,
        };
        into_result(self.streams.propose_to_stream(record.id, &command).await?)?;
        let stream = Arc::clone(handle.name());
        self.streams.events.publish_advisory(
            account,
            Advisory::ConsumerCreated {
                stream,
                consumer: Arc::clone(&name),
            },
        );
        self.streams
            .announce_first_leader(account, handle.name(), Some(&name));
        if pause_until_ns > self.streams.clock.wall_ns() {
            self.announce_pause(record.id, &name, pause_until_ns);
        }
        Ok((record.id, consumer))
    }

    async fn update_consumer(
        self,
        replica: &Replica,
        record: &StreamRecord,
        (id, before): (ConsumerId, &ConsumerConfig),
        mut config: ConsumerConfig,
        action: Action,
        comparison: Option<Comparison>,
    ) -> Result<(), Error> {
        config.is_unnamed = before.is_unnamed;
        // Keep the pause deadline: only a pause request changes it.
        config.pause_until_ns = before.pause_until_ns;
        // Repeating a request changes nothing, whichever user does it.
        if *before == config.clone().with_owner(before.owner()) {
            return Ok(());
        }
        if action == Action::Create {
            return Err(Error::ConsumerAlreadyExists);
        }
        let key = (record.id, id);
        let bound = query_engine(replica, move |engine| engine.is_bound(key)).await?;
        replica.machine.with(|view| {
            let stream = view.stream(record.id).ok_or(Error::StreamNotFound)?;
            let consumer = stream.consumer(id).ok_or(Error::ConsumerNotFound)?;
            stream.check_changed_consumer(consumer, &config, bound)
        })?;
        config.name = before.name.clone();
        let command = Command::UpdateConsumer {
            stream: record.id,
            consumer: id,
            config,
        };
        self.commit(replica, record.id, &command, comparison).await?;
        replica.inbox.run(move |engine| engine.reconfigure(key));
        Ok(())
    }

    /// Compares a consumer's version with the expected one, if any. The caller holds the stream's lock until it has committed.
    async fn compare(
        self,
        replica: &Replica,
        stream: StreamId,
        name: &str,
        expected: Option<u64>,
    ) -> Result<Option<Comparison>, Error> {
        let Some(expected) = expected else { return Ok(None) };
        let term = replica.group.role().borrow().term;
        self.streams.cluster().replica_barrier(replica).await?;
        let current = replica.machine.with(|view| {
            let consumer = view.stream(stream)?.consumer_named(name)?;
            Some(version::consumer(consumer.created_ns, &consumer.config))
        });
        Ok(Some(Comparison {
            is_expected_version: current.unwrap_or(version::ABSENT) == expected,
            term,
        }))
    }

    async fn commit(
        self,
        replica: &Replica,
        stream: StreamId,
        command: &Command,
        comparison: Option<Comparison>,
    ) -> Result<(), Error> {
        let Some(comparison) = comparison else {
            return into_result(self.streams.propose_to_stream(stream, command).await?);
        };
        if !comparison.is_expected_version {
            return Err(version::MODIFIED);
        }
        let submitted = replica.proposals.submit_in_term(command, comparison.term);
        match into_result(ProposalQueue::outcome(submitted).await?) {
            // The stream's new group must compare again.
            Err(Error::Moving | Error::StreamNotFound) => Err(Error::NotAvailable),
            committed => committed,
        }
    }

    pub async fn delete(self, account: &'a str, stream: &str, name: &str) -> Result<(), Error> {
        self.delete_if(account, stream, name, None).await
    }

    /// Deletes a consumer, or fails with [`version::MODIFIED`] if another version is expected.
    #[crate::boxed]
    pub async fn delete_if(
        self,
        account: &'a str,
        stream: &str,
        name: &str,
        expected: Option<u64>,
    ) -> Result<(), Error> {
        let guard = self.streams.stream_locks.lock(account, stream).await;
        let (record, replica) = self.streams.locate_arrived(account, stream).await?;
        let comparison = self.compare(&replica, record.id, name, expected).await?;
        let (consumer, _) = self
            .find_consumer(&replica, record.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        let command = Command::DeleteConsumer {
            stream: record.id,
            consumer,
        };
        self.commit(&replica, record.id, &command, comparison).await?;
        // Stop the consumer before responding. If leadership has moved, the new leader's engine starts without it.
        let _ = query_engine(&replica, ConsumerEngine::process_changes).await;
        self.announce_consumer_deleted(account, stream, name);
        drop(guard);
        self.finish_consumer_jobs(account, stream).await
    }

    pub(super) fn announce_consumer_deleted(self, account: &str, stream: &str, consumer: &str) {
        let stream = stream.into();
        let consumer = consumer.into();
        self.streams
            .events
            .publish_advisory(account, Advisory::ConsumerDeleted { stream, consumer });
    }

    /// A consumer's configuration, if this node has a replica of the stream.
    pub fn config(self, account: &str, stream: &str, name: &str) -> Option<Arc<ConsumerConfig>> {
        let (record, replica) = self.streams.locate(account, stream).ok()?;
        self.find_consumer(&replica, record.id, name)
            .map(|(_, config)| config)
    }

    pub(crate) fn find_consumer(
        self,
        replica: &Replica,
        stream: StreamId,
        name: &str,
    ) -> Option<(ConsumerId, Arc<ConsumerConfig>)> {
        replica.machine.with(|view| {
            let consumer = view.stream(stream)?.consumer_named(name)?;
            (!consumer.config.is_share()).then(|| (consumer.id, Arc::clone(&consumer.config)))
        })
    }

    pub fn consumer_limits(self, account: &str) -> ConsumerLimits {
        ConsumerLimits {
            max_request_batch: self.streams.options.max_request_batch,
            max_ack_pending: self.streams.options.max_ack_pending,
            account_max_ack_pending: self.streams.registry.usage(account).limits().max_ack_pending,
        }
    }

    pub(super) fn check_consumer_count(
        self,
        account: &str,
        replica: &Replica,
        record: &StreamRecord,
    ) -> Result<(), Error> {
        let stream_limit = record.config.max_consumers;
        let account_limit = self.streams.limits_for(account, &record.config).max_consumers;
        let limit = match (stream_limit > 0, account_limit > 0) {
            (true, true) => stream_limit.min(account_limit),
            (true, false) => stream_limit,
            (false, true) => account_limit,
            (false, false) => return Ok(()),
        };
        let count = replica.machine.with(|view| {
            view.stream(record.id)
                .map_or(0, |stream| stream.consumers().len() - stream.hold_count)
        });
        if count as i64 >= limit {
            if limit == account_limit {
                let stream = &record.config.name;
                Limit::AccountConsumers
                    .report_in(account, format_args!("refused a consumer of stream {stream:?}"));
            }
            Err(Error::MaximumConsumers)
        } else {
            Ok(())
        }
    }

    /// Generates a name that no consumer of the stream has.
    fn generate_consumer_name(self, replica: &Replica, stream: StreamId) -> Box<str> {
        let hasher = FixedState::with_seed(self.streams.clock.wall_ns());
        let mut names = (0_u64..).map(|attempt| base62(hasher.hash_one(attempt)));
        names
            .find(|name| self.find_consumer(replica, stream, name).is_none())
            .unwrap_or_default()
    }

    /// Creates or replaces a consumer of an importing stream, with everything up to `position` acknowledged.
    #[crate::boxed]
    pub async fn import(
        self,
        stream: &'a StreamRef,
        config: ConsumerConfig,
        created_ns: u64,
        position: SeqPair,
    ) -> Result<(), Error> {
        let account = stream.account();
        let mut config = config;
        let _guard = self.streams.stream_locks.lock(account, stream.name()).await;
        let (record, replica) = self.streams.locate_arrived(account, stream.name()).await?;
        config
            .validate(&record.config, &self.consumer_limits(account), false)
            .inspect_err(|error| self.streams.report_consumer_limit(account, error))?;
        if self.find_consumer(&replica, record.id, &config.name).is_none() {
            self.check_consumer_count(account, &replica, &record)?;
        }
        let now_ns = self.streams.clock.wall_ns();
        let row = ConsumerRow {
            created_ns: created_ns.min(now_ns),
            delivered: position,
            ack_floor: position,
            reserved: position.stream,
            config,
            ..ConsumerRow::default()
        };
        let command = Command::ImportConsumer {
            stream: record.id,
            consumer: stream.new_consumer_id(now_ns / 1000),
            row: row.encode().into(),
        };
        into_result(self.streams.propose_to_stream(record.id, &command).await?)
    }
}

pub(super) fn has_many_subjects(replica: &Replica, id: StreamId) -> bool {
    replica
        .machine
        .with(|view| view.stream(id).is_some_and(StreamState::has_many_subjects))
}

/// Returns a new consumer's start sequence under its deliver policy.
fn start_sequence(view: &mut View, id: StreamId, config: &ConsumerConfig) -> Result<Scan<u64>, Error> {
    let stream = view.stream(id).ok_or(Error::StreamNotFound)?;
    let first = stream.oldest_seq();
    let first_local = stream.first_local_seq();
    let last = stream.stable_seq().max(first_local - 1);
    let filters = Filters::new(config.filters());
    let start = match config.deliver_policy {
        DeliverPolicy::All => first,
        DeliverPolicy::New => last + 1,
        // As in nats-server, this tells a mirror that its origin is behind it.
        DeliverPolicy::ByStartSequence if config.direct => config.opt_start_seq.min(last + 1),
        DeliverPolicy::ByStartSequence => config.opt_start_seq,
        DeliverPolicy::ByStartTime => {
            let start_ns = config.opt_start_time_ns.unwrap_or(0).max(0) as u64;
            view.seq_at_time(id, start_ns).map_err(from_storage)?
        }
        DeliverPolicy::Last => {
            let scan = view.scan_last_seq(id, &filters).map_err(from_storage)?;
            return Ok(scan.map(move |seq| seq.unwrap_or(last + 1).max(first)));
        }
        // The engine finds the actual first message when it activates the consumer.
        DeliverPolicy::LastPerSubject => {
            view.check_last_per_subject(id, last)?;
            first_local
        }
    };
    Ok(Scan::Done(start.max(first)))
}

/// Formats a number as a fixed-length base 62 string.
fn base62(mut number: u64) -> Box<str> {
    const ALPHABET: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut name = String::with_capacity(GENERATED_NAME_LEN);
    for _ in 0..GENERATED_NAME_LEN {
        name.push(char::from(ALPHABET[(number % 62) as usize]));
        number /= 62;
    }
    name.into()
}

/// Checks that a stream's existing consumers satisfy its new consumer limits, and that share groups keep its retention policy.
pub(super) fn check_consumers_within_limits(
    replica: &Replica,
    record: &StreamRecord,
    new: &StreamConfig,
) -> Result<(), Error> {
    let has_shares = |view: &mut View| {
        view.stream(record.id)
            .is_some_and(|stream| stream.visible_consumer_count() < stream.consumers().len())
    };
    if new.retention != record.config.retention && replica.machine.with(has_shares) {
        return Err(Error::InvalidStream(
            "the retention policy cannot change while share groups read the stream".into(),
        ));
    }
    let old = record.config.consumer_limits;
    let limits = new.consumer_limits;
    let threshold = limits.inactive_threshold_ns;
    let pending = limits.max_ack_pending;
    let changed = (threshold > 0 && threshold != old.inactive_threshold_ns)
        || (pending > 0 && pending != old.max_ack_pending);
    if !changed {
        return Ok(());
    }
    let mut violating: Vec<String> = replica.machine.with(|view| {
        let consumers = view
            .stream(record.id)
            .into_iter()
            .flat_map(|stream| stream.visible_consumers());
        let violating = consumers.filter(|consumer| {
            let config = &consumer.config;
            (threshold > 0 && config.inactive_threshold_ns > threshold)
                || (pending > 0 && config.max_ack_pending > pending)
        });
        violating.map(|consumer| consumer.name.to_string()).collect()
    });
    if violating.is_empty() {
        return Ok(());
    }
    violating.sort();
    let names = violating.join(", ");
    Err(Error::LimitsViolateConsumers(names.into()))
}
