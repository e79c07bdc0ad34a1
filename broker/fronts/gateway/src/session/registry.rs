//! A node's subscriptions or transactions, by user.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use axum::http::StatusCode;
use mainstem_auth::JwtClaims;
use mainstem_core::account::AccountId;
use mainstem_core::auth::{Principal, Proof, UserSource};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::{Error, Result};

const MAX_PER_USER: usize = 50_000;
const MAX_PER_NODE: usize = 100_000;
const MAX_RETIRED: usize = 100_000;

type Owner = (AccountId, Option<String>);

/// A token with other roles is another owner, because a subscription keeps the permissions that it was created with.
fn owner(principal: &Principal) -> Owner {
    let of_jwt = principal
        .jwt_user()
        .and_then(JwtClaims::of)
        .map(JwtClaims::identity);
    let owner = of_jwt.or_else(|| principal.owner().map(str::to_owned));
    (principal.account().id, owner)
}

/// Whether `later` is the same user as `creator`, with a token that has all of the earlier token's roles or permissions.
fn is_successor(later: &Principal, creator: &Principal) -> bool {
    if later.user() != creator.user()
        || later.source() != creator.source()
        || later.account().id != creator.account().id
    {
        return false;
    }
    if let (Proof::Oidc(now), Proof::Oidc(before)) = (&later.proof, &creator.proof)
        && before.roles.iter().all(|role| now.roles.contains(role))
    {
        return true;
    }
    match (&later.permissions, &creator.permissions) {
        (None, _) => true,
        (Some(now), Some(before)) => now.includes(before),
        (Some(_), None) => false,
    }
}

pub(crate) struct Registry<T>(Mutex<State<T>>);

struct State<T> {
    entries: HashMap<Owner, HashMap<u64, T>>,
    names: HashMap<(Owner, String), u64>,
    /// The principal that created each entry of a token's user, by entry ID.
    creators: HashMap<u64, Principal>,
    count: usize,
    retired: HashMap<(Owner, u64), T>,
    /// One sender per retired entry, oldest first. Dropping a sender signals the entry's owner to drop its registration.
    evictions: VecDeque<oneshot::Sender<()>>,
}

impl<T> State<T> {
    fn remove(&mut self, owner: &Owner, id: u64) -> Option<T> {
        let own = self.entries.get_mut(owner)?;
        let value = own.remove(&id)?;
        if own.is_empty() {
            self.entries.remove(owner);
        }
        self.count -= 1;
        Some(value)
    }
}

/// Removes its entry when it is dropped.
pub(crate) struct Registration<T> {
    registry: Arc<Registry<T>>,
    owner: Owner,
    id: u64,
    name: Option<String>,
}

impl<T: Clone> Registry<T> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            entries: HashMap::new(),
            names: HashMap::new(),
            creators: HashMap::new(),
            count: 0,
            retired: HashMap::new(),
            evictions: VecDeque::new(),
        })))
    }

    /// Registers an entry. If another entry has the same `name`, the name now refers to the new one.
    pub(crate) fn insert(
        self: &Arc<Self>,
        principal: &Principal,
        id: u64,
        name: Option<String>,
        value: T,
    ) -> Result<Registration<T>> {
        let owner = owner(principal);
        let mut state = self.0.lock();
        if state.count >= MAX_PER_NODE
            || state
                .entries
                .get(&owner)
                .is_some_and(|own| own.len() >= MAX_PER_USER)
        {
            let message = format!(
                "too many open subscriptions or transactions: the limits are {MAX_PER_USER} per user and {MAX_PER_NODE} per node"
            );
            return Err(Error::new(StatusCode::TOO_MANY_REQUESTS, message));
        }
        if principal.source().is_some_and(UserSource::needs_grant) {
            state.creators.insert(id, principal.clone());
        }
        state.count += 1;
        state.entries.entry(owner.clone()).or_default().insert(id, value);
        state
            .names
            .extend(name.clone().map(|name| ((owner.clone(), name), id)));
        Ok(Registration {
            registry: Arc::clone(self),
            owner,
            id,
            name,
        })
    }

    pub(crate) fn get(&self, principal: &Principal, id: u64) -> Option<T> {
        let owner = owner(principal);
        let state = self.0.lock();
        let open = state.entries.get(&owner).and_then(|own| own.get(&id));
        open.or_else(|| state.retired.get(&(owner, id))).cloned()
    }

    /// As [`get`](Self::get), and also finds an entry that the user created before its token gained a role. The caller must not
    /// read or send new messages through the entry, because the new role's deny rules would not apply.
    pub(crate) fn get_to_finish(&self, principal: &Principal, id: u64) -> Option<T> {
        if let Some(own) = self.get(principal, id) {
            return Some(own);
        }
        let creator = self.0.lock().creators.get(&id)?.clone();
        if !is_successor(principal, &creator) {
            return None;
        }
        self.get(&creator, id)
    }

    pub(crate) fn get_by_name(&self, principal: &Principal, name: &str) -> Option<T> {
        let id = *self.0.lock().names.get(&(owner(principal), name.to_owned()))?;
        self.get(principal, id)
    }
}

impl<T> Registration<T> {
    /// Keeps the entry available for lookup, but stops counting it towards the limits. The caller must drop the registration
    /// when the receiver resolves.
    pub(crate) fn retire(&self) -> oneshot::Receiver<()> {
        let (eviction, evicted) = oneshot::channel();
        let mut state = self.registry.0.lock();
        if let Some(value) = state.remove(&self.owner, self.id) {
            state.retired.insert((self.owner.clone(), self.id), value);
        }
        if state.evictions.len() >= MAX_RETIRED {
            state.evictions.pop_front();
        }
        state.evictions.push_back(eviction);
        evicted
    }
}

impl<T> Drop for Registration<T> {
    fn drop(&mut self) {
        let mut state = self.registry.0.lock();
        state.creators.remove(&self.id);
        if state.remove(&self.owner, self.id).is_none() {
            state.retired.remove(&(self.owner.clone(), self.id));
        }
        if let Some(key) = self.name.take().map(|name| (self.owner.clone(), name))
            && state.names.get(&key) == Some(&self.id)
        {
            state.names.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn retired_entries_do_not_count_and_are_bounded() {
        let registry = Registry::<()>::new();
        let register = |id: u64| {
            let owner = (AccountId(0), None::<String>);
            let mut state = registry.0.lock();
            state.count += 1;
            state.entries.entry(owner.clone()).or_default().insert(id, ());
            Registration {
                registry: Arc::clone(&registry),
                owner,
                id,
                name: None,
            }
        };
        let sizes = || {
            let state = registry.0.lock();
            (state.count, state.entries.len(), state.retired.len())
        };
        let first = register(0);
        let mut evicted = first.retire();
        assert_eq!(sizes(), (0, 0, 1));
        for id in (1..).take(MAX_RETIRED) {
            assert_eq!(evicted.try_recv(), Err(TryRecvError::Empty));
            drop(register(id).retire());
        }
        assert_eq!(evicted.try_recv(), Err(TryRecvError::Closed));
        drop(first);
        assert_eq!(sizes(), (0, 0, 0));
    }
}
