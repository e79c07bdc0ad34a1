//! Connections that move to the runtime of the Raft groups, and back.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;
use wire_kafka::Api;
use wire_kafka::messages::ProduceResponse;

use super::client::Client;
use super::fixture::Fixture;
use super::records::{Produce, batch};

async fn start() -> (Fixture, Client, Arc<Semaphore>) {
    let fixture = Fixture::start().await;
    let mut client = fixture.connect().await;
    client.create("orders", 1).await;
    let permits = Arc::clone(&fixture.serving.front.colocation.load_full().unwrap().permits);
    assert_eq!(permits.available_permits(), 1);
    (fixture, client, permits)
}

/// Returns the partition's next offset.
async fn produce_until_colocated(client: &mut Client, permits: &Semaphore) -> i64 {
    for _ in 0..10_000 {
        let (error, offset) = Produce::default().call(client).await;
        assert_eq!(error, 0);
        if permits.available_permits() == 0 {
            return offset + 1;
        }
    }
    panic!("the connection did not move");
}

#[tokio::test]
async fn a_connection_returns_for_any_request_but_a_small_produce() {
    let (_fixture, mut client, permits) = start().await;
    produce_until_colocated(&mut client, &permits).await;
    assert_eq!(client.metadata(12, None, false).await.topics.len(), 1);
    assert_eq!(permits.available_permits(), 1);

    let next = produce_until_colocated(&mut client, &permits).await;
    let large = Produce {
        records: batch(300 << 10, 1_000),
        ..Produce::default()
    };
    assert_eq!(large.call(&mut client).await, (0, next));
    assert_eq!(permits.available_permits(), 1);
}

#[tokio::test]
async fn an_idle_or_closed_connection_frees_its_permit() {
    let (_fixture, mut client, permits) = start().await;
    let wait_for_permit = || timeout(Duration::from_secs(20), permits.acquire());
    let next = produce_until_colocated(&mut client, &permits).await;
    drop(wait_for_permit().await.unwrap());
    assert_eq!(Produce::default().call(&mut client).await, (0, next));

    produce_until_colocated(&mut client, &permits).await;
    drop(client);
    drop(wait_for_permit().await.unwrap());
}

#[tokio::test]
async fn pipelined_requests_keep_their_order_across_moves() {
    const REQUESTS: i64 = 400;
    let (_fixture, mut client, _) = start().await;
    for number in 1..=REQUESTS {
        let value_bytes = if number % 50 == 0 { 300 << 10 } else { 100 };
        let produce = Produce {
            records: batch(value_bytes, 1_000),
            ..Produce::default()
        };
        produce.send(&mut client).await;
    }
    for offset in 0..REQUESTS {
        let response: ProduceResponse = client.receive(Api::PRODUCE, Produce::default().version).await;
        let partition = &response.topics[0].partitions[0];
        assert_eq!((partition.error.0, partition.offset), (0, offset));
    }
}
