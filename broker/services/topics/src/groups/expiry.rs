//! Group maintenance: stores session expiries, and removes expired offsets and the rows of unused groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use mainstem_streams::Error;

use super::{GroupEntry, offsets, stored};
use crate::routes::position::GROUP_PREFIX;
use crate::service::Topics;
use crate::topic::Topic;

/// Interval between scans of an account's rows, unless the retention is shorter.
const SCAN_INTERVAL: Duration = Duration::from_secs(600);
/// Rows that are removed concurrently.
const MAX_CONCURRENT_REMOVALS: usize = 256;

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
    let last_seq = store.streams.bounds(account, offsets::STREAM)?.last_seq;
    let (entries, is_due) = {
        let mut accounts = store.groups.lock();
        let account_groups = accounts.get_mut(account).ok_or(Error::NotAvailable)?;
        let (at, seq) = *account_groups.last_cleanup.get_or_insert((Instant::now(), 0));
        let is_due = at.elapsed() >= retention.unwrap_or(SCAN_INTERVAL).min(SCAN_INTERVAL)
            && (retention.is_some() || seq != last_seq);
        if is_due {
            account_groups.last_cleanup = Some((Instant::now(), last_seq));
        }
        (Vec::from_iter(account_groups.groups.values().cloned()), is_due)
    };
    for entry in entries {
        entry.save(store).await.map_err(|_| Error::NotAvailable)?;
    }
    // Before format 5 membership is not stored, so it is unknown how long a group has been empty.
    if !is_due || store.streams.load_format_version() < 5 {
        return Ok(());
    }
    let before_ns = retention.map_or(0, |age| {
        store.streams.wall_ns().saturating_sub(age.as_nanos() as u64)
    });
    let mut groups = BTreeSet::new();
    for filter in retention
        .map(|_| "*.*.*")
        .into_iter()
        .chain([stored::MEMBERSHIP_FILTER])
    {
        let mut rows = offsets::TABLE.table(&store.streams, account).scan(Some(filter));
        while let Some(row) = rows.next().await? {
            if row.timestamp_ns < before_ns || row.payload.is_empty() {
                groups.insert(offsets::group_of(&row.subject));
            }
        }
    }
    for group in groups {
        // Keep the offsets of the broker's own topic forwarders (`mainstem.to`), which would otherwise start over.
        if !group.starts_with(GROUP_PREFIX)
            && let Ok(entry) = store.group(account, &group).await
        {
            entry.expire(store, before_ns).await?;
        }
    }
    Ok(())
}

impl GroupEntry {
    /// Removes the offsets that no member reads, if neither they nor the membership have changed since `before_ns`.
    async fn expire(&self, store: &Topics, before_ns: u64) -> Result<(), Error> {
        let streams = &store.streams;
        let account = self.stream.account();
        let table = offsets::TABLE.table(streams, account);
        let mut cached = self.offsets.lock().await;
        let mut rows = table.scan(Some(&format!("{}.*.*", offsets::name_token(&self.name))));
        let mut expired = Vec::new();
        let mut count = 0;
        while let Some(row) = rows.next().await? {
            let topic = || Topic::find(streams, account, &offsets::partition_of(&row.subject)?.0);
            if row.timestamp_ns < before_ns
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
            *cached = None;
            tracing::info!(%account, group = self.name, count = expired.len(), "removing expired offsets");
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
