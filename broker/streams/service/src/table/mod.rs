//! Key-value state on a stream. A row is a message: its subject is the key and its sequence the version.

mod read;
mod watch;

use bytes::Bytes;
use mainstem_record::{Native, Origin, Record, Truncated};

pub use self::read::{Mode, Page, Query, Scan};
pub use self::watch::Watch;
use crate::command::{Conditions, Publish};
pub use crate::replica_manager::replica::OnDamage;
use crate::{Error, PurgeOptions, StoredMessage, Streams};

/// Describes a per-account table. The frontend that owns the table creates its stream, with one message per subject.
#[derive(Clone, Copy)]
pub struct Schema {
    pub stream: &'static str,
    pub origin: Origin,
    /// If `None`, only nodes with a replica can read the table.
    pub remote: Option<RemoteReadCodec>,
}

/// Codec for reading a table from another node. The owning frontend's [`Service`](crate::Service) on the leader answers with
/// [`Table::read_local`].
#[derive(Clone, Copy)]
pub struct RemoteReadCodec {
    pub request: fn(account: &str, stream: &str, query: &Query) -> Bytes,
    pub response: fn(&Bytes) -> Result<Page, Truncated>,
}

/// The condition of a write.
#[derive(Clone, Copy, Debug)]
pub enum WriteCondition {
    /// The row has this version; 0: it does not exist.
    Row(u64),
    /// This is the table's last sequence.
    Table(u64),
}

/// One account's table.
#[derive(Clone, Copy)]
pub struct Table<'a> {
    streams: &'a Streams,
    account: &'a str,
    schema: Schema,
    on_damage: OnDamage,
}

impl Schema {
    pub fn table<'a>(self, streams: &'a Streams, account: &'a str) -> Table<'a> {
        Table {
            streams,
            account,
            schema: self,
            on_damage: OnDamage::Fail,
        }
    }

    /// Builds the message that [`Table::compare_and_set`] would store, for callers that pipeline their writes.
    pub fn row<'a>(self, key: &'a str, value: &'a [u8], expected: WriteCondition) -> Publish<'a> {
        let mut conditions = Conditions::default();
        match expected {
            WriteCondition::Row(seq) => conditions.expected_last_subject_seq = Some(seq),
            WriteCondition::Table(seq) => conditions.expected_last_seq = Some(seq),
        }
        let record = Record::Native(Native {
            origin: self.origin,
            subject: key.as_bytes(),
            payload: value,
            ..Native::default()
        });
        Publish { conditions, record }
    }
}

impl Table<'_> {
    /// Sets what local reads do at a damaged row. By default they fail.
    #[must_use]
    pub fn on_damage(self, on_damage: OnDamage) -> Self {
        Self { on_damage, ..self }
    }

    /// Returns the row, at least as new as any write acknowledged before this call.
    pub async fn get(self, key: &str) -> Result<Option<StoredMessage>, Error> {
        Ok(self.scan(Some(key)).collect().await?.pop())
    }

    /// Writes a row, with an optional header block, and returns its version.
    ///
    /// # Errors
    /// [`Error::WrongLastSequence`] on a conflict; otherwise as [`Publishing::store`](crate::Publishing::store).
    #[crate::boxed]
    pub async fn compare_and_set(
        &self,
        key: &str,
        headers: &[u8],
        value: &[u8],
        expected: WriteCondition,
    ) -> Result<u64, Error> {
        let stream = self.streams.find(self.account, self.schema.stream)?;
        let mut row = self.schema.row(key, value, expected);
        if let Record::Native(native) = &mut row.record {
            native.headers = headers;
        }
        Ok(self.streams.publishing().store(&stream, &row).await?.seq)
    }

    /// Removes the row with this version; `false`: it was already replaced or removed. Needs a local replica.
    pub async fn remove(self, version: u64) -> Result<bool, Error> {
        self.streams
            .delete_if_present(self.account, self.schema.stream, version)
            .await
    }

    /// Removes the matching rows and returns their number. Needs a local replica.
    pub async fn purge(self, filter: &str) -> Result<u64, Error> {
        let purge = PurgeOptions {
            filter: Some(filter.into()),
            ..PurgeOptions::default()
        };
        self.streams.purge(self.account, self.schema.stream, purge).await
    }

    fn is_local(self) -> bool {
        self.streams
            .cluster()
            .has_replica(self.account, self.schema.stream)
    }
}
