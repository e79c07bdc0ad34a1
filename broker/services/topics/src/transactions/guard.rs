//! Exclusive access to a transactional ID for one request. The request may be cancelled at any point, and the next one resumes
//! from there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::command::{MarkerKind, StreamId};
use mainstem_streams::table::WriteCondition;
use mainstem_streams::{Error, WriteChain};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;
use wire_kafka::ErrorCode;

use super::record::{State, Transaction};
use super::{CachedState, Slot, TransactionTable, is_idle};
use crate::error::coordinator_code;
use crate::groups::offsets;
use crate::service::{Topics, count};

const MAX_ID_BYTES: usize = 1024;
/// Maximum stored size of one transaction, with its partitions and offsets.
const MAX_RECORD_BYTES: usize = 1 << 20;
/// How long a request waits for partitions to store a marker.
const MARKER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct TransactionGuard<'a> {
    store: &'a Topics,
    id: &'a str,
    table: Arc<TransactionTable>,
    slot: Arc<Slot>,
    _lock: OwnedMutexGuard<()>,
}

impl<'a> TransactionGuard<'a> {
    /// Locks an existing ID, and completes any transaction that was already decided.
    pub(super) async fn acquire(store: &'a Topics, account: &str, id: &'a str) -> Result<Self, ErrorCode> {
        check_id(id)?;
        let table = store.transaction_table(account).await?;
        let Some(slot) = table.slot(id) else {
            store.confirm_leadership(account, table.leadership).await?;
            return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        };
        Self::lock(store, id, table, slot).await
    }

    /// Like [`acquire`](Self::acquire), but the ID may be new.
    pub(super) async fn acquire_or_create(
        store: &'a Topics,
        account: &str,
        id: &'a str,
    ) -> Result<Self, ErrorCode> {
        check_id(id)?;
        let table = store.transaction_table(account).await?;
        let slot = table.admit(store, id).await?;
        Self::lock(store, id, table, slot).await
    }

    async fn lock(
        store: &'a Topics,
        id: &'a str,
        table: Arc<TransactionTable>,
        slot: Arc<Slot>,
    ) -> Result<Self, ErrorCode> {
        let _lock = Arc::clone(&slot.lock).lock_owned().await;
        let guard = Self {
            store,
            id,
            table,
            slot,
            _lock,
        };
        if guard.cached().is_uncertain {
            store
                .streams
                .publishing()
                .await_prior_publishes(guard.table.stream.account(), offsets::STREAM)
                .await;
            guard.table.load(store, Some(&offsets::name_token(id))).await?;
            if guard.cached().is_uncertain {
                // The reload found no row, so nothing is stored.
                *guard.slot.cached.lock() = CachedState::default();
            }
        }
        guard.complete().await?;
        Ok(guard)
    }

    fn cached(&self) -> CachedState {
        self.slot.cached.lock().clone()
    }

    /// Applies `change` and stores the result. If that decides the transaction, tries to complete it.
    pub(super) async fn change(
        &self,
        change: impl FnOnce(&mut Transaction) -> Result<(), ErrorCode>,
    ) -> Result<Arc<Transaction>, ErrorCode> {
        let before = self.cached().transaction;
        let mut changed = Transaction::clone(&before);
        if let Err(error) = change(&mut changed) {
            // Errors from `change` are fatal to producers, so first confirm that this node is still the coordinator.
            self.store
                .confirm_leadership(self.table.stream.account(), self.table.leadership)
                .await?;
            return Err(error);
        }
        if changed != *before {
            self.save(Arc::new(changed)).await?;
            // The decision is durable, so completion can be retried later.
            let _ = self.complete().await;
        }
        Ok(self.cached().transaction)
    }

    async fn save(&self, transaction: Arc<Transaction>) -> Result<(), ErrorCode> {
        let subject = offsets::name_token(self.id);
        let payload = transaction.encode();
        if payload.len() > MAX_RECORD_BYTES && transaction.state == State::Ongoing {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        let message = offsets::TABLE.row(&subject, &payload, WriteCondition::Row(self.cached().seq));
        self.slot.cached.lock().is_uncertain = true;
        let mut chain = WriteChain::for_leadership(self.table.leadership);
        // A transaction must be able to end at a storage limit, or it would block its partitions' consumers.
        if !matches!(transaction.state, State::Empty | State::Ongoing) {
            chain = chain.ignoring_limits();
        }
        let stream = &self.table.stream;
        let stored = self
            .store
            .streams
            .publishing()
            .store_next(&chain, stream, &message);
        let seq = stored
            .await
            .map_err(|error| match coordinator_code(&error) {
                _ if stream.limit_behind(&error, payload.len()).is_some() => ErrorCode::POLICY_VIOLATION,
                // Producers have no code for a full disk, so return one that makes them retry.
                ErrorCode::NOT_COORDINATOR => ErrorCode::NOT_COORDINATOR,
                _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            })?
            .seq;
        *self.slot.cached.lock() = CachedState {
            transaction,
            seq,
            ..CachedState::default()
        };
        Ok(())
    }

    /// Writes the transaction's current marker (begin, commit or abort) to the partitions.
    pub(super) async fn write_markers(&self, partitions: &BTreeSet<StreamId>) -> Result<(), ErrorCode> {
        let marker = self.cached().transaction.marker();
        let marks: Vec<_> = partitions
            .iter()
            .map(|stream| self.store.streams.publishing().write_marker(*stream, marker))
            .collect();
        let marked = timeout(MARKER_TIMEOUT, join_all(marks)).await;
        let marked = marked.map_err(|_| ErrorCode::CONCURRENT_TRANSACTIONS)?;
        marked.into_iter().try_for_each(|marked| match marked {
            Ok(()) => Ok(()),
            // The partition was deleted, along with the transaction's records.
            Err(Error::StreamNotFound) if marker.kind != MarkerKind::Begin => Ok(()),
            Err(_) => Err(ErrorCode::CONCURRENT_TRANSACTIONS),
        })
    }

    async fn complete(&self) -> Result<(), ErrorCode> {
        let CachedState { transaction, seq, .. } = self.cached();
        if !transaction.state.is_ending() {
            return Ok(());
        }
        let commits = transaction.state == State::PrepareCommit;
        let commit_offsets = async {
            for (group, offsets) in &transaction.offsets {
                if commits {
                    let entry = self.store.group(self.table.stream.account(), group).await?;
                    entry.commit(self.store, offsets.clone(), seq).await?;
                }
            }
            Ok::<_, ErrorCode>(())
        };
        let (marked, committed) = tokio::join!(self.write_markers(&transaction.streams), commit_offsets);
        marked
            .and(committed)
            .map_err(|_| ErrorCode::CONCURRENT_TRANSACTIONS)?;
        let counts = &self.store.counts;
        count(
            if commits {
                &counts.committed
            } else {
                &counts.aborted
            },
            1,
        );
        let mut cached = self.slot.cached.lock();
        Arc::make_mut(&mut cached.transaction).complete();
        cached.has_unsaved_completion = true;
        Ok(())
    }

    /// Background work: aborts a timed-out transaction, expires an unused ID, or stores a completion.
    pub(super) async fn maintain(self) -> Result<(), ErrorCode> {
        let cached = self.cached();
        let now_ms = self.store.now_ms();
        let account = self.table.stream.account();
        if cached.transaction.is_overdue(now_ms) {
            self.change(|transaction| {
                transaction.abort_on_timeout();
                Ok(())
            })
            .await?;
            let timeout_ms = cached.transaction.timeout_ms;
            tracing::warn!(%account, id = ?self.id, timeout_ms, "aborting a Kafka transaction that timed out");
        } else if is_idle(&cached.transaction, now_ms) {
            self.table.delete_row(self.store, self.id, &self.slot).await?;
        } else if cached.has_unsaved_completion {
            self.save(cached.transaction).await?;
        }
        Ok(())
    }
}

fn check_id(id: &str) -> Result<(), ErrorCode> {
    if id.is_empty() || id.len() > MAX_ID_BYTES || id.contains('\0') {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    Ok(())
}
