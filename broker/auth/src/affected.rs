//! Determines which connections a change of the users can affect, and wakes their tasks.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicU64, Ordering};

use mainstem_core::auth::{Principal, UserSource};
use tokio::sync::Notify;

const SLOTS: usize = 1_024;

/// The principals that some changes can affect. It may include more than the changes did affect, but never fewer.
#[derive(Clone, Debug, Default)]
pub struct Affected {
    is_everyone: bool,
    /// User names, in any account.
    pub(super) users: BTreeSet<String>,
    /// The accounts in which all principals are affected.
    pub(super) accounts: BTreeSet<String>,
    /// The accounts in which all token users are affected.
    pub(super) token_accounts: BTreeSet<String>,
}

impl Affected {
    pub fn everyone() -> Self {
        Self {
            is_everyone: true,
            ..Self::default()
        }
    }

    pub fn is_everyone(&self) -> bool {
        self.is_everyone
    }

    pub fn includes(&self, principal: &Principal) -> bool {
        let account = &principal.account.name;
        self.is_everyone
            || principal.user().is_some_and(|user| self.users.contains(user))
            || self.accounts.contains(account)
            || (self.token_accounts.contains(account) && has_token(principal))
    }

    pub fn merge(&mut self, other: Self) {
        self.is_everyone |= other.is_everyone;
        self.users.extend(other.users);
        self.accounts.extend(other.accounts);
        self.token_accounts.extend(other.token_accounts);
    }
}

fn has_token(principal: &Principal) -> bool {
    principal.source().is_some_and(UserSource::needs_grant)
}

/// A group of principals whose tasks are woken together. Each principal is in one group of each kind.
#[derive(Hash)]
enum Group<'a> {
    User(&'a str),
    Account { name: &'a str, has_token: bool },
}

/// Wakes the tasks of affected principals. Groups are hashed to a fixed number of slots, so a collision causes a needless recheck.
pub(super) struct Wakeups(Vec<Slot>);

#[derive(Default)]
struct Slot {
    /// The [generation](super::Access::generation) of the latest change to a group of this slot.
    generation: AtomicU64,
    changed: Notify,
}

impl Wakeups {
    pub(super) fn new() -> Self {
        Self((0..SLOTS).map(|_| Slot::default()).collect())
    }

    fn slot(&self, group: &Group<'_>) -> &Slot {
        let mut hasher = DefaultHasher::new();
        group.hash(&mut hasher);
        &self.0[hasher.finish() as usize % SLOTS]
    }

    pub(super) fn wake(&self, affected: &Affected, generation: u64) {
        if affected.is_everyone {
            self.0.iter().for_each(|slot| slot.wake(generation));
        }
        for user in &affected.users {
            self.slot(&Group::User(user)).wake(generation);
        }
        for name in &affected.accounts {
            self.slot(&Group::Account {
                name,
                has_token: false,
            })
            .wake(generation);
        }
        for name in affected.accounts.union(&affected.token_accounts) {
            self.slot(&Group::Account {
                name,
                has_token: true,
            })
            .wake(generation);
        }
    }

    pub(super) fn wait<'a>(
        &'a self,
        principal: &Principal,
        generation: u64,
    ) -> impl Future<Output = ()> + use<'a> {
        let user = self.slot(&Group::User(principal.name()));
        let account = self.slot(&Group::Account {
            name: &principal.account.name,
            has_token: has_token(principal),
        });
        async move {
            tokio::select! {
                () = user.wait(generation) => {}
                () = account.wait(generation) => {}
            }
        }
    }
}

impl Slot {
    fn wake(&self, generation: u64) {
        self.generation.store(generation, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    async fn wait(&self, generation: u64) {
        // The future receives every notification from its creation on, so none is lost after the check.
        let changed = self.changed.notified();
        if self.generation.load(Ordering::SeqCst) <= generation {
            changed.await;
        }
    }
}
