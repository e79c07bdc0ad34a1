//! Creating, updating and deleting consumers.

use std::hash::BuildHasher;
use std::sync::Arc;

use foldhash::fast::FixedState;

use super::inquiries::{ask, ask_for};
use crate::command::{Command, ConsumerId, StreamId};
use crate::config::{ConsumerConfig, ConsumerLimits, DeliverPolicy, StreamConfig};
use crate::engine::Engine;
use crate::error::Error;
use crate::machine::View;
use crate::matching::Filters;
use crate::meta::Placed;
use crate::metadata::reconcile::done;
use crate::outlet::Advisory;
use crate::replicas::lane::Lane;
use crate::types::{Action, ConsumerInfo};
use crate::{Streams, from_storage};

/// Length of a generated consumer name.
const NAME_LETTERS: usize = 8;

impl Streams {
    /// Creates a consumer, or updates the existing one of that name.
    #[crate::boxed]
    pub async fn create_consumer(
        &self,
        account: &str,
        stream: &str,
        config: ConsumerConfig,
        action: Action,
        pedantic: bool,
    ) -> Result<ConsumerInfo, Error> {
        let _turn = self.turns.of(account, stream).await;
        let (placed, lane) = self.locate_arrived(account, stream).await?;
        let mut config = config;
        let is_as_before = self.is_comparable(&config, &placed.config);
        config.validate(&placed.config, &self.consumer_limits(account), pedantic)?;
        if config.needs_format_5() {
            self.require_consumer_features().await?;
        }
        if !config.durable.is_empty() {
            config.name = config.durable.clone();
        }
        let is_named = !config.name.is_empty();
        let existing = match is_named {
            true => self.existing(&lane, placed.id, &config.name),
            false => None,
        };
        config.is_unnamed = !is_named;
        if config.is_unnamed {
            config.name = self.made_up_name(&lane, placed.id);
        }
        let name = config.name.clone();
        let key = match existing {
            Some(_) if action == Action::Create && !is_as_before => {
                return Err(Error::ConsumerAlreadyExists);
            }
            Some((id, before)) => {
                self.update_consumer(&lane, &placed, (id, &before), config, action)
                    .await?;
                if before.pause_until_ns > self.clock.wall_ns() {
                    self.announce_pause(placed.id, &name, before.pause_until_ns);
                }
                if before.sourcing {
                    return Ok(self.reset_at(&lane, (placed.id, id), None).await?.1);
                }
                (placed.id, id)
            }
            None if action == Action::Update => return Err(Error::ConsumerDoesNotExist),
            None => self.new_consumer(account, &lane, &placed, config).await?,
        };
        // Locate the stream again: it may have moved meanwhile.
        if let Ok((_, lane)) = self.locate(account, stream)
            && let Ok(info) = ask_for(&lane, move |engine| engine.take_into_use(key)).await
        {
            return self.placed_info(&lane, info);
        }
        // Leadership has moved. A retry at the new leader finds a named consumer, but would duplicate an unnamed one, so delete
        // that.
        if !is_named {
            let (stream, consumer) = key;
            let command = Command::DeleteConsumer { stream, consumer };
            let deleted = self.until_led(|| self.command(stream, &command)).await;
            deleted.map_err(|_| Error::OutcomeUnknown)?;
            self.tell_deleted(account, &placed.config.name, &name);
        }
        Err(Error::NotAvailable)
    }

    /// Whether repeating a create request can match the existing consumer. As in nats-server, it cannot for an ephemeral
    /// consumer on a standalone node without an explicit inactive threshold.
    fn is_comparable(&self, config: &ConsumerConfig, stream: &StreamConfig) -> bool {
        let is_given = config.inactive_threshold_ns > 0 || stream.consumer_limits.inactive_threshold_ns > 0;
        self.peers.is_some() || !config.durable.is_empty() || is_given
    }

    async fn new_consumer(
        &self,
        account: &str,
        lane: &Lane,
        placed: &Placed,
        config: ConsumerConfig,
    ) -> Result<(StreamId, ConsumerId), Error> {
        if config.holder().is_some() {
            return Err(crate::config::HOLD_IS_RESERVED);
        }
        self.check_count(account, lane, placed)?;
        let handle = self.registry.by_id(placed.id).ok_or(Error::StreamNotFound)?;
        let look = |view: &mut View| {
            let stream = view.stream(placed.id).ok_or(Error::StreamNotFound)?;
            stream.check_new_consumer(&config)?;
            let highest = stream.consumers().next_back().map_or(0, |consumer| consumer.id.0);
            Ok((start_of(view, placed.id, &config)?, highest))
        };
        let (start_seq, highest) = lane.look(look).await?;
        // Derive the ID from the clock too: earlier leaders may have assigned IDs to consumers that are deleted or not yet known
        // here.
        let consumer = handle.new_consumer_id(highest.max(self.clock.wall_ns() / 1000));
        let name: Arc<str> = Arc::from(&*config.name);
        let pause_until_ns = config.pause_until_ns;
        let command = Command::CreateConsumer {
            stream: placed.id,
            consumer,
            start_seq,
            config,
        };
        done(self.command(placed.id, &command).await?)?;
        let stream = Arc::clone(handle.name());
        self.outlet.advisory(
            account,
            Advisory::ConsumerCreated {
                stream,
                consumer: Arc::clone(&name),
            },
        );
        self.announce_first_leader(account, handle.name(), Some(&name));
        if pause_until_ns > self.clock.wall_ns() {
            self.announce_pause(placed.id, &name, pause_until_ns);
        }
        Ok((placed.id, consumer))
    }

    async fn update_consumer(
        &self,
        lane: &Lane,
        placed: &Placed,
        (id, before): (ConsumerId, &ConsumerConfig),
        mut config: ConsumerConfig,
        action: Action,
    ) -> Result<(), Error> {
        config.is_unnamed = before.is_unnamed;
        // Only a pause request changes this.
        config.pause_until_ns = before.pause_until_ns;
        // Repeating a request changes nothing, whichever user does it.
        if *before == config.clone().with_owner(before.owner()) {
            return Ok(());
        }
        if action == Action::Create {
            return Err(Error::ConsumerAlreadyExists);
        }
        let key = (placed.id, id);
        let bound = ask(lane, move |engine| engine.is_bound(key)).await?;
        lane.machine.with(|view| {
            let stream = view.stream(placed.id).ok_or(Error::StreamNotFound)?;
            let consumer = stream.consumer(id).ok_or(Error::ConsumerNotFound)?;
            stream.check_changed_consumer(consumer, &config, bound)
        })?;
        config.name = before.name.clone();
        let command = Command::UpdateConsumer {
            stream: placed.id,
            consumer: id,
            config,
        };
        done(self.command(placed.id, &command).await?)?;
        lane.desk.run(move |engine| engine.reconfigure(key));
        Ok(())
    }

    #[crate::boxed]
    pub async fn delete_consumer(&self, account: &str, stream: &str, name: &str) -> Result<(), Error> {
        let _turn = self.turns.of(account, stream).await;
        let (placed, lane) = self.locate_arrived(account, stream).await?;
        let (consumer, _) = self
            .existing(&lane, placed.id, name)
            .ok_or(Error::ConsumerNotFound)?;
        let command = Command::DeleteConsumer {
            stream: placed.id,
            consumer,
        };
        done(self.command(placed.id, &command).await?)?;
        // Stop the consumer before responding. If leadership has moved, the new leader's engine starts without it.
        let _ = ask(&lane, Engine::take_changes).await;
        self.tell_deleted(account, stream, name);
        Ok(())
    }

    pub(super) fn tell_deleted(&self, account: &str, stream: &str, consumer: &str) {
        let (stream, consumer) = (stream.into(), consumer.into());
        self.outlet
            .advisory(account, Advisory::ConsumerDeleted { stream, consumer });
    }

    /// A consumer's configuration, if this node has a replica of the stream.
    pub fn consumer_config(&self, account: &str, stream: &str, name: &str) -> Option<Arc<ConsumerConfig>> {
        let (placed, lane) = self.locate(account, stream).ok()?;
        self.existing(&lane, placed.id, name).map(|(_, config)| config)
    }

    pub(crate) fn existing(
        &self,
        lane: &Lane,
        stream: StreamId,
        name: &str,
    ) -> Option<(ConsumerId, Arc<ConsumerConfig>)> {
        lane.machine.with(|view| {
            let consumer = view.stream(stream)?.consumer_named(name)?;
            Some((consumer.id, Arc::clone(&consumer.config)))
        })
    }

    pub(crate) fn consumer_limits(&self, account: &str) -> ConsumerLimits {
        ConsumerLimits {
            max_request_batch: self.options.max_request_batch,
            max_ack_pending: self.options.max_ack_pending,
            account_max_ack_pending: self.registry.usage(account).limits().max_ack_pending,
        }
    }

    pub(super) fn check_count(&self, account: &str, lane: &Lane, placed: &Placed) -> Result<(), Error> {
        let of_stream = placed.config.max_consumers;
        let of_account = self.registry.usage(account).limits().max_consumers;
        let limit = match (of_stream > 0, of_account > 0) {
            (true, true) => of_stream.min(of_account),
            (true, false) => of_stream,
            (false, true) => of_account,
            (false, false) => return Ok(()),
        };
        let count = lane.machine.with(|view| {
            view.stream(placed.id)
                .map_or(0, |stream| stream.consumers().len() - stream.holds)
        });
        match count as i64 >= limit {
            true => Err(Error::MaximumConsumers),
            false => Ok(()),
        }
    }

    /// Generates a name that no consumer of the stream has.
    fn made_up_name(&self, lane: &Lane, stream: StreamId) -> Box<str> {
        let hasher = FixedState::with_seed(self.clock.wall_ns());
        let mut names = (0_u64..).map(|attempt| letters(hasher.hash_one(attempt)));
        names
            .find(|name| self.existing(lane, stream, name).is_none())
            .unwrap_or_default()
    }
}

/// Returns a new consumer's start sequence under its deliver policy.
fn start_of(view: &mut View, id: StreamId, config: &ConsumerConfig) -> Result<u64, Error> {
    let stream = view.stream(id).ok_or(Error::StreamNotFound)?;
    let (first, last) = (stream.first_seq, stream.stable_seq().max(stream.first_seq - 1));
    let filters = Filters::new(config.filters());
    let start = match config.deliver_policy {
        DeliverPolicy::All => first,
        DeliverPolicy::New => last + 1,
        DeliverPolicy::ByStartSequence => return Ok(config.opt_start_seq.max(first)),
        DeliverPolicy::ByStartTime => {
            let start_ns = config.opt_start_time_ns.unwrap_or(0).max(0) as u64;
            view.seq_at_time(id, start_ns).map_err(from_storage)?
        }
        DeliverPolicy::Last => view
            .last_stable(id, &filters)
            .map_err(from_storage)?
            .map_or(last + 1, |position| position.seq),
        // The engine finds the actual first message when it activates the consumer.
        DeliverPolicy::LastPerSubject => first,
    };
    Ok(start.max(first))
}

/// Formats a number as a fixed-length base 62 string.
fn letters(mut number: u64) -> Box<str> {
    const ALPHABET: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut name = String::with_capacity(NAME_LETTERS);
    for _ in 0..NAME_LETTERS {
        name.push(char::from(ALPHABET[(number % 62) as usize]));
        number /= 62;
    }
    name.into()
}

/// Checks that a stream's existing consumers satisfy its new consumer limits.
pub(super) fn check_consumers(lane: &Lane, placed: &Placed, new: &StreamConfig) -> Result<(), Error> {
    let (old, limits) = (placed.config.consumer_limits, new.consumer_limits);
    let threshold = limits.inactive_threshold_ns;
    let pending = limits.max_ack_pending;
    let changed = (threshold > 0 && threshold != old.inactive_threshold_ns)
        || (pending > 0 && pending != old.max_ack_pending);
    if !changed {
        return Ok(());
    }
    let mut beyond: Vec<String> = lane.machine.with(|view| {
        let consumers = view
            .stream(placed.id)
            .into_iter()
            .flat_map(|stream| stream.consumers());
        let beyond = consumers.filter(|consumer| {
            let config = &consumer.config;
            (threshold > 0 && config.inactive_threshold_ns > threshold)
                || (pending > 0 && config.max_ack_pending > pending)
        });
        beyond.map(|consumer| consumer.name.to_string()).collect()
    });
    if beyond.is_empty() {
        return Ok(());
    }
    beyond.sort();
    let names = beyond.join(", ");
    Err(Error::LimitsViolateConsumers(names.into()))
}
