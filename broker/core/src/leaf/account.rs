//! An account's interface to its leaf links: queries about their interest, and the tap for their incoming messages.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use parking_lot::RwLock;

use super::feed::Scope;
use super::remote::Announcement;
use super::{LeafLink, crosses};
use crate::account::Account;
use crate::conn::{Conn, Stall};
use crate::message::Run;
use crate::tap::{Source, Tap};
use crate::worker::Worker;

/// A tap that gets only messages from leaf links, and the reference-counted filters that the links announce for it.
#[derive(Default)]
pub(super) struct LinkDestination {
    pub(super) filters: RwLock<HashMap<Box<[u8]>, usize>>,
    tap: RwLock<Option<Arc<dyn Tap>>>,
}

/// The role of the server at the other end of a leaf link.
#[derive(Clone, Copy)]
pub enum RemoteSide {
    Hub,
    Leaf,
}

/// A callback for the remote sides' interest in one filter.
pub(super) struct InterestWatch {
    filter: &'static [u8],
    callback: Box<dyn Fn(RemoteSide) + Send + Sync>,
}

impl Account {
    /// Whether the account has a leaf link on this node.
    pub fn has_links(&self) -> bool {
        self.interest.feeds.is_used()
    }

    /// Whether the remote side of any node's leaf link is interested in the subject. Filters that start with
    /// a wildcard do not count.
    #[inline]
    pub fn has_named_leaf_interest(&self, subject: &[u8]) -> bool {
        self.interest.has_named_links(subject, |links| !links.is_empty()) && crosses(subject)
    }

    /// Sets a callback for whenever a leaf link of this node becomes able to carry messages to a remote subscriber of exactly
    /// `filter`. The callback must not block. Only the first call has an effect.
    pub fn on_link_interest(
        &self,
        filter: &'static [u8],
        callback: impl Fn(RemoteSide) + Send + Sync + 'static,
    ) {
        self.interest.feeds.watch.get_or_init(|| InterestWatch {
            filter,
            callback: Box::new(callback),
        });
    }

    /// Sets the internal subscriber for messages with headers that arrive over this node's leaf links. Other
    /// publishers bypass it.
    pub fn set_link_tap(&self, tap: Arc<dyn Tap>) {
        *self.interest.feeds.destination.tap.write() = Some(tap);
    }

    /// Makes this node's leaf links announce a filter on behalf of the [link tap](Self::set_link_tap).
    pub fn add_link_filter(&self, filter: &[u8]) {
        let feeds = &self.interest.feeds;
        *feeds
            .destination
            .filters
            .write()
            .entry(filter.into())
            .or_default() += 1;
        feeds.changed(filter);
    }

    /// Undoes one [`add_link_filter`](Self::add_link_filter).
    pub fn remove_link_filter(&self, filter: &[u8]) {
        let feeds = &self.interest.feeds;
        let mut filters = feeds.destination.filters.write();
        match filters.get_mut(filter) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = filters.remove(filter),
        }
        drop(filters);
        feeds.changed(filter);
    }
}

impl LeafLink {
    /// Calls the account's [interest callback](Account::on_link_interest) if `installed` has its filter.
    pub(super) fn report_interest(&self, installed: &[Announcement<'_>]) {
        if let Some(watch) = self.account.interest.feeds.watch.get()
            && installed
                .iter()
                .any(|entry| entry.weight > 0 && entry.filter == watch.filter)
        {
            let side = if self.key.is_spoke {
                RemoteSide::Hub
            } else {
                RemoteSide::Leaf
            };
            (watch.callback)(side);
        }
    }

    /// Whether this link's incoming messages reach the account's [link tap](Account::set_link_tap).
    pub fn has_tap(&self) -> bool {
        self.scope() == Scope::Everything && self.account.interest.feeds.destination.tap.read().is_some()
    }
}

impl Worker {
    #[inline]
    pub(crate) fn feed_link_tap(&self, link: &Rc<Conn>, account: &Account, run: &Run<'_>) {
        if run.entries.iter().any(|entry| entry.header_len > 0) {
            self.feed_link_tap_with_headers(link, account, run);
        }
    }

    #[inline(never)]
    fn feed_link_tap_with_headers(&self, link: &Rc<Conn>, account: &Account, run: &Run<'_>) {
        let Some(tap) = account.interest.feeds.destination.tap.read().clone() else {
            return;
        };
        let source = Source {
            worker: self.index,
            conn: link.id(),
            ..Source::broker(account.id)
        };
        self.feed_tap(&*tap, source, None, run);
        if tap.is_full() {
            *link.stall.borrow_mut() = Some(Stall::Tap(tap));
        }
    }
}
