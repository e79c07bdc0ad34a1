//! Subject mappings within an account, and the imports and exports between accounts.
//!
//! Each account compiles them into one immutable [table](table::Table). A message is mapped and forwarded to other accounts once,
//! on its publisher's node. The exception is an imported service's response, which changes accounts on the requester's node,
//! because that node holds the [pending reply](replies).

mod drops;
mod headers;
mod import;
mod inject;
mod interest;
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

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use self::drops::DropReason;
use self::drops::Drops;
pub use self::headers::{HeaderRewriter, Passage, seed_of, seed_of_message, without_request_info};
pub use self::import::{ImportError, InvalidRename};
pub(crate) use self::inject::Departures;
pub(crate) use self::interest::ImportedStreams;
pub use self::mapping::{Mapped, MappedShare};
pub(crate) use self::mapping::{Outcome, Seed};
pub(crate) use self::one_way::Scratch;
use self::replies::PendingReplies;
pub(crate) use self::replies::{PeerInterestTap, REPLY_PREFIX};
pub use self::service::{Request, Requester, ServiceHop};
pub use self::status::{ImportStatus, StreamHop};
pub(crate) use self::table::{Exits, Table};
pub use self::validate::{ConfigError, ConfigItem, validate};
use crate::account::Account;
use crate::auth::Principal;
use crate::subject;

/// The import state that all accounts of a node share.
pub(crate) struct NodeImports {
    accounts: Weak<ArcSwap<Vec<Arc<Account>>>>,
    /// The prefix of the reply subjects that this process gives to imported requests, including the final dot.
    reply_prefix: Box<str>,
    rewriter: OnceLock<HeaderRewriter>,
    /// The cluster's name, which selects the destinations of mappings. Its lock also serializes the compilation of tables.
    cluster_name: Mutex<String>,
    changes: watch::Sender<()>,
}

impl NodeImports {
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

/// An account's compiled mappings, imports and exports, and the related state that survives a configuration change.
pub(crate) struct AccountImports {
    node: Arc<NodeImports>,
    table: ArcSwapOption<Table>,
    /// Whether the account has ever had mappings, imports or exports. The flag is never cleared, since responses may arrive after
    /// an import is removed.
    is_used: AtomicBool,
    /// Whether this node has asked its peers to forward the service responses that are published for it in this account.
    takes_responses: AtomicBool,
    /// This account's requests to imported services that still await a response.
    replies: Mutex<PendingReplies>,
    drops: Mutex<Drops>,
    /// The unauthenticated principal under which service responses and imported stream messages are authorized in this account.
    outsider: OnceLock<Arc<Principal>>,
}

impl AccountImports {
    pub(crate) fn new(node: &Arc<NodeImports>) -> Self {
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
        if self.is_used() {
            self.table.load_full()
        } else {
            None
        }
    }

    /// Reads the account's table of mappings and imports, if it has one, without changing the table's reference count.
    #[inline]
    fn with_table<T>(&self, read: impl FnOnce(&Table) -> T) -> Option<T> {
        if !self.is_used() {
            return None;
        }
        self.table.load().as_deref().map(read)
    }
}

/// Whether a mapping, export or import with this filter or template may match or produce `subject`. Wildcards could otherwise
/// produce the broker's reserved subjects, or reach queues, exchanges and system services that nobody meant to share.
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
