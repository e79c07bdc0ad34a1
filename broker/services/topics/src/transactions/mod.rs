//! Transactions. An account's group coordinator also coordinates its transactions, and stores each transactional ID as the last
//! message of a single-token subject in the offsets stream.
//!
//! Each step is stored before it is executed: partitions are added and then get a begin marker, and the outcome is decided and
//! then sent to partitions and groups. Every step is idempotent, so the next leader resumes from the stored state. A partition
//! accepts a transaction's records only between its two markers, so it never has an open transaction that the coordinator does
//! not know.

pub(crate) mod admin;
mod eviction;
mod guard;
mod record;
pub(crate) mod requests;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use foldhash::HashMap;
use futures_util::StreamExt as _;
use mainstem_streams::{Leadership, StreamRef};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use wire_kafka::ErrorCode;

use self::guard::TransactionGuard;
use self::record::{State, Transaction};
use crate::error::coordinator_code;
use crate::groups::offsets::{self, Partition};
use crate::service::Topics;

/// A transactional ID expires after being unused for this long, as in Kafka.
const ID_EXPIRY_MS: i64 = 7 * 24 * 3600 * 1000;
/// Transactions maintained concurrently.
const MAINTENANCE_CONCURRENCY: usize = 64;

/// The accounts whose transactions this node coordinates.
#[derive(Default)]
pub(crate) struct Coordinator(Mutex<HashMap<String, Arc<TransactionTable>>>);

/// An account's transactional IDs, valid for one leadership term.
pub(crate) struct TransactionTable {
    stream: StreamRef,
    leadership: Leadership,
    loaded: OnceCell<()>,
    slots: Mutex<HashMap<String, Arc<Slot>>>,
    /// The next IDs to evict, the oldest last.
    eviction_candidates: Mutex<Vec<eviction::Candidate>>,
}

#[derive(Default)]
struct Slot {
    /// Serializes the requests for this ID.
    lock: Arc<tokio::sync::Mutex<()>>,
    cached: Mutex<CachedState>,
    /// Whether the producer has sent `AddOffsetsToTxn`, and no `TxnOffsetCommit` since.
    awaits_offsets: AtomicBool,
}

#[derive(Clone, Default)]
struct CachedState {
    transaction: Arc<Transaction>,
    /// The sequence of the last stored row; 0 if there is none.
    seq: u64,
    /// A write had an unknown outcome, so the stored state may be newer.
    is_uncertain: bool,
    /// The transaction's completion is not stored yet. Usually the next transaction's row records it.
    has_unsaved_completion: bool,
}

impl Topics {
    /// Returns an account's transaction table, loading it once per leadership term.
    ///
    /// # Errors
    /// This node is not the account's coordinator, or the table cannot be loaded yet.
    pub(crate) async fn transaction_table(&self, account: &str) -> Result<Arc<TransactionTable>, ErrorCode> {
        let table = {
            let mut tables = self.transactions.0.lock();
            let Ok((stream, lead)) = self.coordinated_stream(account) else {
                tables.remove(account);
                return Err(ErrorCode::NOT_COORDINATOR);
            };
            match tables.get(account) {
                Some(table) if (table.leadership, table.stream.id()) == (lead, stream.id()) => {
                    Arc::clone(table)
                }
                _ => {
                    let table = Arc::new(TransactionTable {
                        stream,
                        leadership: lead,
                        loaded: OnceCell::new(),
                        slots: Mutex::default(),
                        eviction_candidates: Mutex::default(),
                    });
                    tables.insert(account.to_owned(), Arc::clone(&table));
                    table
                }
            }
        };
        table.loaded.get_or_try_init(|| table.load(self, None)).await?;
        Ok(table)
    }

    /// Aborts timed-out transactions, completes decided ones, and expires unused IDs.
    pub(crate) async fn maintain_transactions(&self) {
        let now_ms = self.now_ms();
        let mut due = Vec::new();
        for account in self.streams.accounts() {
            if let Ok(table) = self.transaction_table(&account).await {
                due.extend(
                    table
                        .ids_due_for_maintenance(now_ms)
                        .into_iter()
                        .map(|id| (Arc::clone(&account), id)),
                );
            }
        }
        let maintenance = futures_util::stream::iter(due).for_each_concurrent(
            MAINTENANCE_CONCURRENCY,
            |(account, id)| async move {
                let maintenance = async {
                    TransactionGuard::acquire(self, &account, &id)
                        .await?
                        .maintain()
                        .await
                };
                if let Err(ErrorCode(code)) = maintenance.await {
                    tracing::debug!(%account, ?id, code, "transaction maintenance failed; will retry");
                }
            },
        );
        maintenance.await;
    }
}

impl Coordinator {
    /// The slot of an ID that is in memory.
    fn loaded_slot(&self, account: &str, id: &str) -> Option<Arc<Slot>> {
        let table = Arc::clone(self.0.lock().get(account)?);
        table.slot(id)
    }

    /// The start time of each open transaction.
    pub(crate) fn open_start_times(&self) -> Vec<i64> {
        let tables: Vec<_> = self.0.lock().values().cloned().collect();
        let open = tables
            .iter()
            .flat_map(|table| table.select(|cached| cached.transaction.state.is_open()));
        open.map(|(_, transaction)| transaction.begun_ms).collect()
    }
}

impl TransactionTable {
    /// Loads the stored state of the ID with this subject, or of all IDs.
    async fn load(&self, store: &Topics, subject: Option<&str>) -> Result<(), ErrorCode> {
        // Scan without a filter for all IDs: with `*`, every page would visit all subjects.
        let mut rows = offsets::TABLE
            .table(&store.streams, self.stream.account())
            .scan(subject);
        while let Some(message) = rows.next().await.map_err(|error| coordinator_code(&error))? {
            if message.subject.contains(&b'.') {
                continue;
            }
            let (Some(id), Ok(read)) = (
                offsets::decode_name(&message.subject),
                Transaction::decode(&message.payload),
            ) else {
                tracing::warn!(seq = message.seq, "cannot decode stored transaction state");
                continue;
            };
            let slot = Arc::clone(self.slots.lock().entry(id).or_default());
            *slot.cached.lock() = CachedState {
                transaction: Arc::new(read),
                seq: message.seq,
                ..CachedState::default()
            };
        }
        Ok(())
    }

    fn slot(&self, id: &str) -> Option<Arc<Slot>> {
        self.slots.lock().get(id).cloned()
    }

    fn select(&self, is_wanted: impl Fn(&CachedState) -> bool) -> Vec<(String, Arc<Transaction>)> {
        let one = |(id, slot): (&String, &Arc<Slot>)| {
            let cached = slot.cached.lock();
            is_wanted(&cached).then(|| (id.clone(), Arc::clone(&cached.transaction)))
        };
        self.slots.lock().iter().filter_map(one).collect()
    }

    fn ids_due_for_maintenance(&self, now_ms: i64) -> Vec<String> {
        self.slots.lock().retain(|_, slot| {
            let cached = slot.cached.lock();
            cached.seq != 0 || cached.is_uncertain || Arc::strong_count(slot) > 1
        });
        let due = self.select(|cached| {
            let transaction = &cached.transaction;
            let is_late = transaction.is_overdue(now_ms) || is_idle(transaction, now_ms);
            cached.is_uncertain || cached.has_unsaved_completion || transaction.state.is_ending() || is_late
        });
        due.into_iter().map(|(id, _)| id).collect()
    }

    /// Partitions for which a transaction may still commit an offset of the group.
    pub(crate) fn pending_offset_partitions(&self, group: &str) -> std::collections::BTreeSet<Partition> {
        let open = self.select(|cached| {
            cached.transaction.state != State::PrepareAbort && cached.transaction.offsets.contains_key(group)
        });
        let offsets = open
            .iter()
            .filter_map(|(_, transaction)| transaction.offsets.get(group));
        offsets.flat_map(|offsets| offsets.keys().cloned()).collect()
    }
}

fn is_idle(transaction: &Transaction, now_ms: i64) -> bool {
    transaction.is_initialized()
        && !transaction.state.is_open()
        && now_ms - transaction.begun_ms > ID_EXPIRY_MS
}
