//! The resolver's record of one account (a JWT or a tombstone), and the ordering that decides which record is newer.

use std::time::{SystemTime, UNIX_EPOCH};

use mainstem_auth::AccountJwt;

/// An account's JWT, or the tombstone of its deletion.
#[derive(Clone)]
pub(super) struct Record {
    /// The `iat` of the JWT or of the deletion request.
    pub(super) issued_at: i64,
    /// When a node received the record, in Unix milliseconds. Breaks ties between records with the same `issued_at`.
    pub(super) received_ms: u64,
    pub(super) jwt: Option<AccountJwt>,
}

/// The sort key of an account's records. The order is total, so all nodes pick the same record as the newest.
/// Fields are compared in the order of their declaration.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank<'a> {
    issued_at: i64,
    received_ms: u64,
    is_tombstone: bool,
    jwt: &'a str,
}

/// Builds a record's sort key. `jwt` is empty for a tombstone, which wins over a JWT with the same times.
pub(super) fn rank(issued_at: i64, received_ms: u64, jwt: &str) -> Rank<'_> {
    Rank {
        issued_at,
        received_ms,
        is_tombstone: jwt.is_empty(),
        jwt,
    }
}

impl Record {
    pub(super) fn of(jwt: AccountJwt, received_ms: u64) -> Self {
        Self {
            issued_at: jwt.issued_at,
            received_ms,
            jwt: Some(jwt),
        }
    }

    /// The encoded JWT, or an empty string for a tombstone.
    pub(super) fn text(&self) -> &str {
        self.jwt.as_ref().map_or("", AccountJwt::text)
    }

    pub(super) fn rank(&self) -> Rank<'_> {
        rank(self.issued_at, self.received_ms, self.text())
    }

    /// Whether the records differ at most in when they were received.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.issued_at == other.issued_at && self.text() == other.text()
    }
}

pub(super) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as u64)
}
