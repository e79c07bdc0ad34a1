//! Describes connected clients and stored sessions for administration.

use std::sync::Arc;

use jiff::Timestamp;
use mainstem_core::account::Account;
use mainstem_core::address;
use mainstem_streams::StoredMessage;
use serde::{Deserialize, Serialize};
use wire_mqtt::QoS;

use super::clients::Cursor;
use super::scan::ScanPosition;
use crate::record::Record;
use crate::store::{SESSIONS, Store};
use crate::subscription::Options;

/// Approximate limit on the bytes of subscription filters per page. Pages that include subscriptions end early at this size.
pub(super) const MAX_LISTED_FILTER_BYTES: usize = 512 << 10;

/// A client's connection state, as seen from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Connected to this node.
    Connected,
    /// Offline, with a stored session.
    Away,
    /// Connected to another node, or to one that has just stopped.
    Elsewhere,
}

/// A connected client or a stored session.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ClientInfo {
    pub client_id: String,
    pub state: State,
    pub account: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// Time of the connect or, if offline, of the disconnect.
    pub since: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_alive_s: Option<u64>,
    /// How long the session outlives its connection.
    pub expiry_s: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub will_topic: Option<String>,
    pub subscriptions: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscriptions_list: Option<Vec<Subscription>>,
    /// Messages sent and not yet acknowledged.
    pub inflight: usize,
    /// Messages queued in memory.
    pub queued: usize,
    /// Matching messages in the stream from `cursor` on. Absent if counting failed or timed out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<u64>,
    pub cursor: u64,
    /// Bytes waiting to be written to the socket.
    pub pending_bytes: usize,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Subscription {
    pub filter: String,
    pub qos: u8,
}

/// A client's description, with the data needed to count its backlog and to paginate.
pub struct ClientEntry {
    pub info: ClientInfo,
    pub account: Arc<Account>,
    pub filters: Vec<Vec<u8>>,
    pub page_cursor: Cursor,
}

impl ClientEntry {
    /// Replaces the client ID with the name under which it was requested.
    pub fn with_client_id(mut self, name: &str) -> Self {
        self.info.client_id = name.to_owned();
        self
    }
}

pub fn format_time(at: Option<Timestamp>) -> String {
    format!("{:.3}", at.unwrap_or_default())
}

pub fn list_subscriptions<'a>(subscriptions: impl Iterator<Item = (&'a str, Options)>) -> Vec<Subscription> {
    let mut remaining = MAX_LISTED_FILTER_BYTES;
    let fits = |(filter, _): &(&str, Options)| {
        let has_space = remaining > 0;
        remaining = remaining.saturating_sub(filter.len());
        has_space
    };
    let mut list: Vec<Subscription> = subscriptions
        .take_while(fits)
        .map(|(filter, options)| Subscription {
            filter: filter.to_owned(),
            qos: options.qos as u8,
        })
        .collect();
    list.sort_by(|one, other| one.filter.cmp(&other.filter));
    list
}

/// Describes a stored session. Returns `None` if its client is connected to this node or the record is unreadable.
pub(super) fn describe_session(
    store: &Store,
    account: &Arc<Account>,
    stored: &StoredMessage,
    subscriptions: bool,
) -> Option<ClientEntry> {
    let record = Record::decode(&stored.payload)?;
    let state = match record.attached_process {
        0 => State::Away,
        attached if attached == store.process_id => return None,
        _ if store.streams.is_clustered() => State::Elsewhere,
        _ => State::Away,
    };
    let detached_ms = match record.detached_ms {
        0 => stored.timestamp_ns / 1_000_000,
        detached_ms => detached_ms,
    };
    let list = record
        .subscriptions
        .iter()
        .map(|(filter, options)| (&**filter, *options));
    let stored_subscriptions = record
        .subscriptions
        .iter()
        .filter(|(_, options)| options.qos != QoS::AtMostOnce);
    let filters = stored_subscriptions.filter_map(|(filter, options)| options.subjects(filter));
    Some(ClientEntry {
        account: Arc::clone(account),
        filters: filters.flat_map(|subjects| subjects.filters).collect(),
        page_cursor: Cursor::Session(ScanPosition {
            account: account.id.0,
            seq: stored.seq,
        }),
        info: ClientInfo {
            client_id: client_id_from_subject(&stored.subject),
            state,
            account: account.name.clone(),
            user: Some(mainstem_auth::owner_name(&record.user).into_owned()).filter(|user| !user.is_empty()),
            connection: None,
            address: None,
            protocol: None,
            since: format_time(Timestamp::from_millisecond(detached_ms as i64).ok()),
            keep_alive_s: None,
            expiry_s: record.expiry_s,
            will_topic: record.will.as_ref().map(|will| will.topic.to_string()),
            subscriptions: record.subscriptions.len(),
            subscriptions_list: subscriptions.then(|| list_subscriptions(list)),
            inflight: record.in_flight.len(),
            queued: 0,
            waiting: None,
            cursor: record.cursor,
            pending_bytes: 0,
        },
    })
}

/// The client ID in a session's subject. For a very long ID, this is its digest.
fn client_id_from_subject(subject: &[u8]) -> String {
    let mut id = Vec::new();
    address::token_to_name(subject.get(SESSIONS.prefix.len()..).unwrap_or_default(), &mut id);
    String::from_utf8_lossy(&id).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_from_subjects() {
        for id in ["a", "a b.c", "*", "50%", "a/b", "%252F", "%2F", "a+#"] {
            assert_eq!(client_id_from_subject(&crate::store::session_subject(id)), id);
        }
    }
}
