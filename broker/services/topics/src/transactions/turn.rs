//! Exclusive access to a transactional ID for one request. The request may be cancelled at any point, and the next one resumes
//! from there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::command::{MarkerKind, StreamId};
use mainstem_streams::table::Expected;
use mainstem_streams::{Chain, Error, Level2, PurgeOptions};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;
use wire_kafka::ErrorCode;

use super::record::{State, Transaction};
use super::{Book, Known, Slot, is_idle};
use crate::error::of_coordinator;
use crate::groups::offsets;
use crate::service::{Topics, count};

const MAX_ID_BYTES: usize = 1024;
/// Maximum stored size of one transaction, with its partitions and offsets.
const MAX_RECORD_BYTES: usize = 1 << 20;
/// How long a request waits for partitions to store a marker.
const PATIENCE: Duration = Duration::from_secs(3);

pub(super) struct Turn<'a> {
    store: &'a Topics,
    id: &'a str,
    level: Level2,
    book: Arc<Book>,
    slot: Arc<Slot>,
    _turn: OwnedMutexGuard<()>,
}

impl<'a> Turn<'a> {
    /// Locks the ID, and completes any transaction that was already decided.
    pub(super) async fn take(store: &'a Topics, account: &str, id: &'a str) -> Result<Self, ErrorCode> {
        if id.is_empty() || id.len() > MAX_ID_BYTES || id.contains('\0') {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let book = store.book(account).await?;
        // Producers wait until all nodes are upgraded.
        let level = store.streams.level_2().await.ok().flatten();
        let level = level.ok_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)?;
        let slot = book.slot(id)?;
        let _turn = Arc::clone(&slot.turn).lock_owned().await;
        let turn = Self {
            store,
            id,
            level,
            book,
            slot,
            _turn,
        };
        if turn.known().is_doubtful {
            store.streams.settle(account, offsets::STREAM).await;
            turn.book.load(store, &offsets::token(id)).await?;
            if turn.known().is_doubtful {
                // The reload found no row, so nothing is stored.
                *turn.slot.known.lock() = Known::default();
            }
        }
        turn.complete().await?;
        Ok(turn)
    }

    fn known(&self) -> Known {
        self.slot.known.lock().clone()
    }

    /// Applies `change` and stores the result. If that decides the transaction, tries to complete it.
    pub(super) async fn change(
        &self,
        change: impl FnOnce(&mut Transaction) -> Result<(), ErrorCode>,
    ) -> Result<Arc<Transaction>, ErrorCode> {
        let before = self.known().transaction;
        let mut changed = Transaction::clone(&before);
        if let Err(error) = change(&mut changed) {
            // These errors are fatal to producers, so first confirm that this node is still the coordinator.
            self.store
                .confirm_lead(self.book.stream.account(), self.book.lead)
                .await?;
            return Err(error);
        }
        if changed != *before {
            self.save(Arc::new(changed)).await?;
            // The decision is durable, so completion can be retried later.
            let _ = self.complete().await;
        }
        Ok(self.known().transaction)
    }

    async fn save(&self, transaction: Arc<Transaction>) -> Result<(), ErrorCode> {
        let (subject, payload) = (offsets::token(self.id), transaction.encode());
        if payload.len() > MAX_RECORD_BYTES && transaction.state == State::Ongoing {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        let message = offsets::TABLE.row(&subject, &payload, Expected::Row(self.known().seq));
        self.slot.known.lock().is_doubtful = true;
        let stored =
            self.store
                .streams
                .store_next(&Chain::during(self.book.lead), &self.book.stream, &message);
        let seq = stored
            .await
            .map_err(|error| match of_coordinator(&error) {
                // Producers have no code for a full disk or account, so return one that makes them retry.
                ErrorCode::NOT_COORDINATOR => ErrorCode::NOT_COORDINATOR,
                _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            })?
            .seq;
        *self.slot.known.lock() = Known {
            transaction,
            seq,
            ..Known::default()
        };
        Ok(())
    }

    /// Writes the transaction's current marker (begin, commit or abort) to the partitions.
    pub(super) async fn mark(&self, partitions: &BTreeSet<StreamId>) -> Result<(), ErrorCode> {
        let marker = self.known().transaction.marker();
        let marks: Vec<_> = partitions
            .iter()
            .map(|stream| self.store.streams.mark(self.level, *stream, marker))
            .collect();
        let marked = timeout(PATIENCE, join_all(marks)).await;
        let marked = marked.map_err(|_| ErrorCode::CONCURRENT_TRANSACTIONS)?;
        marked.into_iter().try_for_each(|marked| match marked {
            Ok(()) => Ok(()),
            // The partition was deleted, along with the transaction's records.
            Err(Error::StreamNotFound) if marker.kind != MarkerKind::Begin => Ok(()),
            Err(_) => Err(ErrorCode::CONCURRENT_TRANSACTIONS),
        })
    }

    async fn complete(&self) -> Result<(), ErrorCode> {
        let Known { transaction, seq, .. } = self.known();
        if !transaction.state.is_ending() {
            return Ok(());
        }
        let commits = transaction.state == State::PrepareCommit;
        let of_groups = async {
            for (group, offsets) in &transaction.offsets {
                if commits {
                    let entry = self.store.group(self.book.stream.account(), group).await?;
                    entry.commit(self.store, offsets.clone(), seq).await?;
                }
            }
            Ok::<_, ErrorCode>(())
        };
        let (marked, committed) = tokio::join!(self.mark(&transaction.streams), of_groups);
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
        let mut known = self.slot.known.lock();
        Arc::make_mut(&mut known.transaction).complete();
        known.is_ahead = true;
        Ok(())
    }

    /// Background work: aborts a timed-out transaction, expires an unused ID, or stores a completion.
    pub(super) async fn tend(self) -> Result<(), ErrorCode> {
        let (known, now_ms, account) = (self.known(), self.store.now_ms(), self.book.stream.account());
        if known.transaction.is_overdue(now_ms) {
            self.change(|transaction| {
                transaction.give_up();
                Ok(())
            })
            .await?;
            let timeout_ms = known.transaction.timeout_ms;
            tracing::warn!(%account, id = ?self.id, timeout_ms, "aborting a Kafka transaction that timed out");
        } else if is_idle(&known.transaction, now_ms) {
            let filter = Some(offsets::token(self.id).into());
            let purge = PurgeOptions {
                filter,
                below_seq: known.seq + 1,
                ..PurgeOptions::default()
            };
            self.slot.known.lock().is_doubtful = true;
            let purged = self.store.streams.purge(account, offsets::STREAM, purge).await;
            purged.map_err(|error| of_coordinator(&error))?;
        } else if known.is_ahead {
            self.save(known.transaction).await?;
        }
        Ok(())
    }
}
