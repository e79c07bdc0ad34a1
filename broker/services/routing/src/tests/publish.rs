//! Tests of what each destination stores for a publish, and of the response to the publisher.

use mainstem_core::config::{AccountConfig, ExportConfig, ImportConfig, ShareKind};
use mainstem_core::{Injection, Tap};
use mainstem_streams::config::{Discard, Storage, StreamConfig};
use mainstem_streams::{AccountLimits, Error};

use super::fixture::{ACCOUNT, Fixture, Refusing, message, stream};
use crate::capture::StreamTap;
use crate::outcomes::SUCCESS;
use crate::{Committed, Copies, Message};

/// A node whose stream `ORDERS` captures `orders`.
async fn with_orders() -> Fixture {
    let fixture = Fixture::start().await;
    fixture.create(stream("ORDERS", &["orders"])).await;
    fixture
}

/// Routes `orders` to the queue `full`, and fills it with a message that `ORDERS` also stores.
async fn bind_full_queue(fixture: &Fixture) {
    let config = StreamConfig {
        max_msgs: 1,
        discard: Discard::New,
        ..stream("full", &[])
    };
    fixture.bind("orders", config).await;
    assert_eq!(fixture.publish(&message("orders")).await, Some(Ok(SUCCESS)));
}

#[tokio::test]
async fn all_destinations_have_a_message_when_it_is_acknowledged() {
    let fixture = with_orders().await;
    fixture.bind("orders", stream("one", &[])).await;
    fixture.bind("*", stream("two", &[])).await;
    assert_eq!(fixture.publish(&message("orders")).await, Some(Ok(SUCCESS)));
    for name in ["ORDERS", "one", "two"] {
        assert_eq!(fixture.stored(name).await, 1, "{name}");
    }
}

#[tokio::test]
async fn a_message_without_a_destination_is_not_a_failure() {
    let fixture = with_orders().await;
    assert_eq!(fixture.publish(&message("other")).await, None);
    assert_eq!(fixture.send(&message("other")).await, Ok(()));
    assert_eq!(fixture.stored("ORDERS").await, 0);
}

#[tokio::test]
async fn a_repeated_id_is_stored_once_in_each_destination() {
    let fixture = with_orders().await;
    let sent = Message {
        id: b"1",
        ..message("orders")
    };
    let is_duplicate = async || fixture.publish(&sent).await.unwrap().unwrap().duplicate;
    assert!(!is_duplicate().await);
    fixture.bind("orders", stream("late", &[])).await;
    assert!(!is_duplicate().await, "one destination has not seen it");
    assert!(is_duplicate().await);
    assert_eq!(fixture.stored("ORDERS").await, 1);
    assert_eq!(fixture.stored("late").await, 1);
}

#[tokio::test]
async fn a_full_destination_fails_the_publish_although_others_store_it() {
    let fixture = with_orders().await;
    bind_full_queue(&fixture).await;
    let outcome = fixture.publish(&message("orders")).await;
    assert!(matches!(outcome, Some(Err(Error::StoreFailed(_)))), "{outcome:?}");
    assert_eq!(fixture.stored("ORDERS").await, 2);
    assert_eq!(fixture.failures(), [("full", 1)]);
}

#[tokio::test]
async fn a_retry_skips_the_destinations_that_have_the_message() {
    let fixture = with_orders().await;
    bind_full_queue(&fixture).await;
    let copies = Copies::default();
    let sent = Message {
        copies: Some(&copies),
        ..message("orders")
    };
    for _ in 0..2 {
        assert!(fixture.publish(&sent).await.unwrap().is_err());
        assert_eq!(fixture.stored("ORDERS").await, 2);
    }
    let orders = fixture.streams.find(ACCOUNT, "ORDERS").unwrap();
    assert_eq!(copies.committed(), Committed::Streams(vec![orders.id()]));
}

#[tokio::test]
async fn a_client_whose_message_is_invalid_stores_it_nowhere() {
    let fixture = with_orders().await;
    fixture.route("schema", "orders", Refusing(Error::SchemaViolation));
    assert_eq!(
        fixture.publish(&message("orders")).await,
        Some(Err(Error::SchemaViolation))
    );
    assert_eq!(fixture.stored("ORDERS").await, 0);
}

#[tokio::test]
async fn the_broker_skips_destinations_that_can_never_take_its_message() {
    let fixture = with_orders().await;
    fixture.route("schema", "orders", Refusing(Error::SchemaViolation));
    fixture
        .bind(
            "orders",
            StreamConfig {
                max_msg_size: 4,
                ..stream("small", &[])
            },
        )
        .await;
    assert_eq!(fixture.send(&message("orders")).await, Ok(()));
    assert_eq!(fixture.stored("ORDERS").await, 1);
    assert_eq!(fixture.failures(), [("too_large", 1), ("refused", 1)]);
}

#[tokio::test]
async fn an_unavailable_destination_is_not_skipped_along_with_an_invalid_one() {
    let fixture = with_orders().await;
    fixture.route("schema", "orders", Refusing(Error::SchemaViolation));
    fixture.route("down", "orders", Refusing(Error::NotAvailable));
    assert_eq!(fixture.send(&message("orders")).await, Err(Error::NotAvailable));
    assert_eq!(fixture.stored("ORDERS").await, 0);
}

#[tokio::test]
async fn a_message_that_will_be_quarantined_reaches_the_other_destinations() {
    let fixture = with_orders().await;
    fixture.route("schema", "orders", Refusing(Error::SchemaViolation));
    let sent = Message {
        may_quarantine: true,
        ..message("orders")
    };
    assert_eq!(fixture.publish(&sent).await, Some(Err(Error::SchemaViolation)));
    assert_eq!(fixture.stored("ORDERS").await, 1);
}

#[tokio::test]
async fn a_route_to_a_deleted_stream_does_not_fail_the_publish() {
    let fixture = with_orders().await;
    fixture.bind("orders", stream("gone", &[])).await;
    fixture.streams.delete_stream(ACCOUNT, "gone").await.unwrap();
    assert_eq!(fixture.publish(&message("orders")).await, Some(Ok(SUCCESS)));
    assert!(fixture.failures().is_empty());
}

#[tokio::test]
async fn a_flood_from_another_account_leaves_room_for_acknowledged_publishes() {
    let fixture = Fixture::start().await;
    fixture.bind("jobs", stream("queue", &[])).await;
    assert_eq!(fixture.publish(&message("jobs")).await, Some(Ok(SUCCESS)));
    let exporter = AccountConfig {
        name: ACCOUNT.into(),
        exports: vec![ExportConfig {
            kind: ShareKind::Service,
            subject: "jobs".into(),
            ..ExportConfig::default()
        }],
        ..AccountConfig::default()
    };
    let importer = AccountConfig {
        name: "B".into(),
        imports: vec![ImportConfig {
            kind: ShareKind::Service,
            account: ACCOUNT.into(),
            subject: "jobs".into(),
            ..ImportConfig::default()
        }],
        ..AccountConfig::default()
    };
    let node = &fixture.routes.shared.node;
    node.accounts.configure(&[exporter, importer]);
    let hop = &node.accounts.get_or_create("B").service_hops(b"jobs", None)[0];
    while fixture.routes.held.is_active() {
        tokio::task::yield_now().await;
    }
    // The flood stays queued during this loop, because the single-threaded runtime cannot run the Raft proposer.
    let payload = vec![0; 1 << 20];
    for _ in 0..80 {
        let mut injection = Injection::new(&hop.account).for_request(hop).with_storing_taps();
        injection.push(b"jobs", b"jobs", b"", b"", &payload);
        node.inject(injection);
    }
    assert_eq!(fixture.publish(&message("jobs")).await, Some(Ok(SUCCESS)));
    let dropped: u64 = hop.account.drops().iter().map(|(_, count)| count).sum();
    assert!(dropped > 0);
    assert_eq!(fixture.stored("queue").await + dropped, 82);
}

#[tokio::test]
async fn an_overdue_growth_check_pauses_publishers_but_drops_no_import() {
    let fixture = Fixture::start().await;
    let limits = AccountLimits {
        max_memory_bytes: 1 << 20,
        ..AccountLimits::default()
    };
    fixture.streams.set_account_limits(limits, &[]);
    let config = StreamConfig {
        storage: Storage::Memory,
        ..stream("$QUEUE_jobs", &[])
    };
    let queue = fixture.bind("jobs", config).await;
    let tap = StreamTap::new(&fixture.routes, &queue);
    fixture.streams.check_memory_growth(|| ());
    let large = Message {
        payload: &[0; 300 << 10],
        ..message("jobs")
    };
    assert_eq!(fixture.publish(&large).await, Some(Ok(SUCCESS)));
    assert!(queue.is_full() && tap.is_full());

    assert!(!tap.is_behind());
    let imported = Message {
        skips_full_streams: true,
        ..message("jobs")
    };
    assert_eq!(fixture.publish(&imported).await, Some(Ok(SUCCESS)));
    assert_eq!(fixture.stored(queue.name()).await, 2);

    fixture.streams.check_memory_growth(|| ());
    assert!(!queue.is_full() && !tap.is_full());
    queue.hold_publishers(true);
    assert!(tap.is_behind());
    assert_eq!(fixture.publish(&imported).await, None);
}
