//! Lists and removes retained messages for operators.

use std::sync::Arc;

use jiff::Timestamp;
use mainstem_core::account::Account;
use mainstem_streams::error::Error;
use mainstem_streams::{LeaderLocation, PurgeOptions};
use serde::{Deserialize, Serialize};

use super::scan::{ScanPosition, StreamScan};
use crate::message::Message;
use crate::store::{RETAINED, Store};
use crate::subscription::Subjects;

/// A page ends at this many messages, or once it reaches this many bytes.
const MAX_PAGE_SIZE: usize = 1_024;
const MAX_PAGE_BYTES: usize = 512 << 10;
/// Payloads are truncated to this length.
const MAX_PAYLOAD_BYTES: usize = 256 << 10;

#[derive(Debug, Deserialize, Serialize)]
pub struct RetainedInfo {
    pub topic: String,
    pub account: String,
    pub qos: u8,
    pub bytes: usize,
    pub time: String,
    /// The payload as text, with invalid UTF-8 replaced by U+FFFD.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cut: bool,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Page {
    #[serde(default)]
    pub messages: Vec<RetainedInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The subject filters for a topic filter, or `None` if it is invalid.
pub fn subjects(filter: &str) -> Option<Vec<String>> {
    let levels = filter.split('/').count();
    let is_level = |(index, level): (usize, &str)| match level {
        "+" => true,
        "#" => index + 1 == levels,
        level => !level.contains(['+', '#', '\0']),
    };
    if filter.is_empty() || !filter.split('/').enumerate().all(is_level) {
        return None;
    }
    let subjects = Subjects::parse(filter, mainstem_core::subject::MAX_TOKENS)?;
    let text = |subject: Vec<u8>| String::from_utf8_lossy(&subject).into_owned();
    Some(subjects.filters.into_iter().map(text).collect())
}

/// Lists retained messages in the streams that this node leads.
///
/// # Errors
/// A stream cannot be read.
pub async fn list(
    store: &Store,
    account: Option<Arc<Account>>,
    filters: Vec<String>,
    from: ScanPosition,
    with_payload: bool,
) -> Result<Page, Error> {
    let scan = StreamScan {
        store,
        stream: &RETAINED,
        filters,
        account,
        leader_only: true,
    };
    let mut messages = Vec::new();
    let mut bytes = 0;
    let next = scan
        .scan_page(from, |account, stored| {
            if messages.len() >= MAX_PAGE_SIZE || bytes >= MAX_PAGE_BYTES {
                return false;
            }
            let message = Message::new(stored, RETAINED.prefix, true);
            if message.payload.is_empty() || message.is_expired(store.streams.clock()) {
                return true;
            }
            let truncated = &message.payload[..message.payload.len().min(MAX_PAYLOAD_BYTES)];
            let payload = with_payload.then(|| String::from_utf8_lossy(truncated).into_owned());
            bytes += message.topic.len() + payload.as_ref().map_or(0, String::len);
            let time_ms = (stored.timestamp_ns / 1_000_000) as i64;
            messages.push(RetainedInfo {
                topic: String::from_utf8_lossy(&message.topic).into_owned(),
                account: account.name.clone(),
                qos: message.qos as u8,
                bytes: message.payload.len(),
                time: Timestamp::from_millisecond(time_ms)
                    .unwrap_or_default()
                    .to_string(),
                is_cut: payload.is_some() && truncated.len() < message.payload.len(),
                payload,
            });
            true
        })
        .await?;
    Ok(Page {
        messages,
        next: next.map(|position| format!("{}.{}", position.account, position.seq)),
    })
}

/// Parses a cursor from [`Page::next`].
pub fn parse_cursor(text: &str) -> Option<ScanPosition> {
    let (account, seq) = text.split_once('.')?;
    Some(ScanPosition {
        account: account.parse().ok()?,
        seq: seq.parse().ok()?,
    })
}

/// Removes retained messages from the streams that this node leads, and returns their number.
///
/// # Errors
/// Some of the messages may remain.
pub async fn remove(store: &Store, account: Option<&Arc<Account>>, filters: &[String]) -> Result<u64, Error> {
    let mut removed = 0;
    for candidate in store.node.accounts.all().iter() {
        let is_selected = account.is_none_or(|only| only.id == candidate.id);
        if !is_selected
            || store
                .streams
                .cluster()
                .leader_location_by_name(&candidate.name, RETAINED.name)
                != Some(LeaderLocation::Local)
        {
            continue;
        }
        for filter in filters {
            let purge = PurgeOptions {
                filter: Some(format!("{}{filter}", RETAINED.prefix).into()),
                ..PurgeOptions::default()
            };
            removed += store.streams.purge(&candidate.name, RETAINED.name, purge).await?;
        }
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_filters_map_to_subjects() {
        assert_eq!(subjects("a/#").unwrap_or_default(), ["a.>", "a"]);
        assert_eq!(subjects("#").unwrap_or_default(), [">"]);
        assert_eq!(subjects("1.5 V/+").unwrap_or_default(), ["1%2E5%20V.*"]);
        for filter in ["", "a/#/b", "a+", "a#", "a\0"] {
            assert!(subjects(filter).is_none(), "{filter:?}");
        }
    }
}
