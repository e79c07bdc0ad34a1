//! Scans one of the frontend's streams across accounts, a page at a time.

use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_streams::error::Error;
use mainstem_streams::matching::Filters;
use mainstem_streams::{GetBatch, LeaderLocation, StoredMessage};

use crate::journal;
use crate::store::{InternalStream, SESSIONS, Store};
use crate::tables::on_damage;

/// A page ends after examining this many messages, even if it is not full.
const MAX_SCANNED_PER_PAGE: usize = 10_000;
/// Number of messages per read.
const READ_BATCH_SIZE: usize = 256;

/// The position at which a page starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanPosition {
    pub(crate) account: u32,
    pub(crate) seq: u64,
}

/// Selects the messages to scan.
pub struct StreamScan<'a> {
    pub store: &'a Store,
    pub stream: &'a InternalStream,
    /// Subject filters, without the stream's prefix. The stream has one message per subject.
    pub filters: Vec<String>,
    /// Restricts the scan to one account.
    pub account: Option<Arc<Account>>,
    /// Scans only streams that this node leads, so that each message is found on exactly one node.
    pub leader_only: bool,
}

impl StreamScan<'_> {
    /// Passes messages to `take`, starting at `from`, until it returns false. Returns the position to continue at, or `None` at
    /// the end.
    ///
    /// # Errors
    /// A stream cannot be read.
    pub async fn scan_page(
        &self,
        from: ScanPosition,
        mut take: impl FnMut(&Arc<Account>, &StoredMessage) -> bool,
    ) -> Result<Option<ScanPosition>, Error> {
        let all = self.store.node.accounts.all();
        let mut scanned = 0;
        // A filtered read first counts all matches, which is slow. Nearly every row of the session stream matches `*`, so read
        // all rows and filter them here.
        let reads_all = self.stream.name == SESSIONS.name && self.filters == ["*"];
        let filters = Filters::new(self.subjects().iter().map(|subject| subject.as_bytes()));
        for account in all.iter() {
            let is_selected = self.account.as_ref().is_none_or(|only| only.id == account.id);
            if account.id.0 < from.account || !is_selected || !self.should_scan(account) {
                continue;
            }
            let mut position = ScanPosition {
                account: account.id.0,
                seq: if account.id.0 == from.account { from.seq } else { 0 },
            };
            loop {
                let get = GetBatch {
                    subjects: if reads_all { Vec::new() } else { self.subjects() },
                    seq: position.seq,
                    batch: READ_BATCH_SIZE,
                    ..GetBatch::default()
                };
                let mut batch = match self
                    .store
                    .streams
                    .reads()
                    .get_batch(&account.name, self.stream.name, &get)
                    .await
                {
                    Err(Error::StreamNotFound) => break,
                    batch => batch?.on_damage(on_damage(self.stream.name)),
                };
                let messages = batch.read().await?;
                let Some(last) = messages.last() else { break };
                let next_seq = last.seq + 1;
                scanned += messages.len();
                for mut stored in messages {
                    if !filters.matches(&stored.subject) {
                        continue;
                    }
                    if self.stream.name == SESSIONS.name {
                        let sessions = self.store.table(&account.name, &SESSIONS);
                        let Some(resolved) = journal::resolve(sessions, stored.clone()).await? else {
                            continue;
                        };
                        stored.payload = resolved.payload;
                    }
                    if !take(account, &stored) {
                        position.seq = stored.seq;
                        return Ok(Some(position));
                    }
                }
                position.seq = next_seq;
                if scanned >= MAX_SCANNED_PER_PAGE {
                    return Ok(Some(position));
                }
            }
        }
        Ok(None)
    }

    fn should_scan(&self, account: &Account) -> bool {
        let streams = &self.store.streams;
        let name = self.stream.name;
        if self.leader_only {
            streams.cluster().leader_location_by_name(&account.name, name) == Some(LeaderLocation::Local)
        } else {
            streams.cluster().has_replica(&account.name, name)
        }
    }

    fn subjects(&self) -> Vec<Box<str>> {
        let subject = |filter: &String| format!("{}{filter}", self.stream.prefix).into();
        self.filters.iter().map(subject).collect()
    }
}
