//! The schema registry, stored in one replicated stream per account. It knows nothing of HTTP.
//!
//! Each node keeps a copy of the stream's rows in memory, and updates it on demand. A change is planned against that copy and
//! written on the condition that the stream has not grown since, so any node can write and no ID is assigned twice.

mod access;
mod compute;
mod declare;
mod delete;
mod error;
mod identity;
mod model;
mod parse;
mod register;
mod row;
mod scope;
mod settings;
mod state;
mod store;
mod validator;
mod view;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};

use async_recursion::async_recursion as boxed;
use mainstem_core::auth::Principal;
pub use mainstem_schema::{
    Error as SchemaError, Format, Guid, MAX_SCHEMA_BYTES, Policy, Schema, SchemaId, schema_id,
};
use mainstem_streams::Streams;
use parking_lot::Mutex;

pub use self::compute::{compute, set_compute_threads};
pub use self::declare::{Preview, SubjectSpec, VersionStatus};
pub use self::error::{Code, Error};
pub use self::model::{Compatibility, Config, Definition, Mode, Reference, Version, VersionId};
pub use self::register::Submission;
pub use self::scope::Scope;
pub use self::store::STREAM;
use self::store::Store;
pub use self::validator::{ExpectedSubject, Follower, Strategy, Validator};
pub use self::view::{Deleted, View};

/// The registries of all accounts on a node. It runs no background task.
#[derive(Clone, Default)]
pub struct Registry {
    streams: Arc<OnceLock<Weak<Streams>>>,
    stores: Arc<Mutex<HashMap<Box<str>, Arc<Store>>>>,
}

impl Registry {
    /// Connects the registry to the stream service. Until then, every operation fails as unavailable.
    pub fn open(&self, streams: &Arc<Streams>) {
        self.streams.get_or_init(|| Arc::downgrade(streams));
        streams.cluster().serve_call(streams, store::serve_read_request);
    }

    /// The operations available to a principal, in its account.
    pub fn scope(&self, principal: &Principal) -> Scope {
        Scope {
            store: self.store(&principal.account().name),
            principal: principal.clone(),
        }
    }

    pub fn validator(&self, account: &str) -> Validator {
        Validator(self.store(account))
    }

    fn store(&self, account: &str) -> Arc<Store> {
        let mut stores = self.stores.lock();
        Arc::clone(
            stores
                .entry(account.into())
                .or_insert_with(|| Arc::new(Store::new(&self.streams, account))),
        )
    }
}
