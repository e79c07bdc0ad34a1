//! Bounds an account's transactional IDs. Flink takes a new one for each checkpoint, so at the limit a new ID replaces the least
//! recently used one that has no open transaction. An evicted ID is unknown, like one that expired: its producers cannot write
//! until they initialize it again.

use std::sync::Arc;

use mainstem_core::limits::Limit;
use mainstem_streams::PurgeOptions;
use tokio::sync::OwnedMutexGuard;
use wire_kafka::ErrorCode;

use super::{CachedState, Slot, TransactionTable};
use crate::error::coordinator_code;
use crate::groups::offsets;
use crate::service::{Topics, count};

/// How many eviction candidates one scan of the table collects.
const CANDIDATES_PER_SCAN: usize = 1024;
/// More than one, so that a table shrinks to a lowered limit.
const MAX_EVICTIONS_PER_ID: usize = 2;

/// An ID that may be evicted while its row still has this sequence. Every transaction writes a new row.
pub(super) struct Candidate {
    id: String,
    seq: u64,
}

/// An ID that is locked for its eviction.
struct Victim {
    id: String,
    slot: Arc<Slot>,
    _lock: OwnedMutexGuard<()>,
}

impl TransactionTable {
    /// Returns the slot of an ID, after making room for it if it is new.
    pub(super) async fn admit(&self, store: &Topics, id: &str) -> Result<Arc<Slot>, ErrorCode> {
        let max_ids = store.options.load().max_transactional_ids;
        for _ in 0..MAX_EVICTIONS_PER_ID {
            if self.slots.lock().len() < max_ids || self.slot(id).is_some() {
                break;
            }
            self.evict_oldest(store).await?;
        }
        Ok(Arc::clone(self.slots.lock().entry(id.to_owned()).or_default()))
    }

    async fn evict_oldest(&self, store: &Topics) -> Result<(), ErrorCode> {
        let account = self.stream.account();
        let Some(victim) = self.lock_oldest() else {
            // The refusal is fatal to the producer, so it must not come from a former coordinator.
            store.confirm_leadership(account, self.leadership).await?;
            Limit::KafkaTransactionalIds.report_in(
                account,
                "refused a transactional ID, because all others are in use",
            );
            return Err(ErrorCode::POLICY_VIOLATION);
        };
        self.delete_row(store, &victim.id, &victim.slot).await?;
        count(&store.counts.evicted_ids, 1);
        tracing::debug!(%account, id = ?victim.id, "evicted a transactional ID");
        let mut slots = self.slots.lock();
        // A third reference belongs to a request that waits for the slot's lock, and needs the slot to stay in the table.
        if Arc::strong_count(&victim.slot) == 2 {
            slots.remove(&victim.id);
        }
        Ok(())
    }

    fn lock_oldest(&self) -> Option<Victim> {
        let slots = self.slots.lock();
        let mut candidates = self.eviction_candidates.lock();
        loop {
            if candidates.is_empty() {
                let mut unused: Vec<_> = slots
                    .iter()
                    .filter_map(|(id, slot)| Some((seq_if_unused(slot)?, id)))
                    .collect();
                unused.sort_unstable();
                let oldest = unused.into_iter().take(CANDIDATES_PER_SCAN).rev();
                candidates.extend(oldest.map(|(seq, id)| Candidate { id: id.clone(), seq }));
            }
            let Candidate { id, seq } = candidates.pop()?;
            if let Some(slot) = slots.get(&id)
                && seq_if_unused(slot) == Some(seq)
                && let Ok(lock) = Arc::clone(&slot.lock).try_lock_owned()
            {
                return Some(Victim {
                    id,
                    slot: Arc::clone(slot),
                    _lock: lock,
                });
            }
        }
    }

    /// Deletes an ID's row, but none that a later coordinator wrote. The caller holds the slot's lock.
    pub(super) async fn delete_row(&self, store: &Topics, id: &str, slot: &Slot) -> Result<(), ErrorCode> {
        let seq = slot.cached.lock().seq;
        if seq == 0 {
            return Ok(());
        }
        let purge = PurgeOptions {
            filter: Some(offsets::name_token(id).into()),
            below_seq: seq + 1,
            ..PurgeOptions::default()
        };
        slot.cached.lock().is_uncertain = true;
        let purged = store.streams.purge(self.stream.account(), offsets::STREAM, purge);
        purged.await.map_err(|error| match coordinator_code(&error) {
            ErrorCode::NOT_COORDINATOR => ErrorCode::NOT_COORDINATOR,
            _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        })?;
        *slot.cached.lock() = CachedState::default();
        Ok(())
    }
}

/// The sequence of a slot's row, unless a request holds the slot or its transaction may be open.
fn seq_if_unused(slot: &Arc<Slot>) -> Option<u64> {
    let cached = slot.cached.lock();
    let is_used = Arc::strong_count(slot) > 1 || cached.is_uncertain || cached.transaction.state.is_open();
    (!is_used).then_some(cached.seq)
}
