//! Owners of bindings, alternate exchanges and queues: the users whose permissions allow them to forward messages.

use std::fmt;

use mainstem_core::address;
use mainstem_record::headers::{self, Builder};

use crate::Destination;

/// Owners are stored in a header, not in the row: older builds identify a binding by a hash of the whole row.
const OWNERS_HEADER: &str = "Owners";
/// Maximum number of owners. Beyond it, the earliest owner is dropped.
const MAX_OWNERS: usize = 16;
/// Earlier owners are also dropped beyond this size, which only the grants of JWTs with many permissions reach.
const MAX_OWNERS_BYTES: usize = 56 << 10;

/// The users who declared a binding, alternate exchange or queue. It stays active while any of them is permitted to declare it,
/// or if there are no owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owners(Box<str>);

impl Owners {
    pub fn of(user: Option<&str>) -> Self {
        let mut token = Vec::new();
        if let Some(user) = user {
            address::name_to_token(user.as_bytes(), &mut token);
        }
        Self::decode(&token)
    }

    /// Parses the form that [`as_str`](Self::as_str) returns.
    pub fn decode(stored: &[u8]) -> Self {
        Self(String::from_utf8_lossy(stored).into())
    }

    /// The stored form: escaped names, separated by spaces.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn names(&self) -> impl Iterator<Item = String> {
        self.0.split_terminator(' ').map(|token| {
            let mut name = Vec::new();
            address::token_to_name(token.as_bytes(), &mut name);
            String::from_utf8_lossy(&name).into_owned()
        })
    }

    /// The owners after `user` has repeated the declaration; `None` if they stay the same. A declaration without a user removes them.
    pub fn after_redeclaration(&self, user: Option<&str>) -> Option<Self> {
        let new = Self::of(user);
        let mut tokens: Vec<&str> = self.0.split_terminator(' ').collect();
        if tokens.is_empty() || tokens.contains(&new.as_str()) {
            return None;
        }
        if new.is_empty() {
            return Some(Self::default());
        }
        tokens.push(new.as_str());
        while tokens.len() > 1 && tokens.iter().map(|token| token.len()).sum::<usize>() > MAX_OWNERS_BYTES {
            tokens.remove(0);
        }
        Some(Self(
            tokens[tokens.len().saturating_sub(MAX_OWNERS)..].join(" ").into(),
        ))
    }

    pub(crate) fn to_headers(&self) -> Vec<u8> {
        if self.is_empty() {
            Vec::new()
        } else {
            Builder::from(b"").line(OWNERS_HEADER, self.as_str()).finish()
        }
    }

    pub(crate) fn from_headers(block: &[u8]) -> Option<Self> {
        headers::value(block, OWNERS_HEADER).map(Self::decode)
    }
}

/// Logs that `what`, which the users with these grants own, was suspended or resumed.
pub fn log_change(
    grants: impl Iterator<Item = String>,
    account: &str,
    what: &dyn fmt::Display,
    is_suspended: bool,
) {
    let owners: Vec<String> = grants
        .map(|grant| mainstem_auth::owner_name(&grant).into_owned())
        .collect();
    if is_suspended {
        tracing::warn!("suspended {what} in account {account:?}: no longer permitted for {owners:?}")
    } else {
        tracing::info!("resumed {what} in account {account:?}")
    }
}

/// A path from an exchange to a queue or to another exchange.
#[derive(Clone, Copy, Debug)]
pub struct Link<'a> {
    pub source: &'a str,
    pub destination: Destination<'a>,
    /// The binding key; `None` for an alternate exchange.
    pub key: Option<&'a [u8]>,
}

impl fmt::Display for Link<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Destination::Queue(to) | Destination::Exchange(to)) = self.destination;
        match self.key.map(String::from_utf8_lossy) {
            Some(key) => write!(out, "binding {key:?} from {:?} to {to:?}", self.source),
            None => write!(out, "alternate exchange {to:?} of {:?}", self.source),
        }
    }
}

/// Decides whether a binding or alternate exchange is active, based on its owners' permissions. Must not block.
pub trait Authorizer: Send + Sync + 'static {
    fn permits(&self, account: &str, owners: &Owners, link: Link<'_>) -> bool;

    /// The alternate exchange that a policy gives to `exchange`, if its owner may forward to it.
    fn alternate(&self, _account: &str, _exchange: &str) -> Option<Box<str>> {
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_latest_names_survive_storage(names in prop::collection::btree_set("[a-c %.2\n*é]{1,6}", 1..24)) {
            let names: Vec<String> = names.into_iter().collect();
            let mut owners = Owners::of(Some(&names[0]));
            for name in &names[1..] {
                owners = owners.after_redeclaration(Some(name)).unwrap();
                prop_assert_eq!(owners.after_redeclaration(Some(name)), None);
            }
            let read: Vec<String> = Owners::from_headers(&owners.to_headers()).unwrap().names().collect();
            prop_assert_eq!(&read[..], &names[names.len().saturating_sub(MAX_OWNERS)..]);
        }
    }

    #[test]
    fn unowned_link_stays_unowned() {
        assert_eq!(Owners::default().after_redeclaration(Some("a")), None);
        assert_eq!(
            Owners::of(Some("a")).after_redeclaration(None),
            Some(Owners::default())
        );
    }
}
