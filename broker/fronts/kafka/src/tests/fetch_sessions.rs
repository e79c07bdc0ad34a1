//! Fetch sessions, and long polls of several partitions.

use mainstem_core::config::AuthConfig;
use wire_kafka::messages::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic};
use wire_kafka::{Api, Reader, Value as _};

use super::client::Client;
use super::fixture::Fixture;
use super::records::Produce;
use crate::config::KafkaConfig;

const VERSION: i16 = 7;

/// The error code, the session ID, and each partition with its number of batches.
type Fetched = (i16, i32, Vec<(i32, usize)>);

/// Builds a Fetch request for these partitions and offsets of `orders`, without long polling.
fn request((session_id, session_epoch): (i32, i32), offsets: &[(i32, i64)]) -> FetchRequest {
    let partition = |&(partition, offset): &(i32, i64)| FetchPartition {
        partition,
        offset,
        max_bytes: i32::MAX,
        ..FetchPartition::default()
    };
    FetchRequest {
        session_id,
        session_epoch,
        topics: vec![FetchTopic {
            name: "orders".to_owned(),
            partitions: offsets.iter().map(partition).collect(),
        }],
        ..FetchRequest::default()
    }
}

async fn send(client: &mut Client, request: &FetchRequest) {
    client
        .send(Api::FETCH, VERSION, |writer| request.write(writer))
        .await;
}

async fn receive(client: &mut Client) -> Fetched {
    let partition = |reader: &mut Reader<'_>| {
        let partition = i32::read(reader)?;
        assert_eq!(i16::read(reader)?, 0);
        // Skip three offsets and an empty list of aborted transactions.
        reader.take(3 * 8 + 4)?;
        let bytes = reader.bytes()?.unwrap_or_default().len();
        Ok((partition, bytes / Produce::default().records.len()))
    };
    let received = client.receive_with(Api::FETCH, VERSION, |reader| {
        i32::read(reader).unwrap();
        let (error, session) = (i16::read(reader).unwrap(), i32::read(reader).unwrap());
        let topics = reader.list(|reader| {
            reader.string()?;
            Ok(reader.list(partition)?.unwrap())
        });
        (error, session, topics.unwrap().unwrap().concat())
    });
    received.await
}

async fn fetch(client: &mut Client, request: &FetchRequest) -> Fetched {
    send(client, request).await;
    receive(client).await
}

async fn produce(client: &mut Client, partition: i32) {
    let produce = Produce {
        partition,
        ..Produce::default()
    };
    assert_eq!(produce.call(client).await.0, 0);
}

/// Returns a broker whose topic `orders` has three empty partitions, a client, and the ID of a fetch session for all three.
async fn with_session() -> (Fixture, Client, i32) {
    let fixture = Fixture::start_with(KafkaConfig::default(), &AuthConfig::default()).await;
    let mut client = fixture.connect().await;
    client.create("orders", 3).await;
    let (error, id, partitions) =
        fetch(&mut client, &request((0, 0), &[(0, 0), (1, 0), (2, 0), (1, 9)])).await;
    assert_eq!((error, partitions), (0, vec![(0, 0), (1, 0), (2, 0)]));
    assert!(id > 0);
    (fixture, client, id)
}

#[tokio::test]
async fn a_session_remembers_offsets_and_omits_partitions_without_news() {
    let (_fixture, mut client, id) = with_session().await;
    assert_eq!(fetch(&mut client, &request((id, 1), &[])).await, (0, id, vec![]));
    produce(&mut client, 1).await;
    assert_eq!(
        fetch(&mut client, &request((id, 2), &[])).await,
        (0, id, vec![(1, 1)])
    );
    assert_eq!(
        fetch(&mut client, &request((id, 3), &[(1, 1)])).await,
        (0, id, vec![])
    );

    produce(&mut client, 2).await;
    let mut forgetting = request((id, 4), &[]);
    forgetting.forgotten.push(ForgottenTopic {
        name: "orders".to_owned(),
        partitions: vec![2],
    });
    assert_eq!(fetch(&mut client, &forgetting).await, (0, id, vec![]));
    assert_eq!(
        fetch(&mut client, &request((id, 5), &[(2, 1)])).await,
        (0, id, vec![(2, 0)])
    );
}

#[tokio::test]
async fn a_wrong_epoch_or_a_foreign_or_closed_session_is_an_error() {
    let (fixture, mut client, id) = with_session().await;
    assert_eq!(fetch(&mut client, &request((id, 2), &[])).await, (71, 0, vec![]));
    assert_eq!(
        fetch(&mut fixture.connect().await, &request((id, 1), &[])).await,
        (70, 0, vec![])
    );
    assert_eq!(
        fetch(&mut client, &request((0, -1), &[(0, 0)])).await,
        (0, 0, vec![(0, 0)])
    );
    assert_eq!(fetch(&mut client, &request((id, 1), &[])).await, (0, id, vec![]));
    assert_eq!(fetch(&mut client, &request((id, -1), &[])).await, (0, 0, vec![]));
    assert_eq!(fetch(&mut client, &request((id, 2), &[])).await, (70, 0, vec![]));
}

#[tokio::test]
async fn partitions_of_a_session_take_turns_in_small_responses() {
    let (_fixture, mut client, id) = with_session().await;
    for partition in 0..3 {
        produce(&mut client, partition).await;
    }
    for epoch in 1..=4 {
        let mut request = request((id, epoch), &[]);
        request.max_bytes = 1;
        let (_, _, mut partitions) = fetch(&mut client, &request).await;
        partitions.retain(|(_, batches)| *batches > 0);
        assert_eq!(partitions, [((epoch - 1) % 3, 1)]);
    }
}

#[tokio::test]
async fn a_long_poll_returns_the_records_of_all_its_passes() {
    let (fixture, mut client, id) = with_session().await;
    let mut producer = fixture.connect().await;
    produce(&mut producer, 2).await;
    let mut waiting = request((id, 1), &[]);
    waiting.max_wait_ms = 300_000;
    waiting.min_bytes = 4 * Produce::default().records.len() as i32;
    send(&mut client, &waiting).await;
    for partition in [0, 0, 1] {
        produce(&mut producer, partition).await;
    }
    assert_eq!(receive(&mut client).await, (0, id, vec![(0, 2), (1, 1), (2, 1)]));

    // A fetch that cannot reach `min_bytes` returns after `max_wait_ms`.
    (waiting.session_epoch, waiting.max_wait_ms, waiting.min_bytes) = (2, 10, i32::MAX);
    assert_eq!(
        fetch(&mut client, &waiting).await,
        (0, id, vec![(0, 2), (1, 1), (2, 1)])
    );
}
