//! Applies consumer commands, and removes the messages that interest and work-queue retention no longer need.

use mainstem_storage::StorageError;

use super::concerned::Scope;
use super::consumer::ConsumerState;
use super::context::Context;
use super::remove::MAX_MESSAGES_PER_COMMAND;
use super::stream::StreamState;
use crate::command::{ConsumerId, Outcome, Progress};
use crate::config::HOLD_IS_RESERVED;
use crate::config::{AckPolicy, ConsumerConfig, DeliverPolicy, Retention, check_consumer_update};
use crate::error::Error;
use crate::keys::consumer;
use crate::keys::job::Job;
use crate::matching::{Filters, collide};

const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };

/// Widest range of sequences that an acknowledgement examines at once. One delivery to a filtered consumer can pass millions.
/// Ranges of a fast consumer stay below it, since a job could fall behind them.
const MAX_ACKED_RANGE: u64 = 8 * MAX_MESSAGES_PER_COMMAND;

/// Estimated checkpoint size of a new consumer.
const CONSUMER_CHECKPOINT_BYTES: usize = 512;

impl StreamState {
    /// Checks that a consumer with this configuration may be created.
    pub fn check_new_consumer(&self, config: &ConsumerConfig) -> Result<(), Error> {
        if config.holder().is_some() {
            return Ok(());
        }
        let consumers = self.consumers.len() - self.hold_count;
        if self.config.max_consumers > 0 && consumers as i64 >= self.config.max_consumers {
            return Err(Error::MaximumConsumers);
        }
        if self.config.retention != Retention::WorkQueue {
            return Ok(());
        }
        if !matches!(config.ack_policy, AckPolicy::Explicit | AckPolicy::FlowControl) {
            return Err(Error::WorkQueueRequiresExplicitAck);
        }
        if config.deliver_policy != DeliverPolicy::All {
            return Err(Error::WorkQueueConsumerNotDeliverAll);
        }
        if consumers == 0 {
            return Ok(());
        }
        if config.filters().next().is_none() {
            return Err(Error::WorkQueueMultipleUnfiltered);
        }
        self.check_disjoint_filters(config, None)
    }

    /// Checks that a consumer may be updated to `new`. `bound`: its deliver subject has a subscriber.
    pub fn check_changed_consumer(
        &self,
        old: &ConsumerState,
        new: &ConsumerConfig,
        bound: bool,
    ) -> Result<(), Error> {
        if old.config.holder().or(new.holder()).is_some() {
            return Err(HOLD_IS_RESERVED);
        }
        if self.config.retention == Retention::WorkQueue {
            self.check_disjoint_filters(new, Some(old.id))?;
        }
        check_consumer_update(&old.config, new, bound)
    }

    /// Checks that the filters overlap with no other consumer's, as a work queue requires.
    fn check_disjoint_filters(
        &self,
        config: &ConsumerConfig,
        except: Option<ConsumerId>,
    ) -> Result<(), Error> {
        let others = self
            .consumers
            .values()
            .filter(|other| Some(other.id) != except && other.config.holder().is_none());
        let collides = |other: &Filters| {
            config
                .filters()
                .any(|filter| other.is_all() || other.iter().any(|other| collide(filter.as_bytes(), other)))
        };
        if others.into_iter().any(|other| collides(&other.filters)) {
            Err(Error::WorkQueueConsumerNotUnique)
        } else {
            Ok(())
        }
    }

    pub(super) fn create_consumer(
        &mut self,
        cx: &mut Context,
        id: ConsumerId,
        start_seq: u64,
        config: ConsumerConfig,
        now_ns: u64,
    ) -> Outcome {
        let consumer = ConsumerState::new(id, config, start_seq, now_ns);
        if let Some(existing) = self.consumer_named(&consumer.name) {
            return if existing.config == consumer.config {
                NOTHING_REMOVED
            } else {
                Outcome::Refused(Error::ConsumerNameInUse)
            };
        }
        if self.consumers.contains_key(&id) {
            // Another node assigned the same ID concurrently.
            return Outcome::Refused(Error::NotAvailable);
        }
        if let Err(error) = self.check_new_consumer(&consumer.config) {
            return Outcome::Refused(error);
        }
        cx.changed_bytes += CONSUMER_CHECKPOINT_BYTES;
        self.record_scoped_change(cx, Scope::Consumer(id), |change| {
            change.consumers_configured.push(id)
        });
        self.add_consumer(consumer);
        NOTHING_REMOVED
    }

    pub(super) fn update_consumer(
        &mut self,
        cx: &mut Context,
        id: ConsumerId,
        config: ConsumerConfig,
    ) -> Result<Outcome, StorageError> {
        let Some(old) = self.consumers.get(&id) else {
            return Ok(Outcome::Refused(Error::ConsumerNotFound));
        };
        if let Err(error) = self.check_changed_consumer(old, &config, false) {
            return Ok(Outcome::Refused(error));
        }
        let Some(consumer) = self.consumers.get_mut(&id) else {
            return Ok(Outcome::Refused(Error::ConsumerNotFound));
        };
        let before = consumer.filters.clone();
        consumer.reconfigure(config);
        let filters_changed = before != consumer.filters;
        self.interest.remove(id, &before);
        self.interest.add(id, &consumer.filters);
        cx.changed_bytes += CONSUMER_CHECKPOINT_BYTES;
        self.record_scoped_change(cx, Scope::Consumer(id), |change| {
            change.consumers_configured.push(id)
        });
        let removed = if filters_changed {
            self.remove_unwanted(cx, self.first_seq)?
        } else {
            0
        };
        Ok(Outcome::Done { removed })
    }

    pub(super) fn reset_consumer(
        &mut self,
        cx: &mut Context,
        id: ConsumerId,
        start_seq: u64,
    ) -> Result<Outcome, StorageError> {
        let Some(consumer) = self.consumers.get_mut(&id) else {
            return Ok(Outcome::Refused(Error::ConsumerNotFound));
        };
        let from = consumer.first_needed();
        **consumer = ConsumerState::new(id, (*consumer.config).clone(), start_seq, consumer.created_ns);
        cx.changed_bytes += CONSUMER_CHECKPOINT_BYTES;
        self.record_scoped_change(cx, Scope::Consumer(id), |change| change.consumers = true);
        let removed = if from < start_seq {
            self.remove_unwanted(cx, from)?
        } else {
            0
        };
        Ok(Outcome::Done { removed })
    }

    pub(super) fn delete_consumer(
        &mut self,
        cx: &mut Context,
        id: ConsumerId,
    ) -> Result<Outcome, StorageError> {
        let Some(consumer) = self.remove_consumer(id) else {
            return Ok(Outcome::Refused(Error::ConsumerNotFound));
        };
        cx.rows.delete(consumer::key(cx.rows.group(), self.id, id));
        self.record_scoped_change(cx, Scope::Consumer(id), |change| change.consumers = true);
        let from = consumer.first_needed();
        let removed = match self.config.retention {
            Retention::WorkQueue if consumer.config.holder().is_some() => {
                self.remove_released(cx, from, &consumer)?
            }
            _ => self.remove_unwanted(cx, from)?,
        };
        Ok(Outcome::Done { removed })
    }

    /// Removes the acknowledged messages of a work queue that were retained only for a hold (an internal consumer that pins
    /// messages).
    fn remove_released(
        &mut self,
        cx: &mut Context,
        from: u64,
        hold: &ConsumerState,
    ) -> Result<u64, StorageError> {
        let delivered = self.consumers().map(|consumer| consumer.delivered.stream);
        let job = Job::Released {
            hold: hold.id,
            from,
            to: delivered.max().unwrap_or(0),
            filters: hold.filters.iter().map(Box::from).collect(),
        };
        self.run_job(cx, job)
    }

    pub(super) fn remove_if_released(
        &mut self,
        cx: &mut Context,
        seq: u64,
        filters: &Filters,
    ) -> Result<bool, StorageError> {
        let Some(position) = self.position(&cx.rows, seq)? else {
            return Ok(false);
        };
        let subject = self.subject_at(cx, &position)?;
        let was_held = filters.matches(&subject) && self.interest.any_match(&subject, |_| true);
        Ok(was_held && self.remove_if_unwanted(cx, seq)?)
    }

    /// Under interest retention, removes the messages at or after `from` that no consumer needs.
    pub(super) fn remove_unwanted(&mut self, cx: &mut Context, from: u64) -> Result<u64, StorageError> {
        if self.config.retention != Retention::Interest {
            return Ok(0);
        }
        if self.consumers.is_empty() {
            let removed = self.remove_all(cx, self.last_seq)?;
            return Ok(removed);
        }
        self.run_job(cx, self.unwanted_job(from, self.last_seq))
    }

    /// The job that removes the messages in `from..=to` that no consumer needs.
    pub(super) fn unwanted_job(&self, from: u64, to: u64) -> Job {
        // A consumer without filters needs everything that it has not received.
        let unfiltered = self.consumers().filter(|consumer| consumer.filters.is_all());
        let to = unfiltered.fold(to, |to, consumer| to.min(consumer.delivered.stream));
        Job::Unwanted { from, to }
    }

    pub(super) fn remove_if_unwanted(&mut self, cx: &mut Context, seq: u64) -> Result<bool, StorageError> {
        let Some(position) = self.position(&cx.rows, seq)? else {
            return Ok(false);
        };
        let subject = self.subject_at(cx, &position)?;
        let consumers = &self.consumers;
        let needs = |id| {
            consumers
                .get(&id)
                .is_some_and(|consumer| consumer.needs(seq, &subject))
        };
        if self.interest.any_match(&subject, needs) {
            return Ok(false);
        }
        self.remove_known(cx, &position, &subject)?;
        Ok(true)
    }

    pub(super) fn apply_progress(
        &mut self,
        cx: &mut Context,
        progress: &Progress,
    ) -> Result<Outcome, StorageError> {
        let retention = self.config.retention;
        let Some(consumer) = self.consumers.get_mut(&progress.consumer) else {
            return Ok(Outcome::Refused(Error::ConsumerNotFound));
        };
        if !consumer.changed {
            cx.changed_bytes += consumer.row_bytes();
        }
        let before = consumer.delivered.stream;
        let deliveries = progress
            .delivered
            .consumer
            .saturating_sub(consumer.delivered.consumer);
        self.counts.delivered = self.counts.delivered.saturating_add(deliveries);
        consumer.advance(
            progress,
            retention == Retention::Interest || (retention == Retention::WorkQueue && self.hold_count > 0),
        );
        let after = consumer.delivered.stream;
        let has_no_acks = consumer.config.ack_policy == AckPolicy::None;
        self.record_scoped_change(cx, Scope::Consumer(progress.consumer), |change| {
            change.consumers = true
        });
        if retention == Retention::Limits {
            return Ok(NOTHING_REMOVED);
        }
        let mut acked = progress.acked.clone();
        if has_no_acks && before < after {
            acked.push((before + 1, after));
        }
        let mut removed = 0;
        for (first, last) in acked {
            removed += self.remove_acked(cx, first, last)?;
        }
        Ok(Outcome::Done { removed })
    }

    /// Removes the messages in an acknowledged range that no other consumer needs.
    fn remove_acked(&mut self, cx: &mut Context, first: u64, last: u64) -> Result<u64, StorageError> {
        if self.config.retention == Retention::Interest && last.saturating_sub(first) >= MAX_ACKED_RANGE {
            return self.run_job(cx, self.unwanted_job(first, last.min(self.last_seq)));
        }
        let mut removed = 0;
        let mut seq = first;
        while let Some(live) = self.first_live_in(&cx.rows, seq, last)? {
            seq = live + 1;
            if self.config.retention == Retention::Interest || self.hold_count > 0 {
                removed += u64::from(self.remove_if_unwanted(cx, live)?);
                continue;
            }
            let Some(position) = self.position(&cx.rows, live)? else {
                continue;
            };
            // No filter check is needed: work-queue messages are acknowledged individually, so this consumer had it, whatever
            // its filters are now.
            let subject = self.subject_at(cx, &position)?;
            self.remove_known(cx, &position, &subject)?;
            removed += 1;
        }
        Ok(removed)
    }

    /// Drops purged messages from all consumers' pending state.
    pub(super) fn skip_removed(&mut self, cx: &mut Context) -> Result<(), StorageError> {
        let mut consumers = std::mem::take(&mut self.consumers);
        let mut failed = None;
        for consumer in consumers.values_mut() {
            consumer.skip_removed(self.oldest_seq(), |seq| match self.is_retained(&cx.rows, seq) {
                Ok(is_live) => is_live,
                Err(error) => {
                    failed = Some(error);
                    true
                }
            });
        }
        self.consumers = consumers;
        failed.map_or(Ok(()), Err)
    }
}
