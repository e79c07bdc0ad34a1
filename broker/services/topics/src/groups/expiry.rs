//! Group maintenance: stores session expiries, configures the consumers of share groups, and removes expired offsets, those of deleted topics, and the rows of
//! unused groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use mainstem_core::subject;
use mainstem_streams::command::StreamId;
use mainstem_streams::{Error, StoredMessage, Streams};

use super::offsets::CommittedOffset;
use super::{GroupEntry, offsets, stored};
use crate::routes::position::GROUP_PREFIX;
use crate::service::Topics;
use crate::topic::Topic;

/// Interval between scans of an account's rows, unless the retention is shorter.
const SCAN_INTERVAL: Duration = Duration::from_secs(600);
/// The interval for a new coordinator, and after a partition was deleted.
const DELETION_SCAN_INTERVAL: Duration = Duration::from_secs(15);
/// Rows that are removed concurrently.
const MAX_CONCURRENT_REMOVALS: usize = 256;
/// Share groups whose consumers are configured concurrently.
const MAX_CONCURRENT_CONFIGURATIONS: usize = 256;

pub(crate) async fn maintain(store: Arc<Topics>) {
    for account in store.streams.accounts() {
        if store.load_groups(&account).await.is_ok()
            && let Err(error) = maintain_account(&store, &account).await
        {
            tracing::debug!(%account, %error, "group maintenance failed; will retry");
        }
    }
}

async fn maintain_account(store: &Topics, account: &str) -> Result<(), Error> {
    let retention = Some(store.options.load().offsets_retention_ms)
        .filter(|ms| *ms > 0)
        .map(Duration::from_millis);
    let last_seq = store.streams.reads().bounds(account, offsets::STREAM)?.last_seq;
    let has_deletions = store.routes.deletions.lock().remove(account);
    let (entries, is_due) = {
        let mut accounts = store.groups.lock();
        let account_groups = accounts.get_mut(account).ok_or(Error::NotAvailable)?;
        if has_deletions {
            account_groups.cleaned_seq = None;
        }
        let cleaned_seq = account_groups.cleaned_seq;
        let interval = cleaned_seq.map_or(DELETION_SCAN_INTERVAL, |_| SCAN_INTERVAL);
        let at = account_groups.last_cleanup.get_or_insert_with(Instant::now);
        let is_due = at.elapsed() >= retention.unwrap_or(interval).min(interval)
            && (retention.is_some() || cleaned_seq != Some(last_seq));
        if is_due {
            *at = Instant::now();
            account_groups.cleaned_seq = None;
        }
        (Vec::from_iter(account_groups.groups.values().cloned()), is_due)
    };
    for entry in &entries {
        entry.save(store).await.map_err(|_| Error::NotAvailable)?;
    }
    for chunk in entries.chunks(MAX_CONCURRENT_CONFIGURATIONS) {
        let configurations: Vec<_> = chunk
            .iter()
            .map(|entry| entry.configure_consumers(store))
            .collect();
        join_all(configurations).await;
    }
    drop(entries);
    if !is_due {
        return Ok(());
    }
    let before_ns = retention.map_or(0, |age| {
        store.streams.wall_ns().saturating_sub(age.as_nanos() as u64)
    });
    remove_unused_rows(store, account, before_ns).await?;
    if let Some(account_groups) = store.groups.lock().get_mut(account) {
        account_groups.cleaned_seq = Some(last_seq);
    }
    Ok(())
}

async fn remove_unused_rows(store: &Topics, account: &str, before_ns: u64) -> Result<(), Error> {
    let mut groups = BTreeSet::new();
    let mut rows = offsets::TABLE.table(&store.streams, account).scan(None);
    while let Some(row) = rows.next().await? {
        let is_unused = match subject::tokens(&row.subject).count() {
            // `GROUP.members`
            2 => row.timestamp_ns < before_ns || row.payload.is_empty(),
            // `GROUP.TOPIC.PARTITION`
            3 => row.timestamp_ns < before_ns || unknown_partition(&store.streams, &row).is_some(),
            _ => false,
        };
        if is_unused {
            groups.insert(offsets::group_of(&row.subject));
        }
    }
    for group in groups {
        // The offsets of the broker's own topic forwarders (`mainstem.to`) do not expire: they would start over.
        let before_ns = if group.starts_with(GROUP_PREFIX) {
            0
        } else {
            before_ns
        };
        if let Ok(entry) = store.group(account, &group).await {
            entry.expire(store, before_ns).await?;
        }
    }
    Ok(())
}

/// The stream of an offset row's partition, if this node does not know it. Stream IDs are never reused.
fn unknown_partition(streams: &Streams, row: &StoredMessage) -> Option<StreamId> {
    let id = StreamId(CommittedOffset::decode(&row.payload).ok()?.stream);
    streams.by_id(id).is_none().then_some(id)
}

impl GroupEntry {
    /// Removes the offsets of deleted partitions, and those that no member reads if neither they nor the membership have changed
    /// since `before_ns`.
    async fn expire(&self, store: &Topics, before_ns: u64) -> Result<(), Error> {
        let streams = &store.streams;
        let account = self.stream.account();
        let table = offsets::TABLE.table(streams, account);
        let mut cached = self.offsets.lock().await;
        let mut rows = table.scan(Some(&format!("{}.*.*", offsets::name_token(&self.name))));
        let mut expired = Vec::new();
        let mut unknown = Vec::new();
        let mut count = 0;
        while let Some(row) = rows.next().await? {
            let topic = || Topic::find(streams, account, &offsets::partition_of(&row.subject)?.0);
            if let Some(partition) = unknown_partition(streams, &row) {
                unknown.push((row.seq, partition));
            } else if row.timestamp_ns < before_ns
                && !topic().is_some_and(|topic| self.members().subscribes_to(&topic))
            {
                expired.push(row.seq);
            }
            count += 1;
        }
        // A member may have left just now.
        self.save(store).await.map_err(|_| Error::NotAvailable)?;
        let membership = table.get(&stored::membership_subject(&self.name)).await?;
        if *self.is_unsaved.lock().await
            || membership
                .as_ref()
                .is_some_and(|row| row.timestamp_ns >= before_ns)
        {
            expired.clear();
        }
        if !expired.is_empty() {
            tracing::info!(%account, group = self.name, count = expired.len(), "removing expired offsets");
        }
        if !unknown.is_empty() {
            // This node may not have learned of a new partition yet.
            streams.cluster().refresh_account(account).await?;
            unknown.retain(|(_, partition)| streams.by_id(*partition).is_none());
            expired.extend(unknown.into_iter().map(|(seq, _)| seq));
        }
        if !expired.is_empty() {
            *cached = None;
        }
        if expired.len() == count {
            expired.extend(membership.filter(|row| row.payload.is_empty()).map(|row| row.seq));
        }
        for chunk in expired.chunks(MAX_CONCURRENT_REMOVALS) {
            let removals: Vec<_> = chunk.iter().map(|seq| table.remove(*seq)).collect();
            try_join_all(removals).await?;
        }
        Ok(())
    }
}
