//! Gives each JetStream domain of an account to one leaf, on all nodes of a hub.
//!
//! Each link of a leaf with a domain publishes a [claim]. A link that finds another leaf holding the domain carries none of the
//! domain's subjects. The holder must then prove that it is alive, because the new leaf may be the same one after a restart. Its
//! proof makes the new leaf a *runner-up*. All nodes remember runners-up, and let them take a free domain only after
//! [`GRACE_PERIOD`], so that a holder that reconnects keeps its domain.

mod claim;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

pub(super) use self::claim::DOMAIN_PREFIX;
use self::claim::{Claim, State};
use super::feed::Changes;
use super::{LeafLink, LinkList};
use crate::account::Account;
use crate::imports::seed_of;
use crate::interest::InterestChange;
use crate::worker::Worker;

/// How long a runner-up waits for the holder to return. It is a leaf's longest reconnect delay by default.
const GRACE_PERIOD: Duration = Duration::from_secs(8);
/// The number of runners-up to remember per account. A forgotten one skips the grace period after it reconnects.
const MAX_RUNNERS_UP: usize = 4096;

/// A leaf with a JetStream domain, as it describes itself.
pub struct Claimant<'a> {
    pub domain: &'a str,
    pub name: &'a str,
    /// The ID of the leaf's process, which changes with each restart.
    pub server_id: &'a str,
    pub has_jetstream: bool,
    pub linked_at: SystemTime,
    /// Schedules [`LeafLink::review_domain`] for the connection with this ID.
    pub schedule_review: fn(conn: u64),
}

/// The result of [`LeafLink::review_domain`].
#[derive(Default)]
pub struct DomainStatus {
    /// Whether the link belongs to a second leaf, whose JetStream API is withheld.
    pub is_runner_up: bool,
    /// The name of another linked leaf that is known to have the same domain.
    pub rival: Option<String>,
    /// Whether the leaf must prove that it is alive. If it does not, the caller must close the link.
    pub needs_proof: bool,
    /// When the next review is due, even if no claim changes.
    pub review_at: Option<Instant>,
}

/// A link's own claim to its leaf's domain.
pub(super) struct OwnClaim {
    domain: String,
    filter: Vec<u8>,
    identity: Vec<u8>,
    weight: u32,
    /// Whether the link can serve the domain's API. Otherwise it must not keep the domain from a leaf that can.
    may_hold: bool,
    grace_ends: Option<Instant>,
    schedule_review: fn(u64),
}

/// The hashed server IDs of an account's runners-up, including those that are no longer linked.
#[derive(Default)]
pub(super) struct RunnersUp(Mutex<BTreeSet<u64>>);

fn remember(runners_up: &mut BTreeSet<u64>, claim: &Claim<'_>) {
    let server = seed_of(claim.server);
    if claim.state.holds() {
        runners_up.remove(&server);
    } else if claim.state == State::RunnerUp && !runners_up.contains(&server) {
        if runners_up.len() == MAX_RUNNERS_UP {
            runners_up.pop_first();
        }
        runners_up.insert(server);
    }
}

impl Account {
    /// Remembers the runners-up if `filter` holds claims. Must be called after a peer's interest in any filter has changed.
    #[inline]
    pub(crate) fn observe_domain_claims(&self, filter: &[u8]) {
        if filter.starts_with(DOMAIN_PREFIX.as_bytes()) {
            let mut runners_up = self.interest.feeds.runners_up.0.lock();
            for claim in claim::decode_all(&self.links_at(filter)) {
                remember(&mut runners_up, &claim);
            }
        }
    }

    fn links_at(&self, filter: &[u8]) -> LinkList {
        let links = self.interest.with_filter(filter, |found| found.links.clone());
        links.unwrap_or_default()
    }
}

impl LeafLink {
    /// Makes the link compete for its leaf's domain. Call [`review_domain`](Self::review_domain) before handling any input.
    pub fn claim_domain(&self, leaf: &Claimant<'_>) {
        let api = format!("$JS.{}.API.>", leaf.domain);
        *self.domain_claim.borrow_mut() = Some(OwnClaim {
            domain: leaf.domain.to_owned(),
            filter: claim::filter_of(leaf.domain),
            identity: claim::encode_identity(leaf.linked_at, leaf.server_id, leaf.name),
            weight: State::Waiting as u32,
            may_hold: leaf.has_jetstream && self.policy.borrow().sends_any(api.as_bytes(), None),
            grace_ends: None,
            schedule_review: leaf.schedule_review,
        });
    }

    /// Grants or withholds the link's domain, according to all nodes' claims. `is_alive` says that the leaf has just proved to be
    /// alive. Returns `None` if the link claims no domain.
    pub fn review_domain(&self, worker: &Worker, now: Instant, is_alive: bool) -> Option<DomainStatus> {
        let mut own = self.domain_claim.borrow_mut();
        let own = own.as_mut()?;
        let mut claim = Claim::decode(self.key, &own.identity, own.weight)?;
        // The lock is held until the claim is published, so that two workers cannot both find the domain free.
        let mut runners_up = self.account.interest.feeds.runners_up.0.lock();
        let links = self.account.links_at(&own.filter);
        let claims = claim::decode_all(&links);
        let holder = claims.iter().find(|other| other.excludes(&claim));
        let is_runner_up = claim.state == State::RunnerUp || runners_up.contains(&seed_of(claim.server));
        let grace_ends = own.grace_ends.take().unwrap_or(now + GRACE_PERIOD);

        claim.state = match holder {
            Some(holder) if is_runner_up || holder.was_heard_after(&claim, &claims) => State::RunnerUp,
            Some(_) => State::Waiting,
            None if !own.may_hold => State::Waiting,
            None if claim.state.holds() => claim.state,
            None if !is_runner_up => State::Holder,
            // A claim that holds the domain without excluding this one is from another node of the same leaf cluster.
            None if grace_ends <= now || claims.iter().any(|other| other.state.holds()) => State::Successor,
            None => {
                own.grace_ends = Some(grace_ends);
                State::RunnerUp
            }
        };

        let mut status = DomainStatus {
            is_runner_up: claim.state == State::RunnerUp,
            review_at: own.grace_ends,
            ..DomainStatus::default()
        };
        let mut rival = if status.is_runner_up { holder } else { None };
        if claim.state.holds() {
            let digest = claim.digest_of_rivals(&claims);
            if is_alive {
                claim.proof = digest;
            }
            let rivals = || claims.iter().filter(|other| other.is_rival_of(&claim));
            status.needs_proof = claim.proof != digest && rivals().next().is_some();
            rival = rivals().find(|other| other.state == State::RunnerUp);
        }
        status.rival = rival.map(|rival| String::from_utf8_lossy(rival.name).into_owned());

        remember(&mut runners_up, &claim);
        if own.weight != claim.weight() {
            own.weight = claim.weight();
            self.publish_domain_claim(worker, own, own.weight);
        }
        drop(runners_up);
        let is_withheld = holder.is_some() || status.is_runner_up;
        if self
            .policy
            .borrow_mut()
            .withhold(is_withheld.then_some(&own.domain))
        {
            self.install_all(worker);
            self.feed.mark_all();
        }
        Some(status)
    }

    /// Schedules a review if `changes` include the claims to this link's domain.
    pub(super) fn watch_domain(&self, changes: &Changes) {
        if let Some(own) = &*self.domain_claim.borrow()
            && changes.includes(&own.filter)
        {
            (own.schedule_review)(self.conn.id());
        }
    }

    pub(super) fn release_domain(&self, worker: &Worker) {
        if let Some(own) = self.domain_claim.take() {
            self.publish_domain_claim(worker, &own, 0);
        }
    }

    fn publish_domain_claim(&self, worker: &Worker, own: &OwnClaim, weight: u32) {
        let filter = &own.filter;
        let name = self.key.name(Some(&own.identity));
        let change = InterestChange {
            filter,
            queue: Some(&name),
            count: weight,
        };
        self.account.interest.set_peer(worker.index, &[change]);
        worker
            .node
            .peers
            .notify_interest(self.account.id, filter, Some((&name, &Arc::default())));
    }
}
