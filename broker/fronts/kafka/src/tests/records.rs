//! Producing, fetching and offsets.

use mainstem_core::config::AuthConfig;
use wire_kafka::messages::{
    FetchPartition, FetchRequest, FetchTopic, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopic, ProduceResponse,
};
use wire_kafka::{Api, BatchBuilder, Reader, RecordContents, Value as _};

use super::client::Client;
use super::fixture::Fixture;
use crate::config::KafkaConfig;

/// A batch of one record.
pub(super) fn batch(value_bytes: usize, timestamp_ms: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new(0);
    builder.push(
        0,
        &RecordContents {
            timestamp_ms,
            key: None,
            value: Some(&vec![b'x'; value_bytes]),
            headers: &[],
        },
    );
    builder.finish()
}

/// A Produce request for one partition.
pub(super) struct Produce {
    pub(super) version: i16,
    pub(super) acks: i16,
    pub(super) topic: &'static str,
    pub(super) partition: i32,
    pub(super) records: Vec<u8>,
}

impl Default for Produce {
    fn default() -> Self {
        Self {
            version: 9,
            acks: -1,
            topic: "orders",
            partition: 0,
            records: batch(100, 1_000),
        }
    }
}

impl Produce {
    pub(super) async fn send(&self, client: &mut Client) {
        let sent = client.send(Api::PRODUCE, self.version, |writer| {
            if self.version >= 3 {
                writer.string(None);
            }
            self.acks.write(writer);
            20_000_i32.write(writer);
            writer.list(Some(&[self.topic]), |writer, topic| {
                writer.string(Some(topic));
                writer.list(Some(&[self.partition]), |writer, partition| {
                    partition.write(writer);
                    writer.bytes(Some(&self.records));
                    writer.end();
                });
                writer.end();
            });
            writer.end();
        });
        sent.await;
    }

    /// Sends the Produce request, and returns the response's error code and offset.
    pub(super) async fn call(&self, client: &mut Client) -> (i16, i64) {
        self.send(client).await;
        let response: ProduceResponse = client.receive(Api::PRODUCE, self.version).await;
        let partition = &response.topics[0].partitions[0];
        (partition.error.0, partition.offset)
    }
}

/// A request for partition 0 of `orders` that waits for one byte, for longer than the client's deadline.
pub(super) fn fetch_from(offset: i64) -> FetchRequest {
    let partition = FetchPartition {
        offset,
        max_bytes: i32::MAX,
        ..FetchPartition::default()
    };
    FetchRequest {
        replica_id: -1,
        max_wait_ms: 300_000,
        min_bytes: 1,
        topics: vec![FetchTopic {
            name: "orders".to_owned(),
            partitions: vec![partition],
        }],
        ..FetchRequest::default()
    }
}

async fn send_fetch(client: &mut Client, request: &FetchRequest) {
    client.send(Api::FETCH, 4, |writer| request.write(writer)).await;
}

/// Returns each partition's error code, and the size of its records.
async fn receive_fetch(client: &mut Client) -> Vec<(i16, usize)> {
    let partition = |reader: &mut Reader<'_>| {
        i32::read(reader)?;
        let error = i16::read(reader)?;
        // Skip the high watermark, the last stable offset and an empty list of aborted transactions.
        reader.take(8 + 8 + 4)?;
        Ok((error, reader.bytes()?.unwrap_or_default().len()))
    };
    let received = client.receive_with(Api::FETCH, 4, |reader| {
        i32::read(reader).unwrap();
        let topics = reader.list(|reader| {
            reader.string()?;
            Ok(reader.list(partition)?.unwrap())
        });
        topics.unwrap().unwrap().concat()
    });
    received.await
}

async fn fetch(client: &mut Client, request: &FetchRequest) -> Vec<(i16, usize)> {
    send_fetch(client, request).await;
    receive_fetch(client).await
}

/// A broker with the empty topic `orders`, and a client.
async fn with_orders(config: KafkaConfig) -> (Fixture, Client) {
    let fixture = Fixture::start_with(config, &AuthConfig::default()).await;
    let mut client = fixture.connect().await;
    client.create("orders", 1).await;
    (fixture, client)
}

#[tokio::test]
async fn a_refused_batch_gets_kafkas_error_code_and_no_offset() {
    let (_fixture, mut client) = with_orders(KafkaConfig {
        max_batch_bytes: 1_000,
        ..KafkaConfig::default()
    })
    .await;
    let mut corrupt = batch(100, 1_000);
    *corrupt.last_mut().unwrap() ^= 1;
    for (produce, error) in [
        (
            Produce {
                records: corrupt,
                ..Produce::default()
            },
            2,
        ),
        (
            Produce {
                topic: "missing",
                ..Produce::default()
            },
            3,
        ),
        (
            Produce {
                partition: 1,
                ..Produce::default()
            },
            3,
        ),
        (
            Produce {
                records: batch(1_000, 1_000),
                ..Produce::default()
            },
            10,
        ),
        (
            Produce {
                acks: 2,
                ..Produce::default()
            },
            21,
        ),
        (
            Produce {
                version: 2,
                ..Produce::default()
            },
            35,
        ),
    ] {
        assert_eq!(produce.call(&mut client).await, (error, -1));
    }
    assert_eq!(Produce::default().call(&mut client).await, (0, 0));
}

#[tokio::test]
async fn acks_0_gets_no_response_and_a_failure_closes_the_connection() {
    let (_fixture, mut client) = with_orders(KafkaConfig::default()).await;
    Produce {
        acks: 0,
        ..Produce::default()
    }
    .send(&mut client)
    .await;
    assert_eq!(Produce::default().call(&mut client).await, (0, 1));
    Produce {
        acks: 0,
        topic: "missing",
        ..Produce::default()
    }
    .send(&mut client)
    .await;
    assert_eq!(client.read_frame().await, None);
}

#[tokio::test]
async fn producing_and_fetching_need_their_own_permissions() {
    let fixture = Fixture::start_with_users().await;
    let mut writer = fixture.log_in("writer").await;
    let mut reader = fixture.log_in("reader").await;
    writer.create("orders", 1).await;
    let produce = Produce::default();
    assert_eq!(produce.call(&mut reader).await, (29, -1));
    assert_eq!(produce.call(&mut writer).await, (0, 0));
    assert_eq!(fetch(&mut writer, &fetch_from(0)).await, [(29, 0)]);
    assert_eq!(
        fetch(&mut reader, &fetch_from(0)).await,
        [(0, produce.records.len())]
    );
}

#[tokio::test]
async fn a_fetch_keeps_to_the_lowest_limit_but_returns_at_least_one_batch() {
    let produce = Produce::default();
    let size = produce.records.len();
    let (_fixture, mut client) = with_orders(KafkaConfig {
        max_fetch_bytes: 3 * size,
        ..KafkaConfig::default()
    })
    .await;
    for offset in 0..5 {
        assert_eq!(produce.call(&mut client).await, (0, offset));
    }
    let two = 2 * size as i32;
    for (total_limit, partition_limit, batches) in [
        (i32::MAX, i32::MAX, 3),
        (two, i32::MAX, 2),
        (i32::MAX, two, 2),
        (1, 1, 1),
    ] {
        let mut request = fetch_from(0);
        request.max_bytes = total_limit;
        request.topics[0].partitions[0].max_bytes = partition_limit;
        assert_eq!(
            fetch(&mut client, &request).await,
            [(0, batches * size)],
            "{total_limit} {partition_limit}"
        );
    }
}

#[tokio::test]
async fn a_fetch_at_the_end_waits_for_a_record_and_one_beyond_it_fails_at_once() {
    let (fixture, mut consumer) = with_orders(KafkaConfig::default()).await;
    assert_eq!(fetch(&mut consumer, &fetch_from(1)).await, [(1, 0)]);
    send_fetch(&mut consumer, &fetch_from(0)).await;
    let produce = Produce::default();
    assert_eq!(produce.call(&mut fixture.connect().await).await, (0, 0));
    assert_eq!(receive_fetch(&mut consumer).await, [(0, produce.records.len())]);
}

#[tokio::test]
async fn list_offsets_finds_the_ends_and_timestamps() {
    let (_fixture, mut client) = with_orders(KafkaConfig::default()).await;
    for timestamp_ms in [1_000, 3_000, 2_000] {
        let produce = Produce {
            records: batch(1, timestamp_ms),
            ..Produce::default()
        };
        assert_eq!(produce.call(&mut client).await.0, 0);
    }
    // -1 is the latest offset, -2 the earliest, and -3 that of the highest timestamp.
    for (timestamp_ms, offset) in [(-1, 3), (-2, 0), (-3, 1), (1_000, 0), (1_001, 1), (3_001, -1)] {
        let partition = ListOffsetsPartition {
            timestamp_ms,
            ..ListOffsetsPartition::default()
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            isolation_level: 0,
            topics: vec![ListOffsetsTopic {
                name: "orders".to_owned(),
                partitions: vec![partition],
            }],
        };
        let response: ListOffsetsResponse = client.call(Api::LIST_OFFSETS, 7, &request).await;
        let found = &response.topics[0].partitions[0];
        assert_eq!((found.error.0, found.offset), (0, offset), "{timestamp_ms}");
    }
}
