//! One immutable version of an account's routes, and matching against it.

use std::sync::Arc;

use mainstem_core::interest::{Trie, Value};
use mainstem_core::subject;
use mainstem_record::Origin;
use mainstem_streams::command::StreamId;
use mainstem_streams::{Error, StreamRef};

use crate::{Destination, Message, RouteSource, Sessions, Target};

#[derive(Clone, Default)]
pub(crate) struct Table {
    /// Streams by the subjects that they capture.
    pub(crate) streams: Trie<List<StreamRef>>,
    routes: Trie<List<Route>>,
    route_count: usize,
    pub(crate) sessions: Option<Arc<dyn Sessions>>,
    pub(crate) sources: Vec<(StreamId, Arc<dyn RouteSource>)>,
}

#[derive(Clone)]
pub(crate) struct List<T>(pub(crate) Vec<T>);

impl<T> Default for List<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Clone> Value for List<T> {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Clone)]
struct Route {
    destination: Arc<dyn Destination>,
    /// Whether the filter starts with `$`. Only such routes match `$` subjects; a leading wildcard does not.
    matches_system: bool,
}

impl Table {
    pub(crate) fn add(&mut self, filter: &[u8], destination: &Arc<dyn Destination>) {
        let route = Route {
            destination: Arc::clone(destination),
            matches_system: filter.starts_with(b"$"),
        };
        self.routes.update(filter, |routes| routes.0.push(route));
        self.route_count += 1;
    }

    /// Undoes one [`add`](Self::add).
    pub(crate) fn remove(&mut self, filter: &[u8], destination: &Arc<dyn Destination>) {
        self.routes.update(filter, |routes| {
            if let Some(at) = routes
                .0
                .iter()
                .position(|route| Arc::ptr_eq(&route.destination, destination))
            {
                routes.0.swap_remove(at);
                self.route_count -= 1;
            }
        });
    }

    pub(crate) fn has_filter(&self, filter: &[u8]) -> bool {
        self.routes.get(filter).is_some_and(|routes| !routes.is_empty())
    }

    pub(crate) fn is_captured(&self, subject: &[u8]) -> bool {
        let mut found = false;
        self.streams
            .visit(subject, &mut |streams| found |= !streams.is_empty());
        found
    }

    /// The destinations of a subject, each once, without capturing streams and sessions.
    pub(crate) fn destinations(&self, subject: &[u8]) -> Vec<&Arc<dyn Destination>> {
        let mut found = Vec::new();
        if self.route_count == 0 || subject::is_internal(subject) {
            return found;
        }
        let is_system = subject.starts_with(b"$");
        self.routes.visit(subject, &mut |routes| {
            let routes = routes.0.iter().filter(|route| route.matches_system == is_system);
            found.extend(routes.map(|route| &route.destination));
        });
        found.sort_unstable_by_key(|destination| Arc::as_ptr(destination).cast::<()>());
        found.dedup_by(|one, other| Arc::ptr_eq(one, other));
        found
    }

    pub(crate) fn sessions_may_match(&self, subject: &[u8]) -> bool {
        self.sessions
            .as_ref()
            .is_some_and(|sessions| sessions.may_match(subject))
    }

    /// Whether a JetStream publish may have a destination besides its stream.
    pub(crate) fn has_other_destinations(&self, subject: &[u8]) -> bool {
        self.sessions_may_match(subject) || !self.destinations(subject).is_empty()
    }

    /// Returns the copies of a message, one per destination stream, and the first refusal of a destination.
    pub(crate) fn resolve(&self, message: &Message<'_>) -> (Vec<Target>, Result<(), Error>) {
        let (mut targets, mut result) = self.resolve_without_sessions(message);
        let is_stored_elsewhere = !targets.is_empty() && result.is_ok();
        if self.needs_session_copy(message, is_stored_elsewhere) {
            let sessions = self.sessions.as_ref();
            match sessions.and_then(|sessions| sessions.target(message.subject)) {
                Some(target) if message.exclude.contains(&target.stream.id()) => {}
                Some(target) => {
                    let headers = mark_stored(message.headers).map(Into::into);
                    targets.insert(0, Target { headers, ..target });
                }
                None if message.origin == Origin::MQTT && !message.is_imported => {
                    result = Err(Error::StreamNotFound);
                }
                None => {}
            }
        }
        if targets.len() > 1 {
            targets.sort_by_key(|target| target.stream.id());
            targets.dedup_by_key(|target| target.stream.id());
            // Adjacent copies with equal headers are written once.
            targets.sort_by(|one, other| one.headers.cmp(&other.headers));
        }
        (targets, result)
    }

    /// Whether the sessions' stream must store the message. For MQTT's own messages the rule is stricter: their acknowledgement
    /// needs a stored copy, and subscribers at QoS 1 and 2 ignore their live copy.
    fn needs_session_copy(&self, message: &Message<'_>, is_stored_elsewhere: bool) -> bool {
        if !message.at_least_once {
            return false;
        }
        if message.origin != Origin::MQTT {
            return self.sessions_may_match(message.subject);
        }
        match &self.sessions {
            Some(sessions) if message.may_skip_sessions && is_stored_elsewhere => {
                !sessions.cannot_match(message.subject)
            }
            _ => true,
        }
    }

    fn resolve_without_sessions(&self, message: &Message<'_>) -> (Vec<Target>, Result<(), Error>) {
        let mut targets = Vec::new();
        let mut result = Ok(());
        let subject = message.subject;
        if message.is_for_sessions_only {
            return (targets, result);
        }
        // A NATS message reaches its stream through that stream's tap.
        if message.origin != Origin::NATS || message.forwarded.is_some() || message.bypasses_taps {
            self.streams.visit(subject, &mut |streams| {
                let copy = |stream: &StreamRef| Target {
                    stream: stream.clone(),
                    subject: subject.to_vec(),
                    headers: None,
                };
                targets.extend(streams.0.iter().map(copy));
            });
        }
        for destination in self.destinations(subject) {
            // An error that a retry may cure takes precedence, because forwarders skip invalid messages.
            if let Err(error) = destination.resolve(message, &mut targets)
                && matches!(result, Ok(()) | Err(Error::SchemaViolation))
            {
                result = Err(error);
            }
        }
        targets.retain(|target| !message.exclude.contains(&target.stream.id()));
        (targets, result)
    }
}

/// Adds the header that tells live MQTT subscribers to expect the message from their stream. Returns `None` if it is already
/// present.
pub(crate) fn mark_stored(headers: &[u8]) -> Option<Vec<u8>> {
    (!mainstem_message::is_stored_for_sessions(headers)).then(|| mainstem_message::with_qos(headers, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct RefusingDestination;

    impl Destination for RefusingDestination {
        fn resolve(&self, _: &Message<'_>, _: &mut Vec<Target>) -> Result<(), Error> {
            Err(Error::BadRequest)
        }
    }

    fn table(filters: &[&str]) -> (Table, Arc<dyn Destination>) {
        let mut table = Table::default();
        let destination = Arc::new(RefusingDestination) as Arc<dyn Destination>;
        filters
            .iter()
            .for_each(|filter| table.add(filter.as_bytes(), &destination));
        (table, destination)
    }

    #[test]
    fn overlapping_filters_yield_a_destination_once() {
        let (table, _) = table(&["a.*", "a.>", "*.b"]);
        assert_eq!(table.destinations(b"a.b").len(), 1);
        assert!(!table.has_other_destinations(b"b.a"));
        let message = Message {
            subject: b"a.b",
            ..Message::default()
        };
        assert_eq!(table.resolve(&message).1, Err(Error::BadRequest));
    }

    #[test]
    fn system_subjects_must_be_named() {
        let (table, _) = table(&[">", "$KV.a.>", "$MQTT.>"]);
        assert!(table.has_other_destinations(b"$KV.a.key"));
        assert!(!table.has_other_destinations(b"$KV.b.key"));
        assert!(!table.has_other_destinations(b"$MQTT.sess.client"));
    }

    #[test]
    fn a_filter_stays_until_its_last_route_is_removed() {
        let (mut table, destination) = table(&["a", "a"]);
        table.remove(b"a", &destination);
        assert!(table.has_filter(b"a"));
        table.remove(b"a", &destination);
        table.remove(b"a", &destination);
        assert!(!table.has_filter(b"a") && table.route_count == 0);
    }
}
