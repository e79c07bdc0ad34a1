//! Transactions. An account's group coordinator also coordinates its transactions, and stores each transactional ID as the last
//! message of a single-token subject in the offsets stream.
//!
//! Each step is stored before it is executed: partitions are added and then get a begin marker, and the outcome is decided and
//! then sent to partitions and groups. Every step is idempotent, so the next leader resumes from the stored state. A partition
//! accepts a transaction's records only between its two markers, so it never has an open transaction that the coordinator does
//! not know.

pub(crate) mod operate;
mod record;
pub(crate) mod requests;
mod turn;

use std::sync::Arc;

use foldhash::HashMap;
use futures_util::StreamExt as _;
use mainstem_streams::{Lead, StreamRef};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use wire_kafka::ErrorCode;

use self::record::{State, Transaction};
use self::turn::Turn;
use crate::error::of_coordinator;
use crate::groups::offsets::{self, Partition};
use crate::service::Topics;

/// Maximum transactional IDs per account.
const MAX_IDS: usize = 100_000;
/// A transactional ID expires after being unused for this long, as in Kafka.
const IDLE_MS: i64 = 7 * 24 * 3600 * 1000;
/// Transactions maintained concurrently.
const AT_ONCE: usize = 64;

/// The accounts whose transactions this node coordinates.
#[derive(Default)]
pub(crate) struct Coordinator(Mutex<HashMap<String, Arc<Book>>>);

/// An account's transactional IDs, valid for one leadership term.
pub(crate) struct Book {
    stream: StreamRef,
    lead: Lead,
    loaded: OnceCell<()>,
    slots: Mutex<HashMap<String, Arc<Slot>>>,
}

#[derive(Default)]
struct Slot {
    /// Serializes the requests for this ID.
    turn: Arc<tokio::sync::Mutex<()>>,
    known: Mutex<Known>,
}

#[derive(Clone, Default)]
struct Known {
    transaction: Arc<Transaction>,
    /// The sequence of the last stored row; 0 if there is none.
    seq: u64,
    /// A write had an unknown outcome, so the stored state may be newer.
    is_doubtful: bool,
    /// The transaction's completion is not stored yet. Usually the next transaction's row records it.
    is_ahead: bool,
}

impl Topics {
    /// Returns an account's transaction table, loading it once per leadership term.
    ///
    /// # Errors
    /// This node is not the account's coordinator, or the table cannot be loaded yet.
    pub(crate) async fn book(&self, account: &str) -> Result<Arc<Book>, ErrorCode> {
        let book = {
            let mut books = self.transactions.0.lock();
            let Ok((stream, lead)) = self.coordinated(account) else {
                books.remove(account);
                return Err(ErrorCode::NOT_COORDINATOR);
            };
            match books.get(account) {
                Some(book) if (book.lead, book.stream.id()) == (lead, stream.id()) => Arc::clone(book),
                _ => {
                    let book = Arc::new(Book {
                        stream,
                        lead,
                        loaded: OnceCell::new(),
                        slots: Mutex::default(),
                    });
                    books.insert(account.to_owned(), Arc::clone(&book));
                    book
                }
            }
        };
        book.loaded.get_or_try_init(|| book.load(self, "*")).await?;
        Ok(book)
    }

    /// Aborts timed-out transactions, completes decided ones, and expires unused IDs.
    pub(crate) async fn tend_transactions(&self) {
        let (now_ms, mut due) = (self.now_ms(), Vec::new());
        for account in self.streams.accounts() {
            if let Ok(book) = self.book(&account).await {
                due.extend(book.due(now_ms).into_iter().map(|id| (Arc::clone(&account), id)));
            }
        }
        let tended =
            futures_util::stream::iter(due).for_each_concurrent(AT_ONCE, |(account, id)| async move {
                let tended = async { Turn::take(self, &account, &id).await?.tend().await };
                if let Err(ErrorCode(code)) = tended.await {
                    tracing::debug!(%account, ?id, code, "transaction maintenance failed; will retry");
                }
            });
        tended.await;
    }
}

impl Coordinator {
    /// The start time of each open transaction.
    pub(crate) fn open(&self) -> Vec<i64> {
        let books: Vec<_> = self.0.lock().values().cloned().collect();
        let open = books
            .iter()
            .flat_map(|book| book.select(|known| known.transaction.state.is_open()));
        open.map(|(_, transaction)| transaction.begun_ms).collect()
    }
}

impl Book {
    /// Loads the stored state of the IDs that match `filter`.
    async fn load(&self, store: &Topics, filter: &str) -> Result<(), ErrorCode> {
        let mut rows = offsets::TABLE
            .of(&store.streams, self.stream.account())
            .scan(Some(filter));
        while let Some(message) = rows.next().await.map_err(|error| of_coordinator(&error))? {
            let (Some(id), Ok(read)) = (
                offsets::name(&message.subject),
                Transaction::decode(&message.payload),
            ) else {
                tracing::warn!(seq = message.seq, "cannot decode stored transaction state");
                continue;
            };
            let slot = Arc::clone(self.slots.lock().entry(id).or_default());
            *slot.known.lock() = Known {
                transaction: Arc::new(read),
                seq: message.seq,
                ..Known::default()
            };
        }
        Ok(())
    }

    fn slot(&self, id: &str) -> Result<Arc<Slot>, ErrorCode> {
        let mut slots = self.slots.lock();
        if slots.len() >= MAX_IDS && !slots.contains_key(id) {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        Ok(Arc::clone(slots.entry(id.to_owned()).or_default()))
    }

    fn select(&self, is_wanted: impl Fn(&Known) -> bool) -> Vec<(String, Arc<Transaction>)> {
        let one = |(id, slot): (&String, &Arc<Slot>)| {
            let known = slot.known.lock();
            is_wanted(&known).then(|| (id.clone(), Arc::clone(&known.transaction)))
        };
        self.slots.lock().iter().filter_map(one).collect()
    }

    fn due(&self, now_ms: i64) -> Vec<String> {
        self.slots.lock().retain(|_, slot| {
            let known = slot.known.lock();
            known.seq != 0 || known.is_doubtful || Arc::strong_count(slot) > 1
        });
        let due = self.select(|known| {
            let transaction = &known.transaction;
            let is_late = transaction.is_overdue(now_ms) || is_idle(transaction, now_ms);
            known.is_doubtful || known.is_ahead || transaction.state.is_ending() || is_late
        });
        due.into_iter().map(|(id, _)| id).collect()
    }

    /// Partitions for which a transaction may still commit an offset of the group.
    pub(crate) fn pending(&self, group: &str) -> std::collections::BTreeSet<Partition> {
        let open = self.select(|known| {
            known.transaction.state != State::PrepareAbort && known.transaction.offsets.contains_key(group)
        });
        let offsets = open
            .iter()
            .filter_map(|(_, transaction)| transaction.offsets.get(group));
        offsets.flat_map(|offsets| offsets.keys().cloned()).collect()
    }
}

fn is_idle(transaction: &Transaction, now_ms: i64) -> bool {
    transaction.is_known() && !transaction.state.is_open() && now_ms - transaction.begun_ms > IDLE_MS
}
