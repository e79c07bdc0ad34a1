//! Loads one staged stream into its group. Commands are rebuilt from checked values, never copied from the archive.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use mainstem_auth::Actor;
use mainstem_core::limits::Limit;
use mainstem_record::Record;

use super::retry;
use crate::Streams;
use crate::command::{Command, Marker, MarkerKind, MoveStep, MoveSummary, MovedMessage, Outcome, Writer};
use crate::config::{ConsumerConfig, MAX_SEQ, StreamConfig};
use crate::error::Error;
use crate::keys::consumer::ConsumerRow;
use crate::keys::transaction_state::TransactionState;
use crate::limits::{account_limit, node_limit};
use crate::machine::Commands;
use crate::meta::StreamRecord;
use crate::metadata::replication::is_managed;
use crate::timed::{NEVER, Pattern, ScheduleDirective};
use mainstem_streams_state::backup::BackupError;

const PROPOSAL_BYTES: usize = 256 << 10;
/// Maximum deleted sequences that one proposal may skip. Every 4,096 of them cost a row in the state store.
const MAX_SKIPPED_PER_PROPOSAL: u64 = 1 << 24;
/// Bounds on what a client's archive may cost beyond its messages, which count against the account's quota.
const MAX_SKIPPED_SEQS: u64 = 1 << 34;
const MAX_STATE_BYTES: usize = 1 << 30;
const MAX_ID_BUCKETS: usize = 256;
const MAX_SOURCE_POSITIONS: usize = 100_000;
const MAX_EXEMPT_HOLDS: usize = 1024;
const MAX_BATCH_MESSAGES: u32 = 1 << 24;
/// Maximum repeating schedules that continue from the present if the archive is from the future.
const MAX_REPETITIONS: usize = 1 << 20;
/// In a client's restore, a timestamp that leads this node's clock by more becomes the current time. A stream's last timestamp
/// advances the clock of its group, which other accounts share.
const MAX_CLOCK_SKEW_NS: u64 = 10_000_000_000;

/// The permission checks for the client that runs a restore.
pub trait RestorePermissions: Sync {
    /// Whether the client may restore this account's streams. Checked in a cluster restore.
    fn allows_account(&self, account: &str) -> bool;
    /// Returns the client as an administrator, if it may restore the directory's rows. Checked if the archive has any.
    fn directory_actor(&self) -> Result<Actor, BackupError>;
    /// Whether the client may store this message. Checked when restoring a single stream.
    fn allows_message(&self, subject: &[u8], headers: &[u8]) -> bool;
    /// Returns the consumer configuration to store, or `None` if the client may not create the consumer. Checked when restoring
    /// a single stream.
    fn admit_consumer(&self, config: ConsumerConfig) -> Option<ConsumerConfig>;
}

pub(super) struct StreamLoader {
    streams: Arc<Streams>,
    record: Arc<StreamRecord>,
    /// When a client restores a single stream, its archived configuration. An operator's cluster restore has none, and is exempt
    /// from the checks that data of an earlier release or another configuration might fail.
    archived_config: Option<Arc<StreamConfig>>,
    batch: Commands,
    batch_gap: u64,
    /// Whether the batch starts with the step that creates the stream.
    is_first_batch: bool,
    last_seq: u64,
    last_ns: u64,
    /// The time that the first timestamp from the future became.
    rewound_ns: Option<u64>,
    /// When each repeating schedule would fire if it started now, by sequence.
    repetitions: HashMap<u64, u64>,
    gap: u64,
    message_bytes: usize,
    state_bytes: usize,
    marks: usize,
    buckets: HashSet<u64>,
    consumers: HashSet<Box<str>>,
    /// Consumers of mirrors and sources, which do not count towards `max_consumers`.
    holds: usize,
    open_transactions: Vec<Marker>,
}

impl StreamLoader {
    pub(super) fn new(
        streams: Arc<Streams>,
        record: Arc<StreamRecord>,
        archived_config: Option<Arc<StreamConfig>>,
    ) -> Self {
        Self {
            streams,
            record,
            archived_config,
            batch: Commands::default(),
            batch_gap: 0,
            is_first_batch: true,
            last_seq: 0,
            last_ns: 0,
            rewound_ns: None,
            repetitions: HashMap::new(),
            gap: 0,
            message_bytes: 0,
            state_bytes: 0,
            marks: 0,
            buckets: HashSet::new(),
            consumers: HashSet::new(),
            holds: 0,
            open_transactions: Vec::new(),
        }
    }

    pub(super) async fn load_message(&mut self, taken: MovedMessage<'_>) -> Result<(), BackupError> {
        let timestamp_ns = self.admit_time(taken.timestamp_ns);
        if let Record::Batch(batch) = taken.record {
            self.require(
                is_managed(&self.record.config) && batch.messages <= MAX_BATCH_MESSAGES,
                "only a topic can hold Kafka batches",
            )?;
        }
        self.skip_to(taken.seq - 1).await?;
        let before = self.batch.bytes.len();
        self.batch.push(|out| {
            MovedMessage {
                move_id: self.record.moves.arrival_move_id,
                timestamp_ns,
                ..taken
            }
            .encode(self.record.id, out)
        });
        self.message_bytes += self.batch.bytes.len() - before;
        self.last_seq += u64::from(taken.record.messages());
        if let Some(next_ns) = self.next_repetition(&taken.record) {
            if self.repetitions.len() < MAX_REPETITIONS {
                self.repetitions.insert(taken.seq, next_ns);
            }
            if timestamp_ns < taken.timestamp_ns {
                let firings = vec![(next_ns, taken.seq)];
                self.push(MoveStep::Schedules { firings });
            }
        }
        self.flush_if_full().await
    }

    /// Validates one archived step and queues it for the stream's group. Returns whether the stream is complete.
    pub(super) async fn load_step(
        &mut self,
        mut step: MoveStep,
        permissions: &dyn RestorePermissions,
    ) -> Result<bool, BackupError> {
        match &mut step {
            MoveStep::Prepare {
                account,
                config,
                first_seq,
                ..
            } => {
                (*account, *config) = (
                    Box::from(&*self.record.account),
                    StreamConfig::clone(&self.record.config),
                );
                self.last_seq = *first_seq - 1;
            }
            MoveStep::Skip { up_to } => self.skip_to(*up_to).await?,
            // Skip the republish outbox: the original stream has republished these messages, and nothing proves that they were
            // ever stored.
            MoveStep::Outbox { .. } if self.archived_config.is_some() => return Ok(false),
            MoveStep::Schedules { firings } if self.rewound_ns.is_some() => {
                for (due_ns, seq) in firings.iter_mut().filter(|(due_ns, _)| *due_ns != NEVER) {
                    *due_ns = self.repetitions.get(&*seq).copied().unwrap_or(NEVER).min(*due_ns);
                }
            }
            MoveStep::MsgIds { bucket, ids } => {
                if self.rewound_ns.is_some() {
                    for (_, _, timestamp_ns) in ids {
                        *timestamp_ns = self.last_ns.min(*timestamp_ns);
                    }
                }
                // A rewind of the origin's time corrects the IDs, but not the times that name their buckets.
                if *bucket > self.streams.wall_ns() + MAX_CLOCK_SKEW_NS {
                    *bucket = self.last_ns;
                }
                self.buckets.insert(*bucket);
                self.require(
                    self.buckets.len() <= MAX_ID_BUCKETS,
                    "the archive has too many generations of message IDs",
                )?;
            }
            MoveStep::Mark { .. } => {
                self.marks += 1;
                self.require(
                    self.marks <= MAX_SOURCE_POSITIONS,
                    "the archive has too many source positions",
                )?;
            }
            // Only topics have producers.
            MoveStep::Writer { .. } | MoveStep::TransactionState { .. }
                if self.archived_config.is_some() && !is_managed(&self.record.config) =>
            {
                return Ok(false);
            }
            // Like committed offsets, the progress of share groups is restored only with the groups, in a cluster restore.
            MoveStep::Consumer { row, .. }
                if self.archived_config.is_some()
                    && ConsumerRow::decode(row).is_ok_and(|row| row.config.is_share()) =>
            {
                return Ok(false);
            }
            MoveStep::Consumer { row, .. } => *row = self.load_consumer(row, permissions)?.encode().into(),
            MoveStep::TransactionState { row } => {
                let mut state = TransactionState::decode(row).map_err(|_| Error::BadRequest)?;
                if let Some(to_ns) = self.rewound_ns {
                    state.rewind(to_ns);
                    *row = state.encode().into();
                }
                let open = state.open.into_iter();
                self.open_transactions = open
                    .map(|(id, open)| Marker {
                        writer: Writer { id, epoch: 0 },
                        number: open.number,
                        kind: MarkerKind::Abort,
                    })
                    .collect();
            }
            MoveStep::Verify { summary, .. } => return self.complete(summary.clone()).await.map(|()| true),
            _ => {}
        }
        // Count a deletion step toward the proposal's size limit, because a few bytes of it can remove thousands of messages.
        self.batch_gap += if matches!(step, MoveStep::Deleted { .. }) {
            MAX_SKIPPED_PER_PROPOSAL / 64
        } else {
            0
        };
        self.push(step);
        self.require(
            self.state_bytes <= MAX_STATE_BYTES,
            "the archive has more than 1 GiB of consumer and producer state",
        )?;
        self.flush_if_full().await.map(|()| false)
    }

    fn require(&self, condition: bool, problem: &str) -> Result<(), BackupError> {
        (condition || self.archived_config.is_none())
            .then_some(())
            .ok_or_else(|| BackupError::failed(problem))
    }

    /// The timestamp to store for an archived one. After a cluster restore, the group's leader rewinds the time instead.
    fn admit_time(&mut self, mut time_ns: u64) -> u64 {
        if self.archived_config.is_some() && time_ns > self.last_ns {
            let wall_ns = self.streams.wall_ns();
            if time_ns > wall_ns + MAX_CLOCK_SKEW_NS {
                time_ns = wall_ns.max(self.last_ns);
                if self.rewound_ns.is_none() {
                    self.rewound_ns = Some(time_ns);
                    tracing::warn!(
                        account = &*self.record.account,
                        stream = &*self.record.config.name,
                        "the archive's timestamps are ahead of the clock, and are set back to it"
                    );
                }
            }
        }
        self.last_ns = self.last_ns.max(time_ns);
        time_ns
    }

    /// In a client's restore, when a repeating schedule would fire if it started now.
    fn next_repetition(&self, record: &Record<'_>) -> Option<u64> {
        let Record::Native(native) = record else {
            return None;
        };
        if self.archived_config.is_none() || !self.record.config.allow_msg_schedules {
            return None;
        }
        ScheduleDirective::decode(native.properties)?;
        let now_ns = self.streams.wall_ns();
        let pattern = Pattern::from_headers(native.headers).ok()??;
        Some(pattern.next_repetition(now_ns, now_ns)?.0)
    }

    fn load_consumer(
        &mut self,
        row: &[u8],
        permissions: &dyn RestorePermissions,
    ) -> Result<ConsumerRow, BackupError> {
        let mut row = ConsumerRow::decode(row).map_err(|_| Error::BadRequest)?;
        let StreamRecord { account, config, .. } = &*self.record;
        let name = if row.config.is_durable() {
            row.config.durable.clone()
        } else {
            row.config.name.clone()
        };
        if name.is_empty() || !self.consumers.insert(name.clone()) {
            return Err(BackupError::Damaged("invalid consumer name"));
        }
        if row.config.num_replicas > config.num_replicas
            || self
                .archived_config
                .as_ref()
                .is_some_and(|archived_config| archived_config.num_replicas != config.num_replicas)
        {
            row.config.num_replicas = 0;
        }
        if self.archived_config.is_some() {
            self.holds += usize::from(row.config.holder().is_some());
            let counted = self.consumers.len() - self.holds.min(MAX_EXEMPT_HOLDS);
            let exceeds = |limit: i64| (1..counted as i64).contains(&limit);
            if exceeds(self.streams.registry.usage(account).limits().max_consumers) {
                Limit::AccountConsumers.report_in(account, "refused a restore");
                return Err(Error::MaximumConsumers.into());
            }
            if exceeds(config.max_consumers) {
                return Err(Error::MaximumConsumers.into());
            }
            row.config
                .validate(config, &self.streams.consumers().consumer_limits(account), false)
                .inspect_err(|error| self.streams.report_consumer_limit(account, error))?;
            if row.config.holder().is_some() {
                // A mirror's or source's hold consumer has no client, so the stream's default inactive threshold would delete
                // it.
                row.config.inactive_threshold_ns = 0;
            }
            row.config = permissions
                .admit_consumer(row.config)
                .ok_or_else(|| BackupError::Failed(format!("permission denied for consumer {name:?}")))?;
        }
        clamp_consumer_positions(&mut row, self.last_seq);
        if self.rewound_ns.is_some() {
            for pending in &mut row.pending {
                pending.delivered_ns = pending.delivered_ns.min(self.last_ns);
            }
        }
        Ok(row)
    }

    /// Accounts for deleted sequences up to `seq`. Large gaps are proposed in steps; the next command skips the remainder.
    async fn skip_to(&mut self, seq: u64) -> Result<(), BackupError> {
        self.gap += seq - self.last_seq;
        self.require(
            self.gap <= MAX_SKIPPED_SEQS,
            "the stream has more than 2^34 deleted sequences: use `mainstem backup`",
        )?;
        while seq - self.last_seq > MAX_SKIPPED_PER_PROPOSAL {
            self.last_seq += MAX_SKIPPED_PER_PROPOSAL;
            self.push(MoveStep::Skip { up_to: self.last_seq });
            self.flush().await?;
        }
        self.batch_gap += seq - self.last_seq;
        self.last_seq = seq;
        Ok(())
    }

    async fn complete(&mut self, mut summary: MoveSummary) -> Result<(), BackupError> {
        summary.last_ns = self.admit_time(summary.last_ns);
        let stream = self.record.id;
        let config = StreamConfig::clone(&self.record.config);
        let max_msgs_per_subject = self
            .archived_config
            .as_ref()
            .unwrap_or(&self.record.config)
            .max_msgs_per_subject;
        self.push(MoveStep::Restored {
            summary,
            config: StreamConfig {
                max_msgs_per_subject,
                ..config.clone()
            },
        });
        self.check_quota()?;
        // If the proposal was repeated, the stream refuses all but this last step, which verifies the others.
        if !matches!(self.propose().await?.last(), Some(Outcome::Done { .. })) {
            return Err(self.mismatch_error());
        }
        if self.archived_config.is_some() {
            // No coordinator knows the new stream, so none would end its transactions. The update enforces lowered limits.
            let mut commands: Vec<_> = self
                .open_transactions
                .drain(..)
                .map(|marker| Command::TransactionMarker { stream, marker })
                .collect();
            commands.push(Command::UpdateStream { stream, config });
            commands.push(Command::CheckJobs { stream });
            for command in &commands {
                loop {
                    self.batch.push(|out| command.encode(out));
                    match self.propose().await?.pop() {
                        Some(Outcome::Partial { .. }) => {}
                        Some(Outcome::Done { .. }) => break,
                        _ => return Err(self.mismatch_error()),
                    }
                }
            }
        }
        Ok(())
    }

    fn mismatch_error(&self) -> BackupError {
        BackupError::Failed(format!(
            "stream {:?} does not match the archive, or the restore was cancelled",
            self.record.config.name
        ))
    }

    fn push(&mut self, step: MoveStep) {
        let command = Command::Moving {
            stream: self.record.id,
            number: self.record.moves.arrival_move_id,
            step,
        };
        let before = self.batch.bytes.len();
        self.batch.push(|out| command.encode(out));
        self.state_bytes += self.batch.bytes.len() - before;
    }

    async fn flush_if_full(&mut self) -> Result<(), BackupError> {
        if self.batch.bytes.len() >= PROPOSAL_BYTES || self.batch_gap >= MAX_SKIPPED_PER_PROPOSAL {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), BackupError> {
        self.check_quota()?;
        if self
            .propose()
            .await?
            .iter()
            .all(|outcome| matches!(outcome, Outcome::Done { .. } | Outcome::Stored { .. }))
        {
            Ok(())
        } else {
            Err(self.mismatch_error())
        }
    }

    /// Checks the account's and the node's storage limits. Includes the bytes loaded so far, because a stream counts towards
    /// usage only once it is complete.
    fn check_quota(&self) -> Result<(), Error> {
        let registry = &self.streams.registry;
        let storage = self.record.config.storage;
        if registry
            .usage(&self.record.account)
            .would_exceed(storage, self.message_bytes)
        {
            account_limit(storage).report_in(&self.record.account, "refused a restore");
            return Err(Error::AccountResourcesExceeded);
        }
        if registry.node_usage().would_exceed(storage, self.message_bytes) {
            node_limit(storage).report("refused a restore");
            return Err(Error::InsufficientResources);
        }
        Ok(())
    }

    /// Proposes the batch and waits for its outcomes. Only one is in flight at a time: a later batch that overtook a failed one
    /// would turn its messages into a gap.
    #[crate::boxed]
    async fn propose(&mut self) -> Result<Vec<Outcome>, BackupError> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_gap = 0;
        let is_first = std::mem::take(&mut self.is_first_batch);
        loop {
            let outcomes = self.submit(&batch).await?;
            // Until the group has released what an earlier restore left, it creates no stream, and refuses the rest of the batch.
            if !(is_first && matches!(outcomes.first(), Some(Outcome::Partial { .. }))) {
                return Ok(outcomes);
            }
        }
    }

    async fn submit(&self, batch: &Commands) -> Result<Vec<Outcome>, BackupError> {
        retry(|| async {
            let ingress = self
                .streams
                .replicas
                .ingress(self.record.group)
                .ok_or(Error::NotAvailable)?;
            ingress
                .proposals
                .submit_as_publishes(batch.bytes.clone(), batch.ends.clone())
                .await
                .unwrap_or(Err(Error::OutcomeUnknown))
        })
        .await
    }
}

/// Clamps a consumer's positions to the restored data, except for a start sequence that it still waits for.
fn clamp_consumer_positions(row: &mut ConsumerRow, last_seq: u64) {
    let limit = last_seq.max(row.config.opt_start_seq.saturating_sub(1));
    row.delivered.stream = row.delivered.stream.min(limit);
    row.delivered.consumer = row.delivered.consumer.min(MAX_SEQ);
    row.ack_floor.stream = row.ack_floor.stream.min(row.delivered.stream);
    row.ack_floor.consumer = row.ack_floor.consumer.min(row.delivered.consumer);
    row.reserved = row.delivered.stream;
    row.pending
        .retain(|pending| (1..=last_seq).contains(&pending.stream_seq));
    row.abandoned.retain(|seq| (1..=last_seq).contains(seq));
}
