//! Records which set of `mainstem apply` created each resource.
//!
//! The records are in the directory, because it exists before any account, counts against no stream limit, and is in backups.
//! They grant nothing, so a change does not wait for other nodes to confirm it.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_auth::QuotaKey;
use mainstem_streams::Streams;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::rows::Scoped;
use super::{CHANGE_TIMEOUT, Change, Directory, Rows, unavailable};
use crate::Result;
use crate::model::{QuotaScope, User};

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Ownership {
    pub set: String,
    pub state: CreationState,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CreationState {
    /// The resource may have been created. It is recognized by the digests of its declared settings.
    Pending {
        digests: BTreeMap<String, u64>,
    },
    Created {
        incarnation: u64,
    },
}

impl Ownership {
    /// The key of a resource's record. JSON escapes the NUL characters that the directory's keys cannot contain.
    pub fn key(account: &str, kind: &str, name: &str) -> Scoped {
        (account.to_owned(), serde_json::json!([kind, name]).to_string())
    }
}

impl Rows {
    /// Adds the removal of the records of the users, roles and quotas that `changes` delete. These have no incarnation, so a
    /// record that outlived one would cover the next of the same name.
    pub(super) fn disown_deleted(&self, changes: &mut Vec<Change>) {
        let mut keys = BTreeSet::new();
        for change in &*changes {
            match change {
                Change::User(name, after) => {
                    for account in self.users.get(name).into_iter().flat_map(User::accounts) {
                        if !after.iter().flat_map(User::accounts).any(|kept| kept == account) {
                            keys.insert(Ownership::key(account, "user", name));
                        }
                    }
                }
                Change::Role((account, name), None) => {
                    keys.insert(Ownership::key(account, "role", name));
                }
                Change::Quota(key, None) => {
                    let name = match key {
                        QuotaKey::Account { .. } => QuotaScope::Account.label(None),
                        QuotaKey::DefaultUser { .. } => QuotaScope::DefaultUser.label(None),
                        QuotaKey::User { user, .. } => QuotaScope::User.label(Some(user)),
                    };
                    keys.insert(Ownership::key(key.account(), "quota", &name));
                }
                _ => {}
            }
        }
        for change in &*changes {
            if let Change::Ownership(key, _) = change {
                keys.remove(key);
            }
        }
        keys.retain(|key| self.ownership.contains_key(key));
        changes.extend(keys.into_iter().map(|key| Change::Ownership(key, None)));
    }
}

impl Directory {
    /// Waits until this node has all committed metadata, including the directory.
    ///
    /// # Errors
    /// There is no quorum.
    pub async fn load_committed(&self, streams: &Streams) -> Result<()> {
        streams.cluster().refresh().await?;
        let latest = streams.cluster().directory_revision();
        if !self.reaches(|progress| progress.loaded >= latest).await {
            return Err(unavailable("this node is behind the others: try again"));
        }
        Ok(())
    }

    /// Writes or removes an ownership record if the current one satisfies `condition`, and returns whether it did.
    ///
    /// # Errors
    /// There is no quorum, or the directory is full.
    pub async fn set_ownership(
        &self,
        streams: &Streams,
        key: &Scoped,
        record: Option<Ownership>,
        condition: &(dyn Fn(Option<&Ownership>) -> bool + Sync),
    ) -> Result<bool> {
        let plan = |rows: &Rows| {
            let change =
                condition(rows.ownership.get(key)).then(|| Change::Ownership(key.clone(), record.clone()));
            Vec::from_iter(change)
        };
        let written = timeout(CHANGE_TIMEOUT, self.write_unchecked(streams, &plan)).await;
        written.map_err(|_| unavailable("recording the resource's set timed out: try again"))?
    }
}
