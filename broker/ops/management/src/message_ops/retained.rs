//! Lists one level of the tree of retained MQTT topics.

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher as _;
use std::time::Duration;

use mainstem_auth::Actor;
use mainstem_core::auth::Principal;
use mainstem_mqtt_store::admin::inspect::retained_value;
use tokio::time::Instant;

use super::entry::Entry;
use super::log::{Log, MAX_READ_ENTRIES};
use super::model::{MessageQuery, RetainedLevel, RetainedPage, RetainedQuery, SourceKind};
use super::payload::Decoding;
use super::require;
use crate::{Result, Service};

const SCAN_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_TOPICS: usize = 4_000_000;
const MAX_PAGE_BYTES: usize = 16 << 20;
const PREVIEW_BYTES: usize = 256;

/// Collects the alphabetically first topic levels under a prefix, from retained values that arrive in any order.
#[derive(Default)]
struct LevelCollector {
    prefix: String,
    after: Option<String>,
    limit: usize,
    /// The levels on this page, each with its descendant count and its own retained value.
    page_levels: BTreeMap<String, (u64, Option<Entry>)>,
    bytes: usize,
    /// The first level of the next page.
    cutoff: Option<String>,
    /// Hashes of the topics counted so far. A value that is replaced during the scan is read twice.
    counted: HashSet<u64>,
}

impl Service {
    /// Lists one level of the retained topic tree. Scans the values, because the subject index also lists expired and cleared
    /// ones.
    pub async fn retained_levels(&self, actor: &Actor, query: &RetainedQuery) -> Result<RetainedPage> {
        let limit = query.limit.unwrap_or(200);
        let prefix = query.parent.as_ref().map(|parent| format!("{parent}/"));
        require((1..=1000).contains(&limit), "limit must be between 1 and 1000")?;
        require(
            query
                .parent
                .as_ref()
                .is_none_or(|parent| !parent.contains(['+', '#'])),
            "parent must be a topic without wildcards",
        )?;
        let source = MessageQuery {
            kind: SourceKind::Retained,
            filter: prefix.as_ref().map(|prefix| format!("{prefix}#")),
            ..MessageQuery::default()
        };
        let mut levels = LevelCollector {
            prefix: prefix.unwrap_or_default(),
            after: query.after.clone(),
            limit,
            ..LevelCollector::default()
        };
        let complete = match self.open_logs(actor.principal(), &source).await?.first() {
            Some(log) => levels.scan(log, actor.principal()).await?,
            None => true,
        };
        let next = levels.cutoff.and(levels.page_levels.keys().next_back().cloned());
        let values = levels
            .page_levels
            .values_mut()
            .filter_map(|(_, value)| value.take())
            .collect();
        let mut messages = self
            .render(actor, values, PREVIEW_BYTES, Decoding::Readable)
            .await?
            .into_iter()
            .peekable();
        let items = levels.page_levels.into_iter().map(|(level, (descendants, _))| {
            let topic = format!("{}{level}", levels.prefix);
            RetainedLevel {
                message: messages.next_if(|message| message.address == topic),
                level,
                topic,
                descendants,
            }
        });
        Ok(RetainedPage {
            items: items.collect(),
            next,
            complete,
        })
    }
}

impl LevelCollector {
    /// Scans the retained messages. Returns `false` if a time or size limit ended the scan early.
    async fn scan(&mut self, log: &Log<'_>, principal: &Principal) -> Result<bool> {
        let mut unread = log.bounds(None).await?;
        let deadline = Instant::now() + SCAN_TIMEOUT;
        // A value replaced during the scan moves past the scan's end, so follow up with shorter scans.
        for _ in 0..3 {
            while !unread.is_empty() {
                if Instant::now() > deadline || self.counted.len() > MAX_TOPICS {
                    return Ok(false);
                }
                let (rows, next) = log.read_stored(unread.start, MAX_READ_ENTRIES).await?;
                for row in &rows {
                    if let Some((topic, _)) = retained_value(row, principal, &log.service.clock) {
                        self.add(&topic, || {
                            Entry::from_retained(row, principal, &log.service.clock)
                        });
                    }
                }
                unread.start = next;
                tokio::task::yield_now().await;
            }
            unread.end = log.bounds(None).await?.end;
        }
        Ok(true)
    }

    fn add(&mut self, topic: &str, entry: impl FnOnce() -> Option<Entry>) {
        let Some(rest) = topic.strip_prefix(&self.prefix) else {
            return;
        };
        let level = rest.split('/').next().unwrap_or_default();
        if self.after.as_deref().is_some_and(|after| level <= after)
            || self.cutoff.as_deref().is_some_and(|cutoff| level >= cutoff)
        {
            return;
        }
        let size = |value: &Option<Entry>| value.as_ref().map_or(0, Entry::bytes);
        let (descendants, value) = self.page_levels.entry(level.to_owned()).or_default();
        if level == rest {
            self.bytes -= size(value);
            *value = entry();
            self.bytes += size(value);
        } else {
            let hash = self.counted.hasher().hash_one(topic);
            *descendants += u64::from(self.counted.insert(hash));
        }
        while (self.page_levels.len() > self.limit
            || (self.bytes > MAX_PAGE_BYTES && self.page_levels.len() > 1))
            && let Some((level, (_, value))) = self.page_levels.pop_last()
        {
            self.bytes -= size(&value);
            self.cutoff = Some(level);
        }
    }
}
