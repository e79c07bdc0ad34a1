//! Transactions. The node that coordinates an account's groups coordinates these too, and keeps each transactional id as the last
//! message of a subject of one token in the same stream.
//!
//! What is to be done is stored first, and done then: partitions are added, and told that it begins; its end is decided, and told to
//! partitions and groups. All of that may be said again, so whoever leads next goes on from what is stored. A partition takes records
//! of a transaction only between the two markers, so none is ever open there that the coordinator does not know.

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

/// Transactional ids of an account.
const MAX_IDS: usize = 100_000;
/// One that is not used for so long is forgotten, as with Kafka.
const IDLE_MS: i64 = 7 * 24 * 3600 * 1000;
/// Transactions that are looked after at once.
const AT_ONCE: usize = 64;

/// The accounts whose transactions this node coordinates.
#[derive(Default)]
pub(crate) struct Coordinator(Mutex<HashMap<String, Arc<Book>>>);

/// The transactional ids of an account, during one lead.
pub(crate) struct Book {
    stream: StreamRef,
    lead: Lead,
    loaded: OnceCell<()>,
    slots: Mutex<HashMap<String, Arc<Slot>>>,
}

#[derive(Default)]
struct Slot {
    /// One request at a time.
    turn: Arc<tokio::sync::Mutex<()>>,
    known: Mutex<Known>,
}

#[derive(Clone, Default)]
struct Known {
    transaction: Arc<Transaction>,
    /// Of the message that was stored last; 0: none was.
    seq: u64,
    /// Something later may be stored.
    is_doubtful: bool,
    /// That the transaction is complete is not stored: mostly the next one says so.
    is_ahead: bool,
}

impl Topics {
    /// # Errors
    /// This node does not coordinate the account, or not yet.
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

    /// Aborts what takes too long, completes what is decided, and forgets what nobody uses.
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
    /// When each of the open transactions began.
    pub(crate) fn open(&self) -> Vec<i64> {
        let books: Vec<_> = self.0.lock().values().cloned().collect();
        let open = books
            .iter()
            .flat_map(|book| book.select(|known| known.transaction.state.is_open()));
        open.map(|(_, transaction)| transaction.begun_ms).collect()
    }
}

impl Book {
    /// Reads what is stored of the ids that match.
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

    /// Partitions for which a transaction may yet commit an offset of the group.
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
