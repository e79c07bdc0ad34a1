//! Records which set of `mainstem apply` created each resource.
//!
//! The records are in the directory, because it exists before any account, counts against no stream limit, and is in backups.
//! They grant nothing, so a change does not wait for other nodes to confirm it.

use std::collections::BTreeMap;

use mainstem_streams::Streams;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::rows::Scoped;
use super::{CHANGE_TIMEOUT, Change, Directory, Rows, unavailable};
use crate::Result;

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
    /// There is no quorum, a node lacks format 7, or the directory is full.
    pub async fn set_ownership(
        &self,
        streams: &Streams,
        key: &Scoped,
        record: Option<Ownership>,
        condition: &(dyn Fn(Option<&Ownership>) -> bool + Sync),
    ) -> Result<bool> {
        if streams.cluster().require_format_7().await?.is_none() {
            return Err(unavailable(
                "applying declarations needs format 7: upgrade all nodes first",
            ));
        }
        let plan = |rows: &Rows| {
            let change =
                condition(rows.ownership.get(key)).then(|| Change::Ownership(key.clone(), record.clone()));
            Vec::from_iter(change)
        };
        let written = timeout(CHANGE_TIMEOUT, self.write_unchecked(streams, &plan)).await;
        written.map_err(|_| unavailable("recording the resource's set timed out: try again"))?
    }
}
