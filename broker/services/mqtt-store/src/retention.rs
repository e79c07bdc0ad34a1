//! Removes the messages that no session needs, and applies backlog limits.
//!
//! A sweep visits the subjects of the message stream, over several ticks if they are many. It runs only after a change.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mainstem_core::subject;
use mainstem_streams::{Error, PurgeOptions};
use tokio::task::JoinSet;

use crate::index::Index;
use crate::maintenance::{MAX_CONCURRENT_WRITES, join_tasks};
use crate::needs::{Pattern, RetentionNeed, RetentionNeeds};
use crate::shared_groups::SharedGroup;
use crate::store::{AccountStreams, MESSAGES, Store};

/// Messages stay for at least this many ticks, for clients whose sessions are not stored.
const MIN_RETENTION_TICKS: usize = 12;
/// The next sweep waits this long for each subject that had nothing to remove, which bounds the CPU share of a large backlog.
const BACKOFF_PER_SUBJECT: Duration = Duration::from_micros(100);

/// Everything that a sweep's result depends on.
#[derive(Default, PartialEq)]
struct SweepInputs {
    /// Messages from here on are too recent to be removed.
    horizon: u64,
    last_seq: u64,
    index_version: u64,
    groups: Vec<SharedGroup>,
    /// The backlog limits in messages and in bytes. 0 means unlimited.
    limits: [u64; 2],
}

#[derive(Default)]
pub(super) struct Retention {
    /// The `horizon` for the next sweep, and the number of ticks since it was recorded.
    next_horizon: Option<(u64, usize)>,
    /// The inputs of the last sweep.
    inputs: SweepInputs,
    /// The index's position at the start of the last sweep.
    position: u64,
    backoff_until: Option<Instant>,
    sweep: Option<Sweep>,
}

#[derive(Default)]
struct Sweep {
    page: Vec<(Box<[u8]>, RangeInclusive<u64>)>,
    cursor: Option<Vec<u8>>,
    is_last_page: bool,
    /// The backlog limits have already been applied up to this message sequence. `None` if there are no limits.
    limited_through: Option<u64>,
    /// Filters that match messages after `limited_through`.
    grown_filters: BTreeSet<Pattern>,
    /// Sessions that may exceed the limits.
    sessions_to_limit: BTreeSet<u64>,
    backoff: Duration,
    has_failures: bool,
}

impl Retention {
    /// Starts or continues a sweep that purges unneeded messages and applies the backlog limits. `index` must have been
    /// refreshed after `groups` and `last_seq` were read. Returns whether there is nothing to do until one of them changes.
    pub(super) async fn tick(
        &mut self,
        store: &Arc<Store>,
        account_streams: &Arc<AccountStreams>,
        index: &mut Index,
        groups: Vec<SharedGroup>,
        last_seq: u64,
    ) -> Result<bool, Error> {
        let inputs = SweepInputs {
            horizon: last_seq + 1,
            last_seq,
            index_version: index.version,
            groups: groups.clone(),
            limits: [&store.max_backlog_messages, &store.max_backlog_bytes]
                .map(|limit| limit.load(Ordering::Relaxed)),
        };
        let is_empty = store
            .streams
            .reads()
            .bounds(&account_streams.account.name, MESSAGES.name)?
            .msgs
            == 0;
        if self.sweep.is_none() && (is_empty || inputs == self.inputs) {
            self.next_horizon = None;
            return Ok(true);
        }
        self.next_horizon.get_or_insert((last_seq + 1, 0)).1 += 1;
        if self.sweep.is_none()
            && self.backoff_until.is_none_or(|until| until <= Instant::now())
            && let Some((horizon, _)) = self.next_horizon.take_if(|(_, age)| *age > MIN_RETENTION_TICKS)
        {
            self.start_sweep_if_changed(index, SweepInputs { horizon, ..inputs });
        }
        let Some(sweep) = &mut self.sweep else {
            return Ok(false);
        };
        let horizon = self.inputs.horizon;
        index
            .pin_deliveries(store, &account_streams.account.name, horizon)
            .await?;
        let mut others = RetentionNeeds::default();
        others.insert(0, &[RetentionNeed::new(b">", horizon)]);
        for group in groups {
            let skips_parent = index.members_exclude_parent(&group.filter) == Some(true);
            others.insert(
                0,
                &RetentionNeed::for_group(&group.filter, group.ack_floor + 1, skips_parent),
            );
        }
        store
            .purge_below(
                account_streams,
                None,
                index.needs.lowest_floor().min(others.lowest_floor()),
            )
            .await?;
        let deadline = Instant::now() + store.tick_interval();
        while Instant::now() < deadline {
            let tasks = if !sweep.page.is_empty() {
                sweep.purge(store, account_streams, &index.needs, &others)
            } else if !sweep.is_last_page {
                (sweep.page, sweep.cursor) = store
                    .streams
                    .reads()
                    .subject_page(
                        &account_streams.account.name,
                        MESSAGES.name,
                        ">",
                        sweep.cursor.clone(),
                    )
                    .await?;
                sweep.is_last_page = sweep.cursor.is_none();
                continue;
            } else if !sweep.grown_filters.is_empty() || !sweep.sessions_to_limit.is_empty() {
                sweep.limit_backlogs(store, account_streams, index, last_seq)
            } else {
                if sweep.has_failures {
                    self.inputs = SweepInputs::default();
                }
                self.backoff_until = Some(Instant::now() + sweep.backoff);
                self.sweep = None;
                break;
            };
            if let Err(error) = join_tasks(tasks).await {
                tracing::debug!(
                    account = account_streams.account.name,
                    "MQTT message cleanup failed; will retry: {error}"
                );
                sweep.has_failures = true;
            }
            tokio::task::yield_now().await;
        }
        Ok(false)
    }

    fn start_sweep_if_changed(&mut self, index: &Index, inputs: SweepInputs) {
        if inputs == self.inputs {
            return;
        }
        let sweep = self.sweep.insert(Sweep::default());
        if inputs.limits == [0, 0] {
            sweep.limited_through = None;
        } else if inputs.limits == self.inputs.limits {
            sweep.limited_through = Some(self.inputs.last_seq);
            sweep.sessions_to_limit = index.rows_from(self.position).collect();
        } else {
            sweep.limited_through = Some(0);
        }
        (self.inputs, self.position) = (inputs, index.position);
    }
}

impl Sweep {
    /// Spawns purges for the next batch of subjects.
    fn purge(
        &mut self,
        store: &Arc<Store>,
        account_streams: &Arc<AccountStreams>,
        sessions: &RetentionNeeds,
        others: &RetentionNeeds,
    ) -> JoinSet<Result<(), Error>> {
        let mut tasks = JoinSet::new();
        for (stored, seqs) in self
            .page
            .drain(self.page.len().saturating_sub(MAX_CONCURRENT_WRITES)..)
        {
            let topic = stored.get(MESSAGES.prefix.len()..).unwrap_or_default();
            if self.limited_through.is_some_and(|seq| seq < *seqs.end()) {
                self.grown_filters
                    .extend(sessions.matching(topic).map(|(pattern, _)| pattern));
            }
            let floor = sessions.floor(topic).min(others.floor(topic));
            // As a filter, a subject with wildcards would purge other subjects too.
            if *seqs.start() < floor
                && !topic.is_empty()
                && subject::is_literal(&stored)
                && let Ok(filter) = String::from_utf8(stored.into_vec())
            {
                let store = Arc::clone(store);
                let account_streams = Arc::clone(account_streams);
                tasks.spawn(async move {
                    store
                        .purge_below(&account_streams, Some(filter.into()), floor)
                        .await
                });
            } else {
                self.backoff += BACKOFF_PER_SUBJECT;
            }
        }
        tasks
    }

    /// Spawns tasks that apply the backlog limits to the next batch of sessions.
    fn limit_backlogs(
        &mut self,
        store: &Arc<Store>,
        account_streams: &Arc<AccountStreams>,
        index: &Index,
        last_seq: u64,
    ) -> JoinSet<Result<(), Error>> {
        let mut tasks = JoinSet::new();
        for _ in 0..MAX_CONCURRENT_WRITES {
            if let Some(pattern) = self.grown_filters.pop_first() {
                self.sessions_to_limit
                    .extend(index.needs.owners(pattern).map(|(_, seq)| seq));
            } else if let Some(seq) = self.sessions_to_limit.pop_first()
                && index.has_limitable_backlog(seq, store.streams.clock().wall_ms())
            {
                let store = Arc::clone(store);
                let account_streams = Arc::clone(account_streams);
                tasks.spawn(async move { store.limit_stored_backlog(&account_streams, seq, last_seq).await });
            }
        }
        tasks
    }
}

impl Store {
    async fn purge_below(
        &self,
        account_streams: &AccountStreams,
        filter: Option<Box<str>>,
        below_seq: u64,
    ) -> Result<(), Error> {
        let account = &*account_streams.account.name;
        // A purge below 0 would remove everything. The sequence is also meaningless if the stream was recreated.
        if below_seq <= 1 || self.streams.find(account, MESSAGES.name)?.id() != account_streams.messages.id()
        {
            return Ok(());
        }
        let purge = PurgeOptions {
            filter,
            below_seq,
            ..PurgeOptions::default()
        };
        self.streams.purge(account, MESSAGES.name, purge).await.map(drop)
    }
}
