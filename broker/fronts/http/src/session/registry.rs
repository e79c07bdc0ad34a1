//! A node's subscriptions or transactions, by user.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::http::StatusCode;
use mainstem_core::account::AccountId;
use mainstem_core::auth::Principal;
use mainstem_inproc::lock;

use crate::error::{Error, Result};

const MAX_PER_USER: usize = 50_000;
const MAX_PER_NODE: usize = 100_000;

type Owner = (AccountId, Option<String>);

fn owner(principal: &Principal) -> Owner {
    (principal.account().id, principal.user().map(str::to_owned))
}

pub(crate) struct Registry<T>(Mutex<State<T>>);

struct State<T> {
    entries: HashMap<Owner, HashMap<u64, T>>,
    names: HashMap<(Owner, String), u64>,
    count: usize,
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
            count: 0,
        })))
    }

    /// The entry takes `name` over from any other.
    pub(crate) fn insert(
        self: &Arc<Self>,
        principal: &Principal,
        id: u64,
        name: Option<String>,
        value: T,
    ) -> Result<Registration<T>> {
        let (owner, mut state) = (owner(principal), lock(&self.0));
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
        lock(&self.0).entries.get(&owner(principal))?.get(&id).cloned()
    }

    pub(crate) fn named(&self, principal: &Principal, name: &str) -> Option<T> {
        let id = *lock(&self.0).names.get(&(owner(principal), name.to_owned()))?;
        self.get(principal, id)
    }
}

impl<T> Drop for Registration<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.registry.0);
        state.count -= 1;
        if let Some(own) = state.entries.get_mut(&self.owner)
            && own.remove(&self.id).is_some()
            && own.is_empty()
        {
            state.entries.remove(&self.owner);
        }
        if let Some(key) = self.name.take().map(|name| (self.owner.clone(), name))
            && state.names.get(&key) == Some(&self.id)
        {
            state.names.remove(&key);
        }
    }
}
