//! Tests of forwarding from a stream that has lost messages and reuses their sequences.

use std::sync::Arc;
use std::time::Duration;

use mainstem_auth::Access;
use mainstem_core::config::AuthConfig;
use mainstem_record::{Native, Origin, Record};
use mainstem_streams::command::{Conditions, ForwardingLink, Publish, SourceSeq, StreamId};
use mainstem_streams::config::{StreamConfig, StreamSource};
use mainstem_streams::{StoreBatch, StreamRef};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::fixture::{ACCOUNT, Fixture, message, stream};
use crate::sources::{Sources, source_id};
use crate::{Checkpoint, ForwardedMessage, Forwarder, Marks};

const DEADLINE: Duration = Duration::from_secs(20);
const YEAR_NS: u64 = 365 * 86_400 * 1_000_000_000;

/// Creates a stream with three messages, each in its own log entry, and returns their positions.
async fn origin(fixture: &Fixture) -> (StreamRef, Vec<SourceSeq>) {
    let origin = fixture.create(stream("origin", &["in"])).await;
    let mut positions = Vec::new();
    for _ in 0..3 {
        fixture.send(&message("in")).await.unwrap();
        positions.push(
            fixture
                .streams
                .reads()
                .source_position(&origin, None)
                .await
                .unwrap(),
        );
    }
    (origin, positions)
}

/// Stores one message that sets the destination's forwarding position to `mark`, as an earlier incarnation of the origin would.
async fn leave_mark(destination: &StreamRef, source: StreamId, mark: SourceSeq) {
    let mut batch = StoreBatch::new(destination);
    batch.push(&Publish {
        conditions: Conditions {
            link: Some(ForwardingLink {
                source,
                previous: SourceSeq::default(),
                seq: mark,
            }),
            ..Conditions::default()
        },
        record: Record::Native(Native {
            subject: b"out",
            ..Native::default()
        }),
    });
    assert!(batch.store().await.unwrap().is_empty());
}

/// Forwards the messages at `positions` as a new leader would.
async fn forward(fixture: &Fixture, origin: &StreamRef, positions: &[SourceSeq]) {
    let copy = |seq: &SourceSeq| ForwardedMessage {
        seq: *seq,
        origin: Origin::NATS,
        subject: "out".into(),
        headers: "".into(),
        payload: "".into(),
    };
    let messages: Vec<_> = positions.iter().map(copy).collect();
    let marks = Marks::new(&fixture.streams, origin);
    let mut forwarder = Forwarder::new(Arc::clone(&fixture.routes), &marks);
    let submitted = forwarder.submit(&messages).await.unwrap();
    submitted.wait_until_stored().await.unwrap();
}

#[tokio::test]
async fn resent_copies_are_dropped() {
    let fixture = Fixture::start().await;
    let (origin, positions) = origin(&fixture).await;
    fixture.create(stream("copy", &["out"])).await;
    forward(&fixture, &origin, &positions[..2]).await;
    forward(&fixture, &origin, &positions).await;
    assert_eq!(fixture.stored("copy").await, 3);
}

#[tokio::test]
async fn mark_of_a_lost_message_drops_no_copy_whatever_its_time() {
    for (seq, lead_ns) in [(2, 1), (9, 1), (2, YEAR_NS), (9, YEAR_NS)] {
        let fixture = Fixture::start().await;
        let (origin, positions) = origin(&fixture).await;
        let copy = fixture.create(stream("copy", &["out"])).await;
        fixture.bind("out", stream("other", &["other"])).await;
        let stored_ns = positions[2].stored_ns + lead_ns;
        leave_mark(&copy, origin.id(), SourceSeq { seq, stored_ns }).await;
        for _ in 0..2 {
            forward(&fixture, &origin, &positions).await;
            assert_eq!(fixture.stored("copy").await, 1 + 3);
            assert_eq!(fixture.stored("other").await, 3);
        }
        assert_eq!(fixture.failures(), []);
    }
}

#[tokio::test]
async fn source_copies_a_recreated_origin_whatever_the_time_of_its_mark() {
    for (seq, lead_ns) in [(2, 1), (9, 1), (2, YEAR_NS)] {
        let fixture = Fixture::start().await;
        let (_, positions) = origin(&fixture).await;
        let source = StreamSource {
            name: "origin".into(),
            ..StreamSource::default()
        };
        let config = StreamConfig {
            sources: vec![source.clone()],
            ..stream("copy", &[])
        };
        let copy = fixture.create(config).await;
        let stored_ns = positions[2].stored_ns + lead_ns;
        leave_mark(&copy, source_id(&source), SourceSeq { seq, stored_ns }).await;

        let node = &fixture.routes.shared.node;
        let access = Access::start(&AuthConfig::default(), &node.accounts, 1).unwrap();
        let sources = Sources::new(node, &access);
        sources.stream_changed(&copy, fixture.streams.config(ACCOUNT, "copy").as_ref());
        let mut growth = fixture.streams.reads().watch_growth(ACCOUNT, "copy").unwrap();
        sources.open(&fixture.streams, &Handle::current());
        timeout(DEADLINE, growth.wait_for_seq(1 + 3)).await.unwrap();
        assert_eq!(fixture.stored("copy").await, 1 + 3);
        sources.close();
    }
}

#[tokio::test]
async fn checkpoint_bounds_what_is_forwarded_again() {
    let fixture = Fixture::start().await;
    let (origin, positions) = origin(&fixture).await;
    let checkpoint = Checkpoint::of_partition(&fixture.streams, &origin);
    let lost = SourceSeq {
        seq: 3,
        stored_ns: positions[2].stored_ns + 1,
    };
    assert_eq!(checkpoint.resume(positions[2]).await, Ok(4));
    assert_eq!(checkpoint.resume(lost).await, Ok(1));

    checkpoint.advance(positions[1]);
    let is_stored = async {
        while checkpoint.resume(lost).await != Ok(3) {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = checkpoint.run() => panic!("the checkpoint stopped"),
        stored = timeout(DEADLINE, is_stored) => stored.unwrap(),
    }
}
