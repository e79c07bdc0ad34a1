//! Tracks the filters that are confirmed to exist in the session at the peer, and so need not be subscribed again. MQTT 3.1.1
//! cannot resubscribe without queueing the filter's retained values, and a peer whose queue they fill drops live messages. No
//! I/O.
//!
//! Session Present alone is no proof: a CONNECT whose CONNACK was lost may have created an empty session. Filters are therefore
//! confirmed together, and a message on any of them proves that the session has them all.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a peer may take to persist an added filter. Mosquitto saves its sessions every 30 minutes.
const PERSIST_DELAY: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(crate) struct Confirmed {
    /// Reconciled filters with their QoS.
    pub(crate) filters: BTreeMap<String, u8>,
    /// The filters were confirmed by this process rather than loaded from the store, so it has seen the outcome of every CONNECT
    /// since.
    is_current: bool,
    extended_at: Option<Instant>,
}

impl Confirmed {
    /// Records that a filter was added to a resumed session.
    pub(super) fn note_added(&mut self) {
        self.extended_at = Some(Instant::now());
    }

    pub(crate) fn is_recently_extended(&self) -> bool {
        self.extended_at.is_some_and(|at| at.elapsed() < PERSIST_DELAY)
    }

    /// Drops the filters that are no longer `wanted`, or all of them if the session at the peer may not be the one in which they
    /// were confirmed.
    pub(super) fn retain_valid(
        &mut self,
        wanted: &[(String, u8)],
        is_working: impl Fn(&String) -> bool,
        may_be_lost: bool,
    ) {
        let is_intact = (self.is_current && !may_be_lost) || self.filters.keys().any(is_working);
        self.filters
            .retain(|filter, qos| is_intact && wanted.contains(&(filter.clone(), *qos)));
    }

    /// Records that the session now has all of `filters`. Recently added ones stay unconfirmed until the peer has probably
    /// persisted them.
    pub(super) fn confirm(&mut self, filters: impl Iterator<Item = (String, u8)>) {
        let is_persisted = !self.is_recently_extended();
        self.filters = filters
            .filter(|(filter, _)| is_persisted || self.filters.contains_key(filter))
            .collect();
        self.is_current = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(qos: u8) -> [(String, u8); 2] {
        [("a".into(), 1), ("b".into(), qos)]
    }

    #[test]
    fn a_silent_filter_stays_confirmed_only_in_a_proven_session() {
        for case @ (is_current, may_be_lost, working, qos, expected) in [
            (true, false, "", 1, true),
            (true, true, "", 1, false),
            (true, true, "a", 1, true),
            (false, false, "", 1, false),
            (false, false, "a", 1, true),
            (false, false, "added", 1, false),
            (true, false, "a", 2, false),
        ] {
            let mut confirmed = Confirmed {
                filters: filters(1).into(),
                is_current,
                extended_at: None,
            };
            confirmed.retain_valid(&filters(qos), |filter| filter == working, may_be_lost);
            assert_eq!(confirmed.filters.contains_key("b"), expected, "{case:?}");
        }
    }

    #[test]
    fn a_filter_that_the_peer_may_not_have_persisted_is_not_confirmed() {
        let mut confirmed = Confirmed::default();
        confirmed.confirm(filters(1).into_iter().take(1));
        confirmed.note_added();
        confirmed.confirm(filters(1).into_iter());
        assert_eq!(confirmed.filters, [("a".into(), 1)].into());
    }
}
