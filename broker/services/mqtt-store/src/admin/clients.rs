//! Paginated listing of this node's connected clients and of offline sessions.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_streams::GetBatch;
use mainstem_streams::error::Error;
use serde::Serialize;
use tokio::time::Instant;

use super::Frontend;
use super::shown::{Found, LISTED_BYTES, Shown, State, session};
use super::stored::{Mark, Walk};
use crate::store::{MESSAGES, SESSIONS, Store};

/// Default and maximum number of clients per page.
const PAGE: usize = 256;
const MAX_PAGE: usize = 1_024;

/// Filters and pagination of a client listing.
#[derive(Clone, Default)]
pub struct Wanted {
    pub client_id: Option<Box<str>>,
    pub account: Option<Arc<Account>>,
    pub state: Option<State>,
    pub subscriptions: bool,
    /// Page size. 0 selects the default.
    pub limit: usize,
    pub after: Cursor,
    /// Includes stored sessions only if this node leads their stream.
    pub leads: bool,
}

/// The start of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cursor {
    /// Connections from this ID on, followed by stored sessions.
    Connection(u64),
    Session(Mark),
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
        let (account, seq) = (account.parse().ok()?, seq.parse().ok()?);
        Some(Self::Session(Mark { account, seq }))
    }
}

/// Parses an optional pagination cursor.
pub fn cursor(after: Option<&str>) -> Result<Cursor, String> {
    after.map_or(Ok(Cursor::default()), |after| {
        Cursor::parse(after).ok_or_else(|| format!("{after:?} is not a valid pagination cursor"))
    })
}

impl std::fmt::Display for Cursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Connection(conn) => write!(f, "c{conn}"),
            Self::Session(Mark { account, seq }) => write!(f, "s{account}.{seq}"),
        }
    }
}

/// A page of clients, and the cursor of the next page.
#[derive(Debug, Default, Serialize)]
pub struct Page {
    pub(crate) clients: Vec<Shown>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) next: Option<String>,
}

/// Returns a page of clients. Apart from one pass over the connected client IDs, the cost depends only on the page size.
///
/// # Errors
/// The stored sessions cannot be read.
pub async fn page(front: &dyn Frontend, wanted: Wanted) -> Result<Page, Error> {
    let limit = match wanted.limit {
        0 => PAGE,
        limit => limit.min(MAX_PAGE),
    };
    let (mut found, mut next) = match wanted.after {
        Cursor::Connection(from) if wanted.state.is_none_or(|state| state == State::Connected) => {
            front.connected_page(&wanted, from, limit).await
        }
        _ => (Vec::new(), None),
    };
    let store = front.store();
    if let (None, Some(store), true) = (next, &store, wanted.state != Some(State::Connected)) {
        let from = match wanted.after {
            Cursor::Session(mark) => mark,
            Cursor::Connection(_) => Mark::default(),
        };
        let (sessions, rest) = away(store, &wanted, from, limit - found.len()).await?;
        found.extend(sessions);
        next = rest.map(Cursor::Session);
    }
    if wanted.subscriptions {
        next = shorten(&mut found).or(next);
    }
    if let Some(store) = &store {
        count_waiting(store, &mut found, COUNTING).await;
    }
    Ok(Page {
        clients: found.into_iter().map(|found| found.shown).collect(),
        next: next.map(|next| next.to_string()),
    })
}

/// Lists stored sessions whose clients are not connected to this node.
async fn away(
    store: &Store,
    wanted: &Wanted,
    from: Mark,
    most: usize,
) -> Result<(Vec<Found>, Option<Mark>), Error> {
    let filter = match &wanted.client_id {
        Some(id) => {
            let subject = crate::store::session_subject(id);
            String::from_utf8_lossy(&subject[SESSIONS.prefix.len()..]).into_owned()
        }
        None => "*".to_owned(),
    };
    let walk = Walk {
        store,
        stream: &SESSIONS,
        filters: vec![filter],
        account: wanted.account.clone(),
        leads: wanted.leads,
    };
    let mut found = Vec::new();
    let next = walk
        .page(from, |account, stored| {
            if found.len() >= most {
                return false;
            }
            let session = session(store, account, stored, wanted.subscriptions);
            let is_wanted = |found: &Found| wanted.state.is_none_or(|state| state == found.shown.state);
            found.extend(session.filter(is_wanted));
            true
        })
        .await?;
    Ok((found, next))
}

/// Truncates the page when its subscription lists grow too large. Returns the cursor of the first entry removed.
fn shorten(found: &mut Vec<Found>) -> Option<Cursor> {
    let mut bytes = 0;
    let is_over = |found: &Found| {
        let list = found.shown.subscriptions_list.iter().flatten();
        bytes += list.map(|subscription| subscription.filter.len()).sum::<usize>();
        bytes > LISTED_BYTES
    };
    // Always keep at least one entry.
    let at = found.iter().position(is_over).filter(|_| found.len() > 1)?.max(1);
    let next = found.get(at).map(|found| found.at);
    found.truncate(at);
    next
}

/// Time limit for counting the backlogs of one page's sessions.
const COUNTING: Duration = Duration::from_secs(2);

pub(super) async fn count_waiting(store: &Store, found: &mut [Found], limit: Duration) {
    let until = Instant::now() + limit;
    for found in found {
        if found.shown.waiting.is_some() || Instant::now() > until {
            continue;
        }
        let counting = waiting(store, &found.account.name, &found.filters, found.shown.cursor);
        match tokio::time::timeout_at(until, counting).await {
            Ok(waiting) => found.shown.waiting = waiting.ok(),
            Err(_) => return,
        }
    }
}

/// Counts the stored messages from sequence `from` on that match `filters`.
pub async fn waiting(store: &Store, account: &str, filters: &[Vec<u8>], from: u64) -> Result<u64, Error> {
    if filters.is_empty() {
        return Ok(0);
    }
    let subject = |filter: &Vec<u8>| format!("{}{}", MESSAGES.prefix, String::from_utf8_lossy(filter)).into();
    let get = GetBatch {
        subjects: filters.iter().map(subject).collect(),
        seq: from,
        ..GetBatch::default()
    };
    let batch = store.streams.get_batch(account, MESSAGES.name, &get).await?;
    Ok(batch.end().await?.pending)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_come_back() {
        let session = Cursor::Session(Mark { account: 2, seq: 9 });
        for cursor in [Cursor::default(), Cursor::Connection(u64::MAX), session] {
            assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
        }
        for text in ["", "c", "x1", "s1", "s1.", "s.1", "c-1"] {
            assert_eq!(Cursor::parse(text), None, "{text}");
        }
    }
}
