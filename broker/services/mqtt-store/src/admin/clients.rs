//! Paginated listing of this node's connected clients and of offline sessions.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_streams::GetBatch;
use mainstem_streams::error::Error;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Frontend;
use super::client_info::{ClientEntry, ClientInfo, MAX_LISTED_FILTER_BYTES, State, describe_session};
use super::scan::{ScanPosition, StreamScan};
use crate::store::{MESSAGES, SESSIONS, Store};

/// Default and maximum number of clients per page.
const DEFAULT_PAGE_SIZE: usize = 256;
const MAX_PAGE_SIZE: usize = 1_024;

/// Filters and pagination of a client listing.
#[derive(Clone, Default)]
pub struct ClientQuery {
    pub client_id: Option<Box<str>>,
    pub account: Option<Arc<Account>>,
    pub state: Option<State>,
    pub subscriptions: bool,
    /// Page size. 0 selects the default.
    pub limit: usize,
    pub after: Cursor,
    /// Whether to list stored sessions only if this node leads their stream.
    pub leader_only: bool,
}

/// The start of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cursor {
    /// Connections from this ID on, followed by stored sessions.
    Connection(u64),
    Session(ScanPosition),
}

impl Default for Cursor {
    fn default() -> Self {
        Self::Connection(0)
    }
}

impl Cursor {
    /// `c7` means connections from ID 7 on. `s2.9` means the sessions of account 2 from sequence 9 on.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Some(conn) = text.strip_prefix('c') {
            return conn.parse().ok().map(Self::Connection);
        }
        let (account, seq) = text.strip_prefix('s')?.split_once('.')?;
        let account = account.parse().ok()?;
        let seq = seq.parse().ok()?;
        Some(Self::Session(ScanPosition { account, seq }))
    }
}

/// Parses an optional pagination cursor.
pub fn parse_cursor(after: Option<&str>) -> Result<Cursor, String> {
    after.map_or(Ok(Cursor::default()), |after| {
        Cursor::parse(after).ok_or_else(|| format!("{after:?} is not a valid pagination cursor"))
    })
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Connection(conn) => write!(f, "c{conn}"),
            Self::Session(ScanPosition { account, seq }) => write!(f, "s{account}.{seq}"),
        }
    }
}

/// A page of clients, and the cursor of the next page.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Page {
    pub clients: Vec<ClientInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Returns a page of clients. Apart from one pass over the connected client IDs, the cost depends only on the page size.
///
/// # Errors
/// The stored sessions cannot be read.
pub async fn list_page(front: &dyn Frontend, query: ClientQuery) -> Result<Page, Error> {
    let limit = match query.limit {
        0 => DEFAULT_PAGE_SIZE,
        limit => limit.min(MAX_PAGE_SIZE),
    };
    let (mut found, mut next) = match query.after {
        Cursor::Connection(from) if query.state.is_none_or(|state| state == State::Connected) => {
            front.connected_page(&query, from, limit).await
        }
        _ => (Vec::new(), None),
    };
    let store = front.store();
    if let (None, Some(store), true) = (next, &store, query.state != Some(State::Connected)) {
        let from = match query.after {
            Cursor::Session(mark) => mark,
            Cursor::Connection(_) => ScanPosition::default(),
        };
        let (sessions, rest) = stored_sessions(store, &query, from, limit - found.len()).await?;
        found.extend(sessions);
        next = rest.map(Cursor::Session);
    }
    if query.subscriptions {
        next = truncate_to_size(&mut found).or(next);
    }
    if let Some(store) = &store {
        count_backlogs(store, &mut found, BACKLOG_COUNT_TIMEOUT).await;
    }
    Ok(Page {
        clients: found.into_iter().map(|found| found.info).collect(),
        next: next.map(|next| next.to_string()),
    })
}

/// Lists stored sessions whose clients are not connected to this node.
pub(super) async fn stored_sessions(
    store: &Store,
    query: &ClientQuery,
    from: ScanPosition,
    max: usize,
) -> Result<(Vec<ClientEntry>, Option<ScanPosition>), Error> {
    let filter = match &query.client_id {
        Some(id) => {
            let subject = crate::store::session_subject(id);
            String::from_utf8_lossy(&subject[SESSIONS.prefix.len()..]).into_owned()
        }
        None => "*".to_owned(),
    };
    let scan = StreamScan {
        store,
        stream: &SESSIONS,
        filters: vec![filter],
        account: query.account.clone(),
        leader_only: query.leader_only,
    };
    let mut found = Vec::new();
    let next = scan
        .scan_page(from, |account, stored| {
            if found.len() >= max {
                return false;
            }
            let session = describe_session(store, account, stored, query.subscriptions);
            let is_selected = |found: &ClientEntry| query.state.is_none_or(|state| state == found.info.state);
            found.extend(session.filter(is_selected));
            true
        })
        .await?;
    Ok((found, next))
}

/// Truncates the page when its subscription lists grow too large. Returns the cursor of the first entry removed.
fn truncate_to_size(found: &mut Vec<ClientEntry>) -> Option<Cursor> {
    let mut bytes = 0;
    let is_over = |found: &ClientEntry| {
        let list = found.info.subscriptions_list.iter().flatten();
        bytes += list.map(|subscription| subscription.filter.len()).sum::<usize>();
        bytes > MAX_LISTED_FILTER_BYTES
    };
    // Always keep at least one entry.
    let at = found.iter().position(is_over).filter(|_| found.len() > 1)?.max(1);
    let next = found.get(at).map(|found| found.page_cursor);
    found.truncate(at);
    next
}

/// Time limit for counting the backlogs of one page's sessions.
const BACKLOG_COUNT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn count_backlogs(store: &Store, found: &mut [ClientEntry], limit: Duration) {
    let deadline = Instant::now() + limit;
    for found in found {
        if found.info.waiting.is_some() || Instant::now() > deadline {
            continue;
        }
        let counting = count_backlog(store, &found.account.name, &found.filters, found.info.cursor);
        match tokio::time::timeout_at(deadline, counting).await {
            Ok(backlog) => found.info.waiting = backlog.ok(),
            Err(_) => return,
        }
    }
}

/// Counts the stored messages from sequence `from` on that match `filters`.
pub async fn count_backlog(
    store: &Store,
    account: &str,
    filters: &[Vec<u8>],
    from: u64,
) -> Result<u64, Error> {
    if filters.is_empty() {
        return Ok(0);
    }
    let subject = |filter: &Vec<u8>| format!("{}{}", MESSAGES.prefix, String::from_utf8_lossy(filter)).into();
    let get = GetBatch {
        subjects: filters.iter().map(subject).collect(),
        seq: from,
        ..GetBatch::default()
    };
    let batch = store
        .streams
        .reads()
        .get_batch(account, MESSAGES.name, &get)
        .await?;
    Ok(batch.end().await?.pending)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_round_trip() {
        let session = Cursor::Session(ScanPosition { account: 2, seq: 9 });
        for cursor in [Cursor::default(), Cursor::Connection(u64::MAX), session] {
            assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        }
        for text in ["", "c", "x1", "s1", "s1.", "s.1", "c-1"] {
            assert_eq!(Cursor::parse(text), None, "{text}");
        }
    }
}
