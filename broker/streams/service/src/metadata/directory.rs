//! Reads and changes the user directory's rows in the metadata group, for `mainstem-identity`.

use futures_util::future::BoxFuture;
use mainstem_rpc::directory::{Page, ReadRequest, Row};
use tokio::sync::watch;

use crate::error::Error;
use crate::meta::MetaCommand;
use crate::{Cluster, from_storage};

impl<'a> Cluster<'a> {
    /// Reads a page of the user directory from the local replica, which needs no quorum.
    pub fn read_directory(self, request: &ReadRequest) -> Page {
        Page {
            format: self.load_format_version(),
            ..self.streams.meta.with_directory(|rows| rows.read(request))
        }
    }

    pub fn directory_revision(self) -> u64 {
        self.streams.meta.with_directory(|rows| rows.revision())
    }

    /// The total size of the directory's keys and values.
    pub fn directory_bytes(self) -> usize {
        self.streams.meta.with_directory(|rows| rows.bytes())
    }

    /// Returns a receiver that is notified whenever the local replica of the user directory changes.
    pub fn directory_changes(self) -> watch::Receiver<()> {
        self.streams.meta.directory_changes()
    }

    /// Writes and removes rows atomically, which raises the revision by one.
    ///
    /// # Errors
    /// [`Error::WrongLastSequence`]: the directory is no longer at `revision`.
    pub fn change_directory(self, revision: u64, rows: Vec<Row>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let command = MetaCommand::ChangeDirectory { revision, rows };
            self.streams.change_metadata(&command).await.map(drop)
        })
    }

    /// Persists the commit index, so that this node has the current user directory after a restart, even without a quorum.
    pub fn persist_directory(self) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.streams
                .meta_group
                .persist_committed()
                .await
                .map_err(from_storage)
        })
    }
}
