//! One worker's route cache.
//!
//! It has two tables: one by full subject, and one by the prefix that determines a route. Many subjects are used only once
//! (acknowledgements, keys, inboxes) and are served by prefix. Only a subject that recurs gets its own slot, which is faster to
//! look up.

use std::rc::Rc;

use crate::account::{Account, AccountId};
use crate::interest::{LocalInterest, shard_of};
use crate::route::Route;
use crate::subject::{self, SEPARATOR};

/// Fixed-size tables in which new entries evict old ones.
pub(crate) struct RouteCache {
    /// Each subject has four candidate slots. With only one, colliding subjects would constantly evict each other.
    slots: Vec<Option<Slot>>,
    /// For each slot, the tag of the last subject that missed it, to recognize recurring subjects.
    missed: Vec<u32>,
    /// Prefix routes, bucketed by the first token.
    prefixes: [PrefixBucket; PREFIX_BUCKETS],
    hasher: foldhash::fast::RandomState,
    /// Total subscriptions referenced by all cached routes.
    targets: usize,
    /// Number of insertions that found no free slot.
    full_slot_insertions: usize,
}

struct Slot {
    account: AccountId,
    /// Part of the subject's hash, which rules out most mismatches without comparing text.
    tag: u32,
    /// The subject, or its prefix including the trailing separator.
    subject: Box<[u8]>,
    shard: usize,
    route: Rc<Route>,
}

/// Maximum subscription references in the cache, at 8 bytes each. Beyond that, the cache is cleared.
const MAX_TARGETS: usize = 1 << 20;
/// One in this many non-recurring subjects evicts an entry if its slots are full.
const EVICT_ONE_IN: usize = 8;
const PREFIX_BUCKETS: usize = 16;
const SLOTS_PER_BUCKET: usize = 8;

#[derive(Default)]
struct PrefixBucket {
    slots: [Option<Slot>; SLOTS_PER_BUCKET],
    /// The slot that was filled last; replacement is round-robin.
    next: usize,
}

impl RouteCache {
    pub(crate) fn new(entries: usize) -> Self {
        let slots = entries.clamp(64, 1 << 20).next_power_of_two();
        Self {
            slots: std::iter::repeat_with(|| None).take(slots).collect(),
            missed: vec![0; slots],
            prefixes: Default::default(),
            hasher: foldhash::fast::RandomState::default(),
            targets: 0,
            full_slot_insertions: 0,
        }
    }

    /// Returns the route of `subject`, computing it on a miss.
    #[inline]
    pub(crate) fn route(
        &mut self,
        worker: usize,
        account: &Account,
        local: &LocalInterest,
        subject: &[u8],
    ) -> Rc<Route> {
        let hash = self.hash(account.id, subject);
        for at in self.candidate_slots(hash) {
            // Candidate slots are filled in order, so an empty one ends the search.
            let Some(slot) = &self.slots[at] else { break };
            if slot.matches(account.id, tag(hash), subject) && slot.route.is_fresh(account, local, slot.shard)
            {
                return Rc::clone(&slot.route);
            }
        }
        self.route_on_miss(hash, worker, account, local, subject)
    }

    /// Returns a subject's candidate slots: two pairs of neighbours.
    #[inline]
    fn candidate_slots(&self, hash: u64) -> [usize; 4] {
        let mask = self.slots.len() - 1;
        let one = hash as usize & mask;
        let other = (hash >> 32) as usize & mask;
        [one, one ^ 1, other, other ^ 1]
    }

    /// Picks the first candidate slot that no other subject occupies. If all are taken, a recurring subject evicts one. So does
    /// an occasional other one, because two subjects that share a `missed` entry can hide each other's recurrence.
    fn slot_for(
        &mut self,
        account: AccountId,
        hash: u64,
        subject: &[u8],
        is_recurring: bool,
    ) -> Option<usize> {
        let candidates = self.candidate_slots(hash);
        let is_free = |at: &usize| {
            let slot = self.slots[*at].as_ref();
            slot.is_none_or(|slot| slot.matches(account, tag(hash), subject))
        };
        if let Some(free) = candidates.into_iter().find(is_free) {
            return Some(free);
        }
        self.full_slot_insertions += 1;
        (is_recurring || self.full_slot_insertions.is_multiple_of(EVICT_ONE_IN)).then_some(candidates[0])
    }

    #[inline]
    fn hash(&self, account: AccountId, text: &[u8]) -> u64 {
        use std::hash::{BuildHasher, Hasher};
        let mut hasher = self.hasher.build_hasher();
        hasher.write(text);
        hasher.write_u32(account.0);
        hasher.finish()
    }

    #[cold]
    fn route_on_miss(
        &mut self,
        hash: u64,
        worker: usize,
        account: &Account,
        local: &LocalInterest,
        subject: &[u8],
    ) -> Rc<Route> {
        let tag = tag(hash);
        let missed = &mut self.missed[hash as usize & (self.slots.len() - 1)];
        let is_recurring = std::mem::replace(missed, tag) == tag;
        let bucket = self.bucket(account.id, subject);
        let found = self.prefixes[bucket].find(account, local, subject);
        let route = match &found {
            Some(route) => Rc::clone(route),
            None => Rc::new(Route::build(worker, account, local, subject)),
        };
        if found.is_none() || is_recurring {
            self.clear_if_over_limit(route.subscription_count());
        }
        if is_recurring || route.significant_tokens().is_none() {
            if let Some(at) = self.slot_for(account.id, hash, subject, is_recurring) {
                let old = self.slots[at].replace(Slot::new(account.id, tag, subject, subject, &route));
                self.update_target_count(&route, old);
            }
        } else if found.is_none()
            && let Some(significant_tokens) = route.significant_tokens()
        {
            let slot = Slot::new(
                account.id,
                tag,
                subject,
                prefix(subject, significant_tokens),
                &route,
            );
            let old = self.prefixes[bucket].put(slot);
            self.update_target_count(&route, old);
        }
        route
    }

    fn bucket(&self, account: AccountId, subject: &[u8]) -> usize {
        let first = subject::tokens(subject).next().unwrap_or_default();
        self.hash(account, first) as usize % PREFIX_BUCKETS
    }

    fn update_target_count(&mut self, new: &Route, old: Option<Slot>) {
        self.targets += new.subscription_count();
        self.targets -= old.map_or(0, |old| old.route.subscription_count());
    }

    fn clear_if_over_limit(&mut self, targets: usize) {
        if self.targets + targets > MAX_TARGETS {
            self.slots.iter_mut().for_each(|slot| *slot = None);
            self.prefixes = Default::default();
            self.targets = 0;
        }
    }
}

impl Slot {
    fn new(account: AccountId, tag: u32, subject: &[u8], part: &[u8], route: &Rc<Route>) -> Self {
        Self {
            account,
            tag,
            subject: Box::from(part),
            shard: shard_of(subject),
            route: Rc::clone(route),
        }
    }

    #[inline]
    fn matches(&self, account: AccountId, tag: u32, subject: &[u8]) -> bool {
        self.tag == tag && self.account == account && *self.subject == *subject
    }
}

/// Returns the upper half of a hash. The lower half selects the first slot.
#[inline]
fn tag(hash: u64) -> u32 {
    (hash >> 32) as u32
}

impl PrefixBucket {
    fn find(&self, account: &Account, local: &LocalInterest, subject: &[u8]) -> Option<Rc<Route>> {
        let slot = self.slots.iter().flatten().find(|slot| {
            slot.account == account.id
                && subject
                    .strip_prefix(&*slot.subject)
                    .is_some_and(|rest| subject::tokens(rest).all(|token| !token.is_empty()))
                && slot.route.is_fresh(account, local, slot.shard)
        });
        slot.map(|slot| Rc::clone(&slot.route))
    }

    /// Inserts a route, replacing a stale one with the same prefix or else the oldest. Returns the replaced entry.
    fn put(&mut self, new: Slot) -> Option<Slot> {
        let same = |slot: &Option<Slot>| {
            slot.as_ref()
                .is_some_and(|slot| slot.account == new.account && slot.subject == new.subject)
        };
        let at = self.slots.iter().position(same).unwrap_or_else(|| {
            self.next = (self.next + 1) % SLOTS_PER_BUCKET;
            self.next
        });
        self.slots[at].replace(new)
    }
}

/// Returns the first `tokens` tokens, including the separator after them.
fn prefix(subject: &[u8], tokens: usize) -> &[u8] {
    let mut separators = (0..subject.len()).filter(|&at| subject[at] == SEPARATOR);
    let end = separators
        .nth(tokens.saturating_sub(1))
        .map_or(subject.len(), |at| at + 1);
    &subject[..end]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::account::Accounts;

    /// Returns the workers other than worker 0 with a plain subscription to the subject.
    fn interested_workers(account: &Account, subject: &str) -> u64 {
        let mut workers = 0;
        if subject.split('.').any(str::is_empty) {
            return 0;
        }
        account
            .interest
            .visit(subject.as_bytes(), |interest| workers |= interest.plain);
        workers & !1
    }

    proptest! {
        #[test]
        fn cached_routes_match_computed_ones(
            steps in prop::collection::vec(
                prop_oneof![
                    ("[ab*](\\.[ab*]){0,2}(\\.>)?", 1usize..4, any::<bool>()).prop_map(|(f, w, on)| (f, Some((w, on)))),
                    "[ab](\\.[abcd]?){0,4}".prop_map(|subject| (subject, None)),
                    "[ab](\\.[abcd]?){0,4}".prop_map(|subject| (subject, None)),
                ],
                1..80,
            ),
        ) {
            let accounts = Accounts::default();
            let account = accounts.global();
            let local = LocalInterest::new(0);
            let mut routes = RouteCache::new(64);
            for (text, change) in steps {
                match change {
                    Some((worker, on)) => {
                        account.interest.set_plain(text.as_bytes(), worker, on);
                    }
                    None => {
                        let route = routes.route(0, &account, &local, text.as_bytes());
                        prop_assert_eq!(route.destinations, interested_workers(&account, &text), "{}", text);
                    }
                }
            }
        }
    }

    #[test]
    fn colliding_subjects_are_both_cached() {
        let accounts = Accounts::default();
        let account = accounts.global();
        let local = LocalInterest::new(0);
        let mut routes = RouteCache::new(64);
        let candidates =
            |subject: &String| routes.candidate_slots(routes.hash(account.id, subject.as_bytes()));
        let one = "subject".to_owned();
        let other = (0..)
            .map(|number| format!("subject-{number}"))
            .find(|other| {
                candidates(other)[0] == candidates(&one)[0] && candidates(other)[1] != candidates(&one)[0]
            })
            .unwrap();
        for subject in [&one, &other] {
            account.interest.set_plain(subject.as_bytes(), 1, true);
        }
        let mut look_up =
            || [&one, &other].map(|subject| routes.route(0, &account, &local, subject.as_bytes()));
        let first = look_up();
        let again = look_up();
        assert!(
            first
                .iter()
                .zip(&again)
                .all(|(first, again)| Rc::ptr_eq(first, again))
        );
    }

    #[test]
    fn single_use_subjects_take_no_slot() {
        let accounts = Accounts::default();
        let account = accounts.global();
        let local = LocalInterest::new(0);
        account.interest.set_plain(b"ack.*.>", 1, true);
        account.interest.set_plain(b"other", 2, true);
        let mut routes = RouteCache::new(64);
        for number in 0..10_000 {
            let subject = format!("ack.s.{number}.x");
            assert_eq!(
                routes.route(0, &account, &local, subject.as_bytes()).destinations,
                2
            );
        }
        let taken = routes.slots.iter().flatten().count();
        assert_eq!(taken, 0);
        for _ in 0..2 {
            routes.route(0, &account, &local, b"ack.s.again");
        }
        assert_eq!(routes.slots.iter().flatten().count(), 1);
        assert_eq!(prefix(b"a.b.c", 2), b"a.b.");
    }
}
