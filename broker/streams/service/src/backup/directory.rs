//! Restores the user directory from a backup. Its rows are opaque here, so the service that owns them checks and writes them.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use mainstem_auth::Actor;
use mainstem_rpc::directory::Row;

use super::{BackupError, Backups};
use crate::error::Error;

/// The service that validates and writes the user directory's rows during a restore.
pub trait DirectoryOwner: Send + Sync {
    /// Checks an archived row, and returns the account that it defines, if any.
    fn check_row(&self, row: &Row) -> Result<Option<String>, BackupError>;

    /// Whether a stored value can stand for an archived row whose bytes differ.
    fn is_equivalent(&self, archived: &Row, stored: &[u8]) -> bool;

    /// Whether the broker maintains the row by itself, so that a stored one is no reason to refuse a restore.
    fn is_bookkeeping(&self, key: &str) -> bool;

    /// Writes the [missing](Backups::missing_rows) rows, and waits until they are in force. Returns the names of the nodes that
    /// did not confirm that.
    fn restore<'a>(
        &'a self,
        actor: &'a Actor,
        rows: &'a [Row],
    ) -> BoxFuture<'a, Result<Vec<String>, BackupError>>;
}

/// A backup's user directory rows, buffered until the archive's checksum is verified.
pub(super) struct ArchivedDirectory {
    pub(super) owner: Arc<dyn DirectoryOwner>,
    pub(super) actor: Actor,
    /// The number of rows that the archive's header declares.
    pub(super) count: u64,
    pub(super) rows: Vec<Row>,
    /// The accounts that the rows define.
    pub(super) accounts: HashSet<String>,
}

impl Backups {
    pub fn set_directory_owner(&self, owner: Weak<dyn DirectoryOwner>) {
        *self.directory_owner.lock() = Some(owner);
    }

    /// Returns the user directory's revision, and the archived `rows` that are not stored yet. An interrupted restore may have
    /// written the other rows.
    ///
    /// # Errors
    /// The directory has a row that is absent from the archive, or has a different value there.
    pub fn missing_rows<'a>(&self, rows: &'a [Row]) -> Result<(u64, Vec<&'a Row>), BackupError> {
        let owner = self.owner()?;
        self.meta.with_directory(|stored| {
            let mut missing = Vec::new();
            let mut present = 0;
            for row in rows {
                match stored.get(&row.key) {
                    Some(value) if Some(value) == row.value.as_ref() || owner.is_equivalent(row, value) => {
                        present += usize::from(!owner.is_bookkeeping(&row.key));
                    }
                    _ => missing.push(row),
                }
            }
            if present != stored.all().filter(|row| !owner.is_bookkeeping(&row.key)).count() {
                return Err(BackupError::failed(
                    "the cluster has managed users, roles, accounts, ACLs, quotas or revocations that differ from the \
                     archive's: delete them first, or keep them with --skip-users",
                ));
            }
            Ok((stored.revision(), missing))
        })
    }

    fn owner(&self) -> Result<Arc<dyn DirectoryOwner>, Error> {
        let owner = self.directory_owner.lock().as_ref().and_then(Weak::upgrade);
        owner.ok_or(Error::NotAvailable)
    }

    pub(super) fn expect_rows(&self, actor: Actor, count: u64) -> Result<ArchivedDirectory, BackupError> {
        Ok(ArchivedDirectory {
            owner: self.owner()?,
            actor,
            count,
            rows: Vec::new(),
            accounts: HashSet::new(),
        })
    }
}

/// The size that a row adds to the directory.
pub fn row_bytes(row: &Row) -> usize {
    row.key.len() + row.value.as_ref().map_or(0, |value| value.len())
}
