//! Repairs damaged log entries in the background, reports the messages without a good copy, and erases deleted ones.

pub(crate) mod erasure;
pub(crate) mod repair;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_storage::{Damage, ScrubStatus, StorageError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::repair::{Repair, Unrepaired};
use crate::Streams;
use crate::command::{Command, StreamId};
use crate::error::Error;
use crate::replica_manager::replica::META;

/// The initial delay before a failed repair is retried. It doubles up to `MAX_RETRY_DELAY`.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(8);
/// Timeout for the last attempt at a repair before a loss is accepted.
const LAST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum ranges of sequences that are reported for one stream, and deleted by one command.
const MAX_RANGES: usize = 1024;

/// Messages of one stream of which this node has no readable copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadableMessages {
    pub account: String,
    pub stream: String,
    pub sequences: Vec<RangeInclusive<u64>>,
    /// Whether the messages are lost: every other replica has answered, and none has a good copy.
    pub is_lost: bool,
}

/// The condition of this node's stored data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IntegrityStatus {
    pub scrub: ScrubStatus,
    /// The number of damaged log ranges found since the store was opened.
    pub damage_found: u64,
    pub damage_repaired: u64,
    pub damage_outstanding: u64,
    pub unreadable: Vec<UnreadableMessages>,
    /// Securely deleted messages that may still be in a file.
    pub pending_erasures: u64,
}

/// The number of repair requests that still wait for a complete repair pass.
#[derive(Clone, Default)]
pub(crate) struct RepairRequests(watch::Sender<u64>);

impl RepairRequests {
    fn add(&self) {
        self.0.send_modify(|count| *count += 1);
    }

    pub(crate) fn are_pending(&self) -> bool {
        *self.0.borrow() > 0
    }

    /// Waits until a repair of all damage found so far has been attempted. Returns `false` after `limit`.
    pub(crate) async fn wait_until_served(&self, limit: Duration) -> bool {
        timeout(limit, self.0.subscribe().wait_for(|count| *count == 0))
            .await
            .is_ok()
    }
}

#[derive(Default)]
pub(crate) struct IntegrityState {
    unreadable: Mutex<Vec<(StreamId, UnreadableMessages)>>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl Streams {
    /// Returns the condition of this node's stored data, without waiting for the disk or for a group.
    pub fn integrity(&self) -> IntegrityStatus {
        let scrub = self.log.integrity().scrub_status();
        let counts = self.log.integrity().damage_counts();
        let replicas = self.replicas.all();
        IntegrityStatus {
            scrub,
            damage_found: counts.found,
            damage_repaired: counts.repaired,
            damage_outstanding: counts.outstanding,
            unreadable: self
                .integrity
                .unreadable
                .lock()
                .iter()
                .map(|(_, messages)| messages.clone())
                .collect(),
            pending_erasures: replicas.iter().map(|replica| erasure::pending(replica)).sum(),
        }
    }

    /// Starts a scrub of this node, unless one is running.
    pub fn start_scrub(&self) {
        self.log.integrity().start_scrub();
    }

    /// Deletes the messages of a stream that no replica can read, after asking each once more. Returns their sequences.
    #[crate::boxed]
    pub async fn accept_message_loss(
        &self,
        account: &str,
        stream: &str,
    ) -> Result<Vec<RangeInclusive<u64>>, Error> {
        let refusal = |reason: &'static str| Error::DeleteFailed(reason.into());
        let (record, _) = self.locate(account, stream)?;
        let requests = self.readers.repairs();
        requests.add();
        if !requests.wait_until_served(LAST_ATTEMPT_TIMEOUT).await {
            return Err(refusal("repairs are still running: try again later"));
        }
        let unreadable = self.integrity.unreadable.lock().clone();
        let of_stream = unreadable.into_iter().filter(|(id, _)| *id == record.id);
        let sequences = match of_stream.max_by_key(|(_, messages)| messages.is_lost) {
            Some((_, messages)) if messages.is_lost => messages.sequences,
            Some(_) => {
                return Err(refusal(
                    "an unreachable replica may have a good copy: start its node, or remove it",
                ));
            }
            None => return Err(refusal("the stream has no lost messages")),
        };
        let ranges = sequences
            .iter()
            .cloned()
            .map(RangeInclusive::into_inner)
            .collect();
        self.repeat_until_done(
            record.id,
            &Command::DiscardMessages {
                stream: record.id,
                ranges,
            },
        )
        .await?;
        tracing::warn!(account, stream, ?sequences, "the loss of messages was accepted");
        requests.add();
        Ok(sequences)
    }

    pub(crate) fn start_repairs(self: &Arc<Self>) {
        let requests = self.readers.repairs().clone();
        let listener = requests.clone();
        self.log.integrity().on_damage(Box::new(move || listener.add()));
        if self.log.integrity().has_met_damage() {
            requests.add();
        }
        *self.integrity.task.lock() = Some(tokio::spawn(run_repairs(Arc::downgrade(self), requests)));
    }

    pub(crate) async fn stop_repairs(&self) {
        let task = self.integrity.task.lock().take();
        if let Some(task) = task {
            task.abort();
            let _ = task.await;
        }
    }

    /// Tries to repair all known damage. Returns whether any remains.
    async fn repair_all(&self) -> Result<bool, Error> {
        let found = repair::find_damage(&self.readers, &self.log).await?;
        if matches!(self.log.is_full(), Some(StorageError::ReadOnly(_))) {
            return Ok(false);
        }
        let mut unreadable: BTreeMap<(StreamId, bool), Vec<RangeInclusive<u64>>> = BTreeMap::new();
        for damage in &found {
            let Unrepaired { messages, may_have_copy } = self.repair(damage).await.unwrap_or_else(|error| {
                tracing::warn!(group = damage.group.0, %error, "cannot repair damaged log entries; will retry");
                Unrepaired::default()
            });
            for span in messages {
                let ranges = unreadable.entry((span.stream, !may_have_copy)).or_default();
                add_range(ranges, span.seqs);
                ranges.truncate(MAX_RANGES);
            }
        }
        self.set_unreadable(unreadable);
        self.cleaner_waker.wake();
        Ok(!repair::find_damage(&self.readers, &self.log).await?.is_empty())
    }

    async fn repair(&self, damage: &Damage) -> Result<Unrepaired, Error> {
        let replica = self.replicas.get(damage.group.0);
        let group = match &replica {
            Some(replica) => &replica.group,
            None if damage.group.0 == META => &self.meta_group,
            // A replica that is not open is repaired when it is opened.
            None => return Ok(Unrepaired::default()),
        };
        let peers = group
            .members()
            .addresses
            .into_keys()
            .filter(|id| self.is_clustered() && *id != self.cluster().node_id())
            .collect();
        let repair = Repair {
            groups: &self.groups,
            log: &self.log,
            readers: &self.readers,
            peers,
        };
        repair
            .while_running(damage, group, replica.as_ref().map(|replica| &replica.machine))
            .await
    }

    /// Replaces the list of unreadable messages, and logs what is new in it.
    fn set_unreadable(&self, found: BTreeMap<(StreamId, bool), Vec<RangeInclusive<u64>>>) {
        let mut list = self.integrity.unreadable.lock();
        let before = std::mem::take(&mut *list);
        for ((id, is_lost), sequences) in found {
            let Some(record) = self.meta.with(|catalog| catalog.get(id)) else {
                continue;
            };
            let (account, stream) = (record.account.to_string(), record.config.name.to_string());
            let messages = UnreadableMessages {
                account,
                stream,
                sequences,
                is_lost,
            };
            if before.iter().all(|(_, known)| *known != messages) {
                let UnreadableMessages {
                    account,
                    stream,
                    sequences,
                    ..
                } = &messages;
                let reason = if is_lost {
                    "no replica has a good copy"
                } else {
                    "waiting for an unreachable replica"
                };
                tracing::error!(account, stream, ?sequences, "messages are unreadable: {reason}");
            }
            list.push((id, messages));
        }
    }
}

/// Appends `range` to a sorted list, merging it with the last range if they are adjacent.
pub(crate) fn add_range(ranges: &mut Vec<RangeInclusive<u64>>, range: RangeInclusive<u64>) {
    match ranges.last_mut() {
        Some(last) if last.end() + 1 == *range.start() => *last = *last.start()..=*range.end(),
        _ => ranges.push(range),
    }
}

async fn run_repairs(streams: Weak<Streams>, requests: RepairRequests) {
    let mut requested = requests.0.subscribe();
    let mut delay = Duration::MAX;
    loop {
        let is_requested = timeout(delay, requested.wait_for(|count| *count > 0))
            .await
            .is_ok();
        let served = *requested.borrow();
        let Some(streams) = streams.upgrade() else { return };
        let remains = streams.repair_all().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot check the log for damage; will retry");
            true
        });
        requests.0.send_modify(|count| *count -= served);
        delay = match (remains, is_requested) {
            (false, _) => Duration::MAX,
            (true, true) => MIN_RETRY_DELAY,
            (true, false) => delay.saturating_mul(2).min(MAX_RETRY_DELAY),
        };
    }
}
