//! What sessions subscribe to, clients that are away included, as far as whoever publishes has to know: by first levels.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::subject;
use mainstem_streams::StoredMessage;
use mainstem_streams::error::Error;
use wire_mqtt::QoS;

use crate::captures::Captured;
use crate::reading::Growing;
use crate::record::Record;
use crate::store::{SESSIONS, Store};

/// First levels that are told apart at most; beyond, any may be wanted.
const MAX_LEVELS: usize = 10_000;
/// Records that are read together.
const BATCH: usize = 1_024;
/// Until it is tried again what did not work.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(crate) enum Wanted {
    /// Nobody has looked yet, or there are too many, or some begin with a wildcard.
    #[default]
    Any,
    Levels(HashSet<Box<[u8]>, foldhash::fast::RandomState>),
}

impl Wanted {
    fn none() -> Self {
        Self::Levels(HashSet::default())
    }

    /// Returns whether that is new.
    fn add(&mut self, filter: &[u8]) -> bool {
        let Self::Levels(levels) = self else { return false };
        match subject::tokens(filter).next() {
            Some(level) if level != b"*" && level != b">" && levels.len() < MAX_LEVELS => {
                // Most are known: only a new one is copied.
                return !levels.contains(level) && levels.insert(level.into());
            }
            Some(level) if levels.contains(level) => return false,
            _ => *self = Self::Any,
        }
        true
    }

    /// Some session may want messages of this subject.
    pub(crate) fn holds(&self, subject: &[u8]) -> bool {
        match self {
            Self::Any => true,
            Self::Levels(levels) => {
                let first = subject::tokens(subject).next();
                first.is_some_and(|level| levels.contains(level))
            }
        }
    }

    /// What a session subscribes to with QoS 1 or 2. Returns whether something of that is new.
    fn add_session(&mut self, stored: &StoredMessage) -> bool {
        let Some(record) = Record::decode(&stored.payload) else {
            return false;
        };
        let mut is_new = false;
        for (filter, options) in &record.subscriptions {
            if options.qos != QoS::AtMostOnce
                && let Some(subjects) = options.subjects(filter)
            {
                for filter in &subjects.filters {
                    is_new |= self.add(filter);
                }
            }
        }
        is_new
    }
}

/// Follows the sessions of an account for as long as there is a store.
pub(crate) async fn follow(store: Weak<Store>, captured: Arc<Captured>) {
    let account = &*captured.account.name;
    loop {
        let Some(strong) = store.upgrade() else { return };
        let looked = look_through(&strong, &captured).await;
        drop(strong);
        if let Ok((mut wanted, mut growing)) = looked {
            captured.wanted.store(Arc::new(wanted.clone()));
            while let Ok(records) = growing.next(&SESSIONS, BATCH).await {
                let mut is_new = false;
                for stored in &records {
                    is_new |= wanted.add_session(stored);
                }
                if is_new {
                    captured.wanted.store(Arc::new(wanted.clone()));
                }
            }
        }
        // It may have missed some.
        captured.wanted.store(Arc::default());
        tracing::debug!(account, "rescanning MQTT sessions");
        tokio::time::sleep(PAUSE).await;
    }
}

async fn look_through(store: &Arc<Store>, captured: &Captured) -> Result<(Wanted, Growing), Error> {
    let account = &*captured.account.name;
    let end = store.end_of(account, &SESSIONS).await?;
    let mut wanted = Wanted::none();
    let mut sessions = store.sessions(account);
    while let Some(stored) = sessions.next().await? {
        wanted.add_session(&stored);
    }
    Ok((wanted, Growing::of(store, account, &SESSIONS, end + 1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_levels_tell_what_may_be_wanted() {
        assert!(Wanted::Any.holds(b"a.b"));
        let mut wanted = Wanted::none();
        assert!(wanted.add(b"a.>") && wanted.add(b"b") && !wanted.add(b"a.b"));
        for (subject, is_wanted) in [("a", true), ("a.x.y", true), ("b.c", true), ("c", false)] {
            assert_eq!(wanted.holds(subject.as_bytes()), is_wanted, "{subject}");
        }
        wanted.add(b"*.x");
        assert!(wanted.holds(b"c"));
    }

    #[test]
    fn more_levels_than_are_told_apart_are_any() {
        let mut wanted = Wanted::none();
        assert!((0..=MAX_LEVELS).all(|level| wanted.add(format!("{level}.x").as_bytes())));
        assert!(wanted.holds(b"other"));
    }
}
