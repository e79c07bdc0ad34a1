//! Tests of which destinations a message is routed to.

use std::sync::Arc;

use mainstem_record::Origin;
use mainstem_streams::Error;

use super::fixture::{ACCOUNT, Fixture, Queue, Refusing, message, stream};
use crate::table::Table;
use crate::{BoxFuture, Destination, Message, Sessions, Target};

/// MQTT sessions that subscribe to `house/#`.
struct HouseSessions(Queue);

impl Sessions for HouseSessions {
    fn may_match(&self, subject: &[u8]) -> bool {
        subject.starts_with(b"house.")
    }

    fn cannot_match(&self, subject: &[u8]) -> bool {
        !self.may_match(subject)
    }

    fn matches<'a>(&'a self, subject: &'a [u8]) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(std::future::ready(Ok(self.may_match(subject))))
    }

    fn target(&self, _: &[u8]) -> Option<Target> {
        Some(self.0.copy())
    }
}

async fn with_sessions() -> Fixture {
    let fixture = Fixture::start().await;
    let sessions = fixture.create(stream("sessions", &[])).await;
    fixture
        .routes
        .set_sessions(Arc::new(HouseSessions(Queue(sessions))));
    fixture
}

fn is_routed(filter: &str, subject: &str) -> bool {
    let destination: Arc<dyn Destination> = Arc::new(Refusing(Error::BadRequest));
    let mut table = Table::default();
    table.add(filter.as_bytes(), &destination);
    !table.destinations(subject.as_bytes()).is_empty()
}

/// All sequences of one to three of the tokens.
fn sequences(tokens: &[&'static str]) -> Vec<Vec<&'static str>> {
    let mut all = Vec::new();
    for &first in tokens {
        all.push(vec![first]);
        for &second in tokens {
            all.push(vec![first, second]);
            all.extend(tokens.iter().map(|&third| vec![first, second, third]));
        }
    }
    all
}

/// A reference implementation of NATS subject matching.
fn is_match(filter: &[&str], subject: &[&str]) -> bool {
    match (filter, subject) {
        ([], []) | ([">"], [_, ..]) => true,
        ([wanted, filter @ ..], [token, subject @ ..]) => {
            (*wanted == "*" || wanted == token) && is_match(filter, subject)
        }
        _ => false,
    }
}

#[test]
fn every_short_filter_matches_as_in_nats() {
    let mut filters = sequences(&["a", "b", "*", ">"]);
    filters.retain(|filter| !filter[..filter.len() - 1].contains(&">"));
    for filter in filters {
        for subject in sequences(&["a", "b"]) {
            let found = is_routed(&filter.join("."), &subject.join("."));
            assert_eq!(found, is_match(&filter, &subject), "{filter:?} {subject:?}");
        }
    }
}

#[test]
fn no_filter_routes_an_internal_subject() {
    for namespace in [
        "$MQTT",
        "$AMQP",
        "$STOMP",
        "$KAFKA",
        "$EXCHANGES",
        "$POLICIES",
        "$MAINSTEM",
    ] {
        let subject = format!("{namespace}.a");
        for filter in [">", "*.a", &subject] {
            assert!(!is_routed(filter, &subject), "{filter} {subject}");
        }
    }
    assert!(is_routed("$MQTTX.a", "$MQTTX.a"));
}

#[tokio::test]
async fn a_subject_reaches_its_stream_and_every_matching_route() {
    let fixture = Fixture::start().await;
    fixture.create(stream("ORDERS", &["orders.>"])).await;
    fixture.bind("*.new", stream("new", &[])).await;
    fixture.bind("orders.*", stream("short", &[])).await;
    for (subject, expected) in [
        ("orders.new", &["ORDERS", "new", "short"][..]),
        ("orders.new.book", &["ORDERS"]),
        ("users.new", &["new"]),
        ("orders", &[]),
    ] {
        assert_eq!(fixture.reached(&message(subject)), expected, "{subject}");
    }
}

#[tokio::test]
async fn routes_do_not_cross_accounts() {
    let fixture = Fixture::start().await;
    fixture.create(stream("ORDERS", &["orders"])).await;
    fixture.bind("orders", stream("queue", &[])).await;
    assert_eq!(fixture.reached(&message("orders")), ["ORDERS", "queue"]);
    let other = fixture.router.routes("B");
    assert!(other.probe(&message("orders")).0.is_empty());
}

#[tokio::test]
async fn a_stream_behind_several_routes_gets_one_copy() {
    let fixture = Fixture::start().await;
    let queue = fixture.bind("a.*", stream("queue", &[])).await;
    fixture.route("second", "*.b", Queue(queue));
    assert_eq!(fixture.reached(&message("a.b")), ["queue"]);
}

#[tokio::test]
async fn a_nats_message_is_not_routed_to_the_stream_whose_tap_has_it() {
    let fixture = Fixture::start().await;
    fixture.create(stream("ORDERS", &["orders"])).await;
    fixture.bind("orders", stream("queue", &[])).await;
    let mut nats = Message {
        origin: Origin::NATS,
        ..message("orders")
    };
    assert_eq!(fixture.reached(&nats), ["queue"]);
    nats.bypasses_taps = true;
    assert_eq!(fixture.reached(&nats), ["ORDERS", "queue"]);
}

#[tokio::test]
async fn an_excluded_stream_gets_no_copy() {
    let fixture = Fixture::start().await;
    let exclude = [fixture.create(stream("ORDERS", &["orders"])).await.id()];
    fixture.bind("orders", stream("queue", &[])).await;
    assert_eq!(
        fixture.reached(&Message {
            exclude: &exclude,
            ..message("orders")
        }),
        ["queue"]
    );
}

#[tokio::test]
async fn setting_a_route_again_replaces_its_filters() {
    let fixture = Fixture::start().await;
    let queue = fixture.bind("old", stream("q", &[])).await;
    fixture.route("q", "new", Queue(queue));
    assert!(!fixture.routes.has_route(b"old"));
    assert!(fixture.routes.has_route(b"new"));
    fixture.routes.unset("q");
    assert!(!fixture.routes.has_route(b"new"));
}

#[tokio::test]
async fn a_deleted_stream_stops_capturing() {
    let fixture = Fixture::start().await;
    fixture.create(stream("ORDERS", &["orders.>"])).await;
    assert!(fixture.routes.is_captured(b"orders.new"));
    fixture.streams.delete_stream(ACCOUNT, "ORDERS").await.unwrap();
    assert!(!fixture.routes.is_captured(b"orders.new"));
}

#[tokio::test]
async fn sessions_store_only_acknowledged_messages() {
    let fixture = with_sessions().await;
    for (origin, subject, at_least_once, is_stored) in [
        (Origin::AMQP, "house.lamp", true, true),
        (Origin::AMQP, "house.lamp", false, false),
        (Origin::AMQP, "garden", true, false),
        (Origin::MQTT, "house.lamp", false, false),
        // An MQTT publish at QoS 1 is stored for sessions even if no session route matches.
        (Origin::MQTT, "garden", true, true),
    ] {
        let sent = Message {
            origin,
            at_least_once,
            ..message(subject)
        };
        assert_eq!(fixture.reached(&sent) == ["sessions"], is_stored, "{sent:?}");
    }
}

#[tokio::test]
async fn sessions_skip_an_mqtt_message_only_if_it_is_stored_elsewhere_and_none_can_match() {
    let fixture = with_sessions().await;
    fixture.bind("*.lamp", stream("queue", &[])).await;
    for (subject, may_skip_sessions, expected) in [
        ("garden.lamp", true, &["queue"][..]),
        ("garden.lamp", false, &["queue", "sessions"]),
        ("house.lamp", true, &["queue", "sessions"]),
        ("garden.gate", true, &["sessions"]),
    ] {
        let sent = Message {
            origin: Origin::MQTT,
            at_least_once: true,
            may_skip_sessions,
            ..message(subject)
        };
        let mut reached = fixture.reached(&sent);
        reached.sort();
        assert_eq!(reached, expected, "{sent:?}");
    }
}

#[tokio::test]
async fn only_the_copy_for_sessions_gets_the_qos_header() {
    let fixture = with_sessions().await;
    fixture.bind("house.*", stream("queue", &[])).await;
    let (targets, _) = fixture.routes.probe(&Message {
        at_least_once: true,
        ..message("house.lamp")
    });
    assert_eq!(targets.len(), 2);
    for target in targets {
        let is_marked = target
            .headers
            .is_some_and(|headers| mainstem_message::is_stored_for_sessions(&headers));
        assert_eq!(is_marked, &**target.stream.name() == "sessions");
    }
}

#[tokio::test]
async fn mqtt_at_qos_1_is_refused_without_a_session_stream() {
    let fixture = Fixture::start().await;
    let sent = Message {
        origin: Origin::MQTT,
        at_least_once: true,
        ..message("a")
    };
    assert_eq!(fixture.routes.probe(&sent).1, Err(Error::StreamNotFound));
}
