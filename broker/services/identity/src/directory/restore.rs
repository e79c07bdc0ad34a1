//! Restores the rows of a backup. They are not validated against the configuration, which can also change after rows are stored.

use futures_util::future::BoxFuture;
use mainstem_auth::Actor;
use mainstem_core::auth::Role;
use mainstem_rpc::directory::Row;
use mainstem_streams::backup::{self, BackupError, DirectoryOwner, row_bytes};

use super::{
    Applied, Change, Directory, MAX_CHANGE_BYTES, MAX_DIRECTORY_BYTES, OwnerRecord, check_size,
    is_route_owner_key, unavailable,
};
use crate::model::Account;
use crate::{Error, Result};

// A backup must fit a full user directory, which can exceed `MAX_DIRECTORY_BYTES` by the size of its last change's keys.
const _: () = assert!(MAX_DIRECTORY_BYTES + MAX_CHANGE_BYTES <= backup::MAX_DIRECTORY_BYTES);

impl DirectoryOwner for Directory {
    fn check_row(&self, row: &Row) -> Result<Option<String>, BackupError> {
        let is_small = check_size(std::slice::from_ref(row), 0).is_ok();
        match is_small.then(|| Change::decode(row)).flatten() {
            Some(change) if change.needs_format_8() && self.format() < 8 => Err(BackupError::failed(
                "the backup's managed users need format 8: upgrade all nodes first",
            )),
            Some(Change::Account(name, _)) => Ok(Some(name)),
            Some(_) => Ok(None),
            None => Err(BackupError::Damaged(
                "a row of the managed users is malformed or too large",
            )),
        }
    }

    fn is_equivalent(&self, archived: &Row, stored: &[u8]) -> bool {
        match Change::decode(archived) {
            // An account that was created in advance differs from the archived one in its creation time, which it keeps.
            Some(Change::Account(_, Some(mut archived))) => {
                serde_json::from_slice(stored).is_ok_and(|stored: Account| {
                    archived.created_ns = stored.created_ns;
                    archived == stored
                })
            }
            // Nodes update these records by themselves, and a generation never decreases.
            Some(Change::Owner(_, Some(archived))) => serde_json::from_slice(stored)
                .is_ok_and(|stored: OwnerRecord| stored.generation >= archived.generation),
            Some(Change::FormerOwner(..)) => true,
            _ => false,
        }
    }

    fn is_bookkeeping(&self, key: &str) -> bool {
        is_route_owner_key(key)
    }

    fn restore<'a>(
        &'a self,
        actor: &'a Actor,
        rows: &'a [Row],
    ) -> BoxFuture<'a, Result<Vec<String>, BackupError>> {
        Box::pin(async move {
            let target = format!("{} rows", rows.len());
            let restored = actor.change(
                Role::Administrator,
                "user.restore",
                &target,
                self.write_missing(rows),
            );
            match restored.await {
                Ok(applied) => Ok(applied.missing),
                Err(error) => Err(BackupError::failed(error.to_string())),
            }
        })
    }
}

impl Directory {
    fn format(&self) -> u32 {
        let streams = self.streams.lock().upgrade();
        streams.map_or(0, |streams| streams.cluster().load_format_version())
    }

    /// Writes the backup's rows that the directory lacks, in batches. User keys sort last, so no user is restored before the
    /// ACLs, quotas and roles that restrict it.
    async fn write_missing(&self, rows: &[Row]) -> Result<Applied> {
        let streams = self.streams.lock().upgrade();
        let streams = streams.ok_or_else(|| unavailable("this node is stopping"))?;
        loop {
            streams.cluster().refresh().await?;
            let missing = streams.backups().missing_rows(rows);
            let (revision, missing) = missing.map_err(|error| Error::Conflict(error.to_string()))?;
            if missing.is_empty() {
                return Ok(self.confirm(&streams, revision).await);
            }
            let mut bytes = 0;
            let batch = missing.into_iter().take_while(|row| {
                bytes += row_bytes(row);
                bytes <= MAX_CHANGE_BYTES
            });
            let batch = batch.cloned().collect();
            match streams.cluster().change_directory(revision, batch).await {
                Ok(()) | Err(mainstem_streams::Error::WrongLastSequence { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}
