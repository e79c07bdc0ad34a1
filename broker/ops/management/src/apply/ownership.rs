//! Remembers which set created a resource, so that pruning deletes nothing else.
//!
//! A pending record is written before a creation, and completed after it. If a crash leaves it pending, it covers only a resource
//! that has the declared settings.

use std::collections::BTreeMap;

use mainstem_declarations::{ResourceName, Section};
use mainstem_identity::{CreationState, Ownership};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::handler::{Existing, Untyped};
use crate::{Result, Service};

/// Identifies a resource in the whole broker. An account itself is in no account.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResourceId {
    pub(super) name: ResourceName,
    pub(super) account: Option<String>,
}

impl ResourceId {
    /// Another resource of the same account.
    pub(super) fn sibling(&self, name: &ResourceName) -> Self {
        Self {
            name: name.clone(),
            account: self.account.clone(),
        }
    }

    fn key(&self) -> (String, String) {
        let account = self.account.as_deref().unwrap_or_default();
        Ownership::key(account, &self.name.kind.to_string(), &self.name.name)
    }
}

impl Service {
    pub(super) fn ownership(&self, id: &ResourceId) -> Option<Ownership> {
        let key = id.key();
        self.directory.read(|rows| rows.ownership.get(&key).cloned())
    }

    /// The records of all sets with this name, in any account.
    pub(super) fn records_of_set(&self, set: &str) -> BTreeMap<ResourceId, Ownership> {
        let mut records = BTreeMap::new();
        self.directory.read(|rows| {
            for ((account, name), record) in &rows.ownership {
                if record.set == set
                    && let Ok(name) = serde_json::from_str(name)
                {
                    let account = if account.is_empty() {
                        None
                    } else {
                        Some(account.clone())
                    };
                    records.insert(ResourceId { name, account }, record.clone());
                }
            }
        });
        records
    }

    /// Replaces a record unless another run has changed it, and returns whether it did.
    pub(super) async fn replace_ownership(
        &self,
        id: &ResourceId,
        from: Option<&Ownership>,
        to: Option<Ownership>,
    ) -> Result<bool> {
        let streams = &self.store()?.streams;
        Ok(self
            .directory
            .set_ownership(streams, &id.key(), to, &|current| current == from)
            .await?)
    }

    pub(super) async fn complete_ownership(
        &self,
        id: &ResourceId,
        set: &str,
        incarnation: u64,
    ) -> Result<()> {
        let record = Ownership {
            set: set.to_owned(),
            state: CreationState::Created { incarnation },
        };
        let streams = &self.store()?.streams;
        self.directory
            .set_ownership(streams, &id.key(), Some(record), &|_| true)
            .await?;
        Ok(())
    }
}

pub(super) fn pending(set: &str, section: &Section, settings: Value) -> Ownership {
    let declared = section.public(settings);
    let pairs = declared.as_object().into_iter().flatten();
    let digests = pairs.map(|(key, value)| (key.clone(), digest(value))).collect();
    Ownership {
        set: set.to_owned(),
        state: CreationState::Pending { digests },
    }
}

/// Whether a record is about this resource, and not about an earlier one of the same name.
pub(super) fn covers(record: &Ownership, existing: &Existing<Untyped>) -> bool {
    let settings = &existing.declaration.settings;
    match &record.state {
        _ if existing.is_read_only => false,
        CreationState::Pending { digests } => digests
            .iter()
            .all(|(key, declared)| digest(&settings[key]) == *declared),
        CreationState::Created { incarnation } => *incarnation == existing.incarnation,
    }
}

fn digest(value: &Value) -> u64 {
    let hash = Sha256::digest(value.to_string());
    u64::from_le_bytes(std::array::from_fn(|index| hash[index]))
}
