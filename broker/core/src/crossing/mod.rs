//! Subject mappings within an account, and the imports and exports between accounts.
//!
//! Each account has one immutable [table](table::Table). A message is mapped, and crosses to other accounts, once and on its
//! publisher's node. Only a response to an imported service crosses elsewhere: on the requester's node, which holds its
//! [pending reply](replies).

mod drops;
mod headers;
mod import;
mod inject;
mod mapping;
mod one_way;
mod replies;
mod service;
mod status;
mod table;
#[cfg(test)]
mod tests;
mod validate;
mod worker;

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::drops::DropReason;
use self::drops::Drops;
pub use self::headers::{HeaderRewriter, Passage, seed_of, seed_of_message, without_request_info};
pub use self::import::ImportError;
pub(crate) use self::inject::Departures;
pub use self::mapping::Mapped;
pub(crate) use self::mapping::{Outcome, Seed};
pub(crate) use self::one_way::Scratch;
use self::replies::PendingReplies;
pub(crate) use self::replies::{PeerInterestTap, REPLY_PREFIX};
pub use self::service::{Request, Requester, ServiceHop};
pub use self::status::ImportStatus;
pub(crate) use self::table::{Exits, Table};
pub use self::validate::{ConfigError, ConfigItem, validate};
use crate::account::Account;
use crate::auth::Principal;
use crate::subject;

/// What the accounts of a node share.
pub(crate) struct NodeCrossings {
    accounts: Weak<ArcSwap<Vec<Arc<Account>>>>,
    /// Starts the reply subjects of this process, and ends with a separator.
    reply_prefix: Box<str>,
    rewriter: OnceLock<HeaderRewriter>,
    /// Locked while tables are compiled.
    cluster_name: Mutex<String>,
    changes: watch::Sender<()>,
}

impl NodeCrossings {
    pub(crate) fn new(accounts: &Arc<ArcSwap<Vec<Arc<Account>>>>) -> Arc<Self> {
        Arc::new(Self {
            accounts: Arc::downgrade(accounts),
            reply_prefix: format!("{REPLY_PREFIX}{:012x}.", rand::random::<u64>() >> 16).into(),
            rewriter: OnceLock::new(),
            cluster_name: Mutex::default(),
            changes: watch::Sender::new(()),
        })
    }
}

/// One account's table, and the state that outlives it.
pub(crate) struct Crossings {
    node: Arc<NodeCrossings>,
    table: ArcSwapOption<Table>,
    /// The account has had a table. It stays set, since responses may still be due.
    is_used: AtomicBool,
    /// Peers have been asked for the responses that are published in this account.
    takes_responses: AtomicBool,
    /// The replies that this account awaits.
    replies: Mutex<PendingReplies>,
    drops: Mutex<Drops>,
    /// Stands for the foreign publisher of a stream import's message or a response.
    outsider: OnceLock<Arc<Principal>>,
}

impl Crossings {
    pub(crate) fn new(node: &Arc<NodeCrossings>) -> Self {
        Self {
            node: Arc::clone(node),
            table: ArcSwapOption::empty(),
            is_used: AtomicBool::new(false),
            takes_responses: AtomicBool::new(false),
            replies: Mutex::default(),
            drops: Mutex::default(),
            outsider: OnceLock::new(),
        }
    }

    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn table(&self) -> Option<Arc<Table>> {
        self.is_used().then(|| self.table.load_full())?
    }

    /// Like [`table`](Self::table), without touching its reference count.
    #[inline]
    fn with_table<T>(&self, read: impl FnOnce(&Table) -> T) -> Option<T> {
        self.is_used().then(|| self.table.load().as_deref().map(read))?
    }
}

thread_local! {
    static ACTING: RefCell<Option<Arc<Principal>>> = const { RefCell::new(None) };
    static REQUESTER: Cell<Option<(usize, u64)>> = const { Cell::new(None) };
}

/// The worker and connection of the request from another account that taps are handling on this thread. It serves only to pause
/// that connection, which has no rights here.
pub fn requester() -> Option<(usize, u64)> {
    REQUESTER.get()
}

/// The principal of the message that guards or taps are handling on this thread, if it came from another account. Its headers
/// are then a foreign client's.
pub fn acting() -> Option<Arc<Principal>> {
    ACTING.with_borrow(Clone::clone)
}

/// Sets [`acting`] until it is dropped.
pub(crate) struct Acting(Option<Arc<Principal>>);

impl Acting {
    pub(crate) fn new(principal: &Arc<Principal>) -> Self {
        Self(ACTING.replace(Some(Arc::clone(principal))))
    }
}

impl Drop for Acting {
    fn drop(&mut self) {
        ACTING.set(self.0.take());
    }
}

/// Whether a mapping, export or import with this filter or template may take or produce `subject`. Wildcards could otherwise
/// spell the broker's own subjects, or reach queues, exchanges and system services that nobody meant to share.
#[inline]
fn may_handle(subject: &[u8], filter: &str) -> bool {
    match subject.first() {
        Some(b'$' | b'_') => {
            let first = subject::tokens(subject).next();
            let must_be_named = matches!(first, Some(b"$QUEUE" | b"$EXCHANGE" | b"$SYS"));
            !subject::is_reserved(subject)
                && !subject::is_between_servers(subject)
                && !subject.starts_with(REPLY_PREFIX.as_bytes())
                && (!must_be_named || subject::tokens(filter.as_bytes()).next() == first)
        }
        _ => true,
    }
}
