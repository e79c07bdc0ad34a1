//! Finds the sequence after which a new subscription starts, so that it gets nothing that was acknowledged before its SUBSCRIBE.
//!
//! Concurrent SUBSCRIBEs share their reads. They queue on a lock, and each reuses a read that began after it arrived.

use std::sync::Arc;
use std::time::Duration;

use mainstem_routing::is_transient;
use mainstem_streams::Error;
use tokio::time::{Instant, sleep, timeout};

use crate::store::{AccountStreams, MESSAGES, Store};

/// Time limit and retry interval while the message stream has no leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum time that a new member of a shared subscription waits for maintenance to release the session index.
const INDEX_TIMEOUT: Duration = Duration::from_secs(2);

/// A read of the message stream's last sequence. The result covers every message that was acknowledged before `started`.
pub(crate) struct EndRead {
    started: Instant,
    last_seq: Result<u64, Error>,
}

impl Store {
    /// The message stream's last sequence, covering every message that any node acknowledged before this call.
    pub async fn subscription_start(&self, account_streams: &AccountStreams) -> Result<u64, Error> {
        let arrived = Instant::now();
        let mut latest = account_streams.end_read.lock().await;
        if let Some(read) = latest.as_ref().filter(|read| read.started > arrived) {
            return read.last_seq.clone();
        }
        let started = Instant::now();
        let last_seq = loop {
            match self.last_seq_of(&account_streams.account.name, &MESSAGES).await {
                Err(error) if is_transient(&error) && arrived.elapsed() < LEADER_TIMEOUT => {
                    sleep(RETRY_DELAY).await
                }
                result => break result,
            }
        };
        latest.insert(EndRead { started, last_seq }).last_seq.clone()
    }

    /// The sequence up to which a shared subscription's messages are owed to nobody, or 0. A group's consumer outlives its last
    /// member by a few seconds, and what it collects meanwhile predates the next first member. If membership cannot be
    /// established, the messages are kept.
    pub(crate) async fn group_start(self: &Arc<Self>, account: &str, filter: &str) -> Result<u64, Error> {
        let account_streams = self
            .account_streams(&self.node.accounts.get_or_create(account))
            .await?;
        // Read the end before the sessions: a member that they lack gets its SUBACK later, and is owed only later messages.
        let last_seq = self.subscription_start(&account_streams).await?;
        let arrived = Instant::now();
        let Ok(mut index) = timeout(INDEX_TIMEOUT, account_streams.index.lock()).await else {
            return Ok(0);
        };
        if index.current_as_of.is_none_or(|as_of| as_of <= arrived)
            && index.refresh(self, account).await.is_err()
        {
            return Ok(0);
        }
        if !index.has_gaps && index.members_exclude_parent(filter).is_none() {
            index.group_starts.insert(filter.into(), last_seq);
        }
        Ok(index.group_starts.get(filter).copied().unwrap_or(0))
    }
}
