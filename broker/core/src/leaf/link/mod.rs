//! The state of one leaf link, owned by its connection's worker.

mod failover;

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use super::domains::OwnClaim;
use super::election::{Claim, claim_filter};
use super::feed::{Announced, Changes, Feed, Scope, View, is_valid_group};
use super::interest::LinkKey;
use super::loops::{self, LOOP_PREFIX};
use super::remote::{Announcement, RemoteInterest};
use super::rules::{Policy, crosses};
use super::{InterestError, LinkOptions, LinkStats, Role, Rules, WriteInterest};
use crate::account::Account;
use crate::conn::Conn;
use crate::imports::{PeerInterestTap, seed_of};
use crate::interest::InterestChange;
use crate::limits::LOG_INTERVAL;
use crate::retry::LogThrottle;
use crate::subject;
use crate::worker::Worker;

/// The maximum number of interest entries to change while holding the trie's write locks, which block new subscriptions.
const CHANGES_PER_BATCH: usize = 512;

/// A connection in the role of a leaf link. Its [`Encoder`](crate::Encoder) gets the names of the queue groups to serve, separated
/// by spaces, in place of a subscription's ID. [`Worker::detach`] closes it.
pub struct LeafLink {
    pub(super) conn: Rc<Conn>,
    pub(super) account: Arc<Account>,
    pub(super) key: LinkKey,
    pub(super) max_payload: usize,
    /// Whether the remote side is a hub that this server has dialed. Only such a hub may send `Nats-Request-Info`.
    pub(super) is_trusted: bool,
    write_interest: WriteInterest,
    close_for_loop: fn(u64, &str),
    /// The [probe](loops) of a link whose user is restricted.
    pub(super) probe: Option<Vec<u8>>,
    pub(super) policy: RefCell<Policy>,
    claim: Cell<Claim>,
    /// The time from which the link, if it is elected, may publish the hub's messages.
    pub(super) takeover_at_ms: Cell<u64>,
    pub(super) feed: Arc<Feed>,
    announced: RefCell<Announced>,
    remote: RefCell<RemoteInterest>,
    pub(super) domain_claim: RefCell<Option<OwnClaim>>,
    is_closed: Cell<bool>,
    pub(super) dropped: Cell<u64>,
    pub(super) refused: Cell<u64>,
    denial_log: RefCell<LogThrottle>,
    subscription_log: RefCell<LogThrottle>,
    health: failover::Health,
}

impl LeafLink {
    /// Turns an authenticated connection into a leaf link, and announces the account's interest over it.
    pub fn open(worker: &Worker, conn: &Rc<Conn>, options: LinkOptions) -> Rc<Self> {
        let accounts = &worker.node.accounts;
        let account = accounts.get(conn.account()).unwrap_or_else(|| accounts.global());
        let id = (rand::random::<u64>() << 8) | worker.index as u64;
        // The origin's hash includes the role, so that two servers that dial each other see two origins and detect the loop.
        let (origin, is_spoke) = match &options.role {
            Role::Hub { origin } if origin.is_empty() => (id, false),
            Role::Hub { origin } => (seed_of(format!("leaf {origin}").as_bytes()), false),
            Role::Spoke { remote } => (seed_of(format!("hub {remote}").as_bytes()), true),
        };
        let key = LinkKey { origin, is_spoke, id };
        let policy = Policy::new(&worker.node, &options, conn.restricted_principal());
        let link = Rc::new(Self {
            conn: Rc::clone(conn),
            key,
            max_payload: options.max_payload,
            is_trusted: is_spoke && options.is_dialed,
            write_interest: options.write_interest,
            close_for_loop: options.close_for_loop,
            probe: policy.is_restricted().then(loops::new_probe),
            policy: RefCell::new(policy),
            claim: Cell::new(worker.node.first_claim(key)),
            takeover_at_ms: Cell::new(0),
            health: failover::Health::default(),
            feed: Feed::new(Arc::downgrade(&worker.node), id),
            announced: RefCell::default(),
            remote: RefCell::default(),
            domain_claim: RefCell::default(),
            is_closed: Cell::new(false),
            dropped: Cell::new(0),
            refused: Cell::new(0),
            denial_log: RefCell::default(),
            subscription_log: RefCell::default(),
            account,
        });
        // The account's first link creates this node's loop detection filter. If a remote side announces that filter
        // back, the links form a loop.
        let feeds = &link.account.interest.feeds;
        feeds.loop_filter.get_or_init(|| {
            link.account
                .add_tap(&loops::new_filter(), Arc::new(PeerInterestTap));
        });
        if let Some(probe) = &link.probe {
            worker.enqueue(conn, |out| (link.write_interest)(out, probe, None, 1));
        }
        // Register for changes before reading the interest, so that no change is missed.
        worker.links.add(&link);
        feeds.add(&link.feed);
        link.publish_claim(worker, link.claim.get().weight());
        link.feed.mark_all();
        link.refresh(worker);
        if !link.is_active() {
            link.log_scope();
        }
        link
    }

    pub(super) fn close(&self, worker: &Worker) {
        self.is_closed.set(true);
        self.account.interest.feeds.remove(&self.feed);
        let was_active = self.is_active();
        self.claim.set(self.claim.get().withdrawn());
        // Withdraw from the active-link election before removing the interest, so that another node's link takes over at once.
        self.publish_offer(worker);
        self.publish_claim(worker, 0);
        if was_active {
            self.install_all(worker);
        }
        self.remote.borrow_mut().clear(&self.account);
        self.announced.take();
        self.release_domain(worker);
    }

    /// Applies new allow and deny rules, and the connection's current permissions, to the leaf link.
    pub fn set_rules(&self, worker: &Worker, rules: &Rules) {
        if self.is_closed.get() {
            return;
        }
        self.policy
            .borrow_mut()
            .set(rules, self.conn.restricted_principal());
        if self.is_active() {
            self.install_all(worker);
        }
        self.feed.mark_all();
        self.refresh(worker);
    }

    /// Records the remote side's interest in a filter, or removes it if `weight` is 0. Denied interest has no effect.
    ///
    /// # Errors
    /// The interest is invalid, exceeds a limit, or shows a loop.
    pub fn set_remote_interest(
        &self,
        worker: &Worker,
        filter: &[u8],
        queue: Option<&[u8]>,
        weight: u32,
    ) -> Result<(), InterestError> {
        if !subject::is_valid_filter(filter) || !queue.is_none_or(is_valid_group) {
            return Err(InterestError::Invalid);
        }
        let is_loop_filter = filter.starts_with(LOOP_PREFIX) && queue.is_none();
        if is_loop_filter && weight > 0 && self.closes_loop(filter) {
            return Err(InterestError::Loop);
        }
        let is_own_probe = self.probe.as_deref() == Some(filter);
        if self.is_closed.get() || is_own_probe || !(is_loop_filter || crosses(filter)) {
            return Ok(());
        }
        let entry = Announcement {
            filter,
            queue,
            weight,
        };
        let is_changed = self.remote.borrow_mut().set(&self.account, entry)?;
        if !is_changed || !self.is_active() {
            return Ok(());
        }
        if self.policy.borrow().sends_any(filter, queue) {
            self.install(worker, &[entry]);
        } else if weight > 0 && self.policy.borrow().may_leave(filter) {
            self.log_denied_subscription(filter, queue);
        }
        Ok(())
    }

    /// The remote side's filters, each followed by its queue group if it has one.
    pub fn remote_filters(&self) -> Vec<String> {
        let text = |Announcement { filter, queue, .. }: Announcement<'_>| match queue {
            Some(queue) => String::from_utf8_lossy(&[filter, queue].join(&b' ')).into_owned(),
            None => String::from_utf8_lossy(filter).into_owned(),
        };
        let mut filters: Vec<_> = self.remote.borrow().iter().map(text).collect();
        filters.sort_unstable();
        filters
    }

    pub fn stats(&self) -> LinkStats {
        LinkStats {
            is_active: self.is_active(),
            remote_interest: self.remote.borrow().len(),
            announced: self.announced.borrow().len(),
            dropped: self.dropped.get(),
            refused: self.refused.get(),
        }
    }

    /// Logs a subject that the link's permissions deny. Each link has its own rate limit, so that it hides no other's denials.
    #[cold]
    pub(super) fn log_denial(&self, action: &str, subject: &[u8]) {
        self.warn_of_denial(&self.denial_log, action, subject);
    }

    /// Logs a denied subscription of the remote side. A leaf knows its user's permissions, so exceeding them deserves a warning.
    #[cold]
    fn log_denied_subscription(&self, filter: &[u8], queue: Option<&[u8]>) {
        if self.policy.borrow().user_may_receive_any(filter, queue) {
            log_filtered(&self.account, "the remote side's", filter);
        } else {
            self.warn_of_denial(&self.subscription_log, "a subscription to", filter);
        }
    }

    fn warn_of_denial(&self, throttle: &RefCell<LogThrottle>, action: &str, subject: &[u8]) {
        if throttle.borrow_mut().should_log(LOG_INTERVAL) {
            let subject = excerpt(subject);
            let user = self.conn.user();
            tracing::warn!(
                account = self.account.name,
                user = user.as_deref(),
                "a leaf link's permissions deny {action} {subject:?}"
            );
        }
    }

    pub(super) fn scope(&self) -> Scope {
        self.claim.get().scope()
    }

    fn is_active(&self) -> bool {
        self.scope() != Scope::Nothing
    }

    /// Handles pending changes to the account's interest: advances the active-link election, and announces the changes
    /// to the remote side.
    #[inline]
    pub(super) fn refresh(&self, worker: &Worker) {
        while self.feed.is_due() && !self.is_closed.get() {
            let changes = self.feed.take();
            if self.has_probe_returned() {
                return (self.close_for_loop)(self.conn.id(), &self.account.name);
            }
            // If the election changes what the link may announce, all interest is marked as changed for the next iteration.
            if !(self.key.is_spoke && self.elect(worker)) {
                return self.announce(worker, changes);
            }
        }
    }

    fn announce(&self, worker: &Worker, changes: Changes) {
        self.watch_domain(&changes);
        worker.enqueue(&self.conn, |out| {
            let view = View {
                account: &self.account,
                domain: &worker.node.domain,
                key: self.key,
                scope: self.scope(),
                policy: &self.policy.borrow(),
            };
            let mut write = |filter: &[u8], queue: Option<&[u8]>, weight| {
                (self.write_interest)(out, filter, queue, weight)
            };
            self.announced.borrow_mut().update(&view, changes, &mut write);
        });
    }

    /// Advances the election of the cluster's active leaf link as far as possible. Returns whether this link's `Scope` changed.
    fn elect(&self, worker: &Worker) -> bool {
        let (before, was_active) = (self.scope(), self.is_active());
        self.publish_offer(worker);
        // Repeat until the link's election state is stable, because publishing that state may win this node's own vote.
        loop {
            let claim = if self.must_stand_by(worker) {
                self.claim.get().withdrawn()
            } else {
                worker
                    .node
                    .next_claim(&self.account, self.key.origin, self.claim.get())
            };
            if self.claim.replace(claim) == claim {
                break;
            }
            self.publish_claim(worker, claim.weight());
        }
        if self.scope() == before {
            return false;
        }
        self.takeover_at_ms
            .set(worker.node.peers.election.takeover_at_ms());
        if self.is_active() != was_active {
            self.install_all(worker);
        }
        self.log_scope();
        self.feed.mark_all();
        true
    }

    /// Logs the link's role. A node without peers does so too, because a cluster's first node keeps its role when others join.
    fn log_scope(&self) {
        let state = match self.scope() {
            Scope::Nothing => "stands by for that of another node",
            Scope::Subscribers => "serves only subscribers until this node reaches a majority of its cluster",
            Scope::Everything => "carries the traffic of the cluster",
        };
        tracing::info!(account = self.account.name, "this node's leaf link {state}");
    }

    fn publish_claim(&self, worker: &Worker, weight: u32) {
        if self.key.is_spoke {
            let entry = Announcement {
                filter: &claim_filter(self.key.origin),
                queue: None,
                weight,
            };
            self.install(worker, &[entry]);
            worker.node.vote(&self.account, self.key.origin);
        }
    }

    /// Updates all of the remote side's interest in the trie. An entry is present only if the link is active and its rules
    /// permit it.
    pub(super) fn install_all(&self, worker: &Worker) {
        let (remote, policy) = (self.remote.borrow(), self.policy.borrow());
        let mut all: Vec<_> = remote.iter().collect();
        for Announcement {
            filter,
            queue,
            weight,
        } in &mut all
        {
            if !(self.is_active() && policy.sends_any(filter, *queue)) {
                *weight = 0;
            }
        }
        all.chunks(CHANGES_PER_BATCH)
            .for_each(|part| self.install(worker, part));
    }

    /// Writes the remote side's interest to the subject trie, and notifies the peer nodes.
    fn install(&self, worker: &Worker, entries: &[Announcement<'_>]) {
        let mut names = Vec::with_capacity(entries.len());
        for entry in entries {
            let mut name = self.key.name(entry.queue);
            if let Some(queue) = entry.queue
                && entry.weight > 0
            {
                self.policy
                    .borrow()
                    .write_conditions(&mut name, entry.filter, queue);
            }
            names.push(name);
        }
        let changes: Vec<_> = (entries.iter().zip(&names))
            .map(|(entry, name)| InterestChange {
                filter: entry.filter,
                queue: Some(name),
                count: entry.weight,
            })
            .collect();
        self.account.interest.set_peer(worker.index, &changes);
        self.report_interest(entries);
        for (entry, name) in entries.iter().zip(&names) {
            let queue = Some((&name[..], &Arc::default()));
            worker
                .node
                .peers
                .notify_interest(self.account.id, entry.filter, queue);
        }
    }
}

/// Logs a subscription that a link's rules keep on its own side. That is routine, since most subscribers want only local messages.
pub(super) fn log_filtered(account: &Account, whose: &str, filter: &[u8]) {
    tracing::debug!(
        account = account.name,
        "a leaf link's permissions exclude {whose} subscription to {:?}",
        excerpt(filter)
    );
}

fn excerpt(subject: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&subject[..subject.len().min(crate::LONG_SUBJECT_BYTES)])
}
