//! Tracks the requests to imported services that await a response.
//!
//! The service sees the reply subject `_R_.PROCESS.ACCOUNT.KEY`, which names the requester's node and account. Nothing runs on a
//! timer: an expired entry is refused when it is used, and removed when the table has grown.

use std::collections::HashMap;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::headers::fast_batch_tail;
use super::import::{Link, Responses};
use super::{DropReason, NodeImports};
use crate::account::{Account, AccountId, Accounts};
use crate::limits::Limit;
use crate::message::Run;
use crate::subject;
use crate::tap::{ImportContext, Source, Tap};

pub(crate) const REPLY_PREFIX: &str = "_R_.";
/// The memory limit for one account's pending replies. At the limit, the oldest are evicted.
const MAX_BYTES: usize = 16 << 20;
/// Expired pending replies are swept only once an account's entries take this many bytes.
const MIN_SWEEP_BYTES: usize = 64 << 10;

/// A request that may still get a response.
#[derive(Clone)]
pub(crate) struct Pending {
    pub(super) link: Arc<Link>,
    /// The only account that may respond.
    pub(super) responder: AccountId,
    /// The request's subject and reply subject in the requester's account.
    pub(crate) subject: Arc<[u8]>,
    pub(crate) inbox: Arc<[u8]>,
    pub(super) responses: Responses,
    /// The time of the request, or of its last response.
    pub(super) since: Instant,
}

impl Pending {
    fn size_bytes(&self) -> usize {
        size_of::<(u64, Self)>() + self.subject.len() + self.inbox.len()
    }

    fn waited(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.since)
    }

    fn is_expired(&self, now: Instant) -> bool {
        self.waited(now) >= self.responses.threshold
    }
}

#[derive(Default)]
pub(super) struct PendingReplies {
    entries: HashMap<u64, Pending, foldhash::fast::RandomState>,
    bytes: usize,
    /// The size that triggers the next sweep of expired entries. It is twice the size after the last sweep, which amortizes the
    /// cost.
    sweep_at_bytes: usize,
}

impl PendingReplies {
    /// Adds a pending reply. Returns the number of unexpired entries that were evicted to make room.
    fn insert(&mut self, key: u64, pending: Pending) -> usize {
        let mut evicted = 0;
        if self.bytes >= self.sweep_at_bytes.clamp(MIN_SWEEP_BYTES, MAX_BYTES) {
            let is_full = self.bytes >= MAX_BYTES;
            self.remove_expired(pending.since);
            while is_full && self.bytes > MAX_BYTES / 8 * 7 {
                evicted += self.evict_oldest_quarter();
            }
            self.sweep_at_bytes = 2 * self.bytes;
        }
        self.bytes += pending.size_bytes();
        self.entries.insert(key, pending);
        evicted
    }

    fn remove_expired(&mut self, now: Instant) {
        self.retain(|pending| !pending.is_expired(now));
    }

    fn evict_oldest_quarter(&mut self) -> usize {
        let mut times: Vec<Instant> = self.entries.values().map(|pending| pending.since).collect();
        let before = times.len();
        let newest = *times.select_nth_unstable(before / 4).1;
        self.retain(|pending| pending.since > newest);
        before - self.entries.len()
    }

    fn retain(&mut self, keep: impl Fn(&Pending) -> bool) {
        self.entries.retain(|_, pending| keep(pending));
        self.entries.shrink_to(2 * self.entries.len());
        self.bytes = self.entries.values().map(Pending::size_bytes).sum();
    }

    fn remove(&mut self, key: u64) -> Option<Pending> {
        let pending = self.entries.remove(&key)?;
        self.bytes -= pending.size_bytes();
        Some(pending)
    }

    fn find(&mut self, key: u64, responder: AccountId, now: Instant) -> Option<&mut Pending> {
        let pending = self.entries.get_mut(&key)?;
        (pending.responder == responder && !pending.is_expired(now)).then_some(pending)
    }
}

impl NodeImports {
    /// Parses a reply subject that this process generated into the requesting account and the pending reply's key.
    fn parse_reply(&self, reply: &[u8]) -> Option<(Arc<Account>, u64)> {
        let mut numbers = subject::tokens(reply.strip_prefix(self.reply_prefix.as_bytes())?)
            .map(|token| u64::from_str_radix(std::str::from_utf8(token).ok()?, 16).ok());
        let index = usize::try_from(numbers.next()??).ok()?;
        let accounts = self.accounts.upgrade()?.load();
        Some((Arc::clone(accounts.get(index)?), numbers.next()??))
    }
}

/// An internal subscriber that discards its messages. It exists only so that its filter is announced to peers and leaf links.
pub(crate) struct PeerInterestTap;

impl Tap for PeerInterestTap {
    fn take(&self, _: Source, _: Option<&ImportContext<'_>>, _: &Run<'_>) {}

    fn is_shared(&self) -> bool {
        true
    }

    fn responds(&self, _: &Run<'_>) -> bool {
        false
    }

    fn is_observer(&self) -> bool {
        true
    }
}

impl Account {
    pub(super) fn take_responses(&self) {
        if !self.imports.takes_responses.swap(true, Ordering::Relaxed) {
            let filter = format!("{}>", self.imports.node.reply_prefix);
            self.add_tap(filter.as_bytes(), Arc::new(PeerInterestTap));
        }
    }

    /// Whether the subject is the reply subject of a request from this node.
    pub(crate) fn is_own_reply(&self, subject: &[u8]) -> bool {
        subject.starts_with(self.imports.node.reply_prefix.as_bytes())
    }

    /// Registers a request that this account has sent. Returns the reply subject to use in the responding account.
    pub(super) fn await_reply(&self, pending: Pending) -> Vec<u8> {
        // The key is random, so that a user who may respond to one request cannot guess the reply subjects of others.
        let key: u64 = rand::random();
        let mut reply = Vec::with_capacity(48);
        // Writing to a vector cannot fail.
        let _ = write!(reply, "{}{:x}.{key:x}", self.imports.node.reply_prefix, self.id.0);
        reply.extend_from_slice(fast_batch_tail(&pending.inbox).unwrap_or_default());
        let evicted = self.imports.replies.lock().insert(key, pending);
        if evicted > 0 {
            Limit::PendingReplies.report_in(
                &self.name,
                format_args!("forgot the {evicted} oldest requests to imported services"),
            );
        }
        reply
    }

    /// Returns the requester and the request that a message in this account responds to.
    pub(super) fn accept_response(&self, reply: &[u8], is_last: bool) -> Option<(Arc<Account>, Pending)> {
        let accepted = self.match_response(reply, is_last);
        if accepted.is_none() {
            self.report_drop(DropReason::NoRequest, reply, 1);
        }
        accepted
    }

    fn match_response(&self, reply: &[u8], is_last: bool) -> Option<(Arc<Account>, Pending)> {
        let (requester, key) = self.imports.node.parse_reply(reply)?;
        let now = Instant::now();
        let mut replies = requester.imports.replies.lock();
        let pending = replies.find(key, self.id, now)?;
        // Stop a multi-response stream once its import has been removed. It could otherwise continue forever.
        if !pending.responses.is_singleton && !pending.link.is_active() {
            return None;
        }
        pending.since = now;
        let pending = if is_last || pending.responses.is_singleton {
            replies.remove(key)?
        } else {
            pending.clone()
        };
        drop(replies);
        Some((requester, pending))
    }

    /// Returns the account and the subject that a message on `reply` would reach as a response.
    pub(super) fn awaited_reply(&self, reply: &[u8]) -> Option<(Arc<Account>, Arc<[u8]>)> {
        let (requester, key) = self.imports.node.parse_reply(reply)?;
        let inbox = Arc::clone(
            &requester
                .imports
                .replies
                .lock()
                .find(key, self.id, Instant::now())?
                .inbox,
        );
        Some((requester, inbox))
    }

    /// The number of this account's requests to imported services that await a response on this node.
    pub fn pending_replies(&self) -> usize {
        let mut replies = self.imports.replies.lock();
        replies.remove_expired(Instant::now());
        replies.entries.len()
    }
}

impl Accounts {
    /// Removes and returns the pending reply of a request that reached no recipient.
    pub(crate) fn abandon_request(&self, reply: &[u8]) -> Option<Pending> {
        let (requester, key) = self.imports.parse_reply(reply)?;
        requester.imports.replies.lock().remove(key)
    }
}
