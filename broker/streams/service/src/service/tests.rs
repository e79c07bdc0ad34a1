//! Tests of the service on a standalone node, including recovery from a crash between a metadata change and its data change.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_storage::{Storage, StorageError};

use super::start::ServiceParts;
use crate::Streams;
use crate::command::{Command, ConsumerId, StreamId};
use crate::config::{AckPolicy, ConsumerConfig, StreamConfig};
use crate::error::Error;
use crate::events::{Advisory, Delivery, DeliveryCapacity, FrontId, Published, Status, StreamEvents, Target};
use crate::handle::ConsumerRef;
use crate::meta::{MetaCommand, StreamRecord};
use crate::options::Options;
use crate::trusted_time::TrustedClock;
use crate::types::{Action, ConsumerInput, InfoOptions};

const ACCOUNT: &str = "A";
const TIMEOUT: Duration = Duration::from_secs(20);

/// Ignores all events.
struct NoEvents;

impl StreamEvents for NoEvents {
    fn deliver(
        &self,
        _to: &Target,
        _consumer: &ConsumerRef,
        _deliveries: &[Delivery<'_>],
    ) -> DeliveryCapacity {
        DeliveryCapacity::Available
    }

    fn send_status(&self, _to: &Target, _consumer: &ConsumerRef, _status: &Status) {}

    fn added_bytes(&self, _consumer: &ConsumerRef, _delivery: &Delivery<'_>) -> isize {
        0
    }

    fn has_interest(&self, _account: &str, _subject: &[u8]) -> bool {
        false
    }

    fn on_published(
        &self,
        _front: FrontId,
        _account: &str,
        _outcomes: &mut dyn Iterator<Item = Published<'_>>,
    ) {
    }

    fn on_ack_committed(&self, _account: &str, _reply: Bytes) {}

    fn forward_to_leader(&self, _consumer: &ConsumerRef, _message: ConsumerInput) {}

    fn publish_advisory(&self, _account: &str, _advisory: Advisory) {}
}

/// Opens the store, retrying while the tasks of a stopped service still hold its lock.
async fn open(dir: &Path) -> Storage {
    let options = mainstem_storage::Options {
        min_free_bytes: 0,
        ballast_bytes: 0,
        ..mainstem_storage::Options::default()
    };
    loop {
        match Storage::open(dir, options.clone()) {
            Err(StorageError::Locked(_)) => tokio::time::sleep(Duration::from_millis(2)).await,
            opened => return opened.unwrap(),
        }
    }
}

async fn start(dir: &Path) -> (Storage, Arc<Streams>) {
    let storage = tokio::time::timeout(TIMEOUT, open(dir)).await.unwrap();
    let streams = Streams::start(ServiceParts {
        log: Arc::clone(&storage.log),
        state: Arc::clone(&storage.state),
        options: Options::default(),
        events: Arc::new(NoEvents),
        clock: TrustedClock::system(),
        cluster: None,
    })
    .await
    .unwrap();
    (storage, streams)
}

fn config(name: &str) -> StreamConfig {
    StreamConfig {
        name: name.into(),
        subjects: vec![format!("{name}.>").into()],
        ..StreamConfig::default()
    }
}

/// Copies a recorded configuration under another name.
fn config_like(like: &StreamRecord, name: &str) -> StreamConfig {
    StreamConfig {
        name: name.into(),
        subjects: vec![format!("{name}.>").into()],
        ..(*like.config).clone()
    }
}

async fn create(streams: &Streams, name: &str) -> Arc<StreamRecord> {
    streams.create_stream(ACCOUNT, config(name), false).await.unwrap();
    streams.locate(ACCOUNT, name).unwrap().0
}

#[tokio::test]
async fn startup_reconciles_data_with_metadata() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, streams) = start(dir.path()).await;
    let changed = create(&streams, "changed").await;
    let deleted = create(&streams, "deleted").await;
    // Change only the metadata, as if each operation had crashed before reaching the data group.
    let created = MetaCommand::Create {
        account: ACCOUNT.into(),
        group: changed.group,
        created_ns: 1,
        max_streams: -1,
        config: config_like(&changed, "created"),
    };
    streams.change_metadata(&created).await.unwrap();
    let mut smaller = config_like(&changed, "changed");
    smaller.max_msgs = 7;
    let update = MetaCommand::Update {
        id: changed.id,
        config: smaller,
    };
    streams.change_metadata(&update).await.unwrap();
    let delete = MetaCommand::Delete { id: deleted.id };
    streams.change_metadata(&delete).await.unwrap();
    let replica = streams.replica_for(&changed).unwrap();
    let orphan = Command::CreateStream {
        stream: StreamId(999),
        account: ACCOUNT.into(),
        config: config_like(&changed, "nameless"),
    };
    replica.proposals.call(&orphan).await.unwrap();
    streams.shutdown().await;
    drop((replica, streams));
    storage.close().unwrap();

    let (_storage, streams) = start(dir.path()).await;
    for name in ["created", "changed"] {
        let info = streams.stream_info(ACCOUNT, name, &InfoOptions::default()).await;
        assert!(info.is_ok(), "{name}: {info:?}");
    }
    let replica = streams.replica_for(&changed).unwrap();
    let stored = replica.machine.with(|view| {
        let mut stored: Vec<_> = view
            .streams()
            .map(|stream| (stream.config.name.to_string(), stream.config.max_msgs))
            .collect();
        stored.sort();
        stored
    });
    assert_eq!(stored, [("changed".to_owned(), 7), ("created".to_owned(), -1)]);
    let gone = streams
        .stream_info(ACCOUNT, "deleted", &InfoOptions::default())
        .await;
    assert_eq!(gone.map(drop), Err(Error::StreamNotFound));
    // The names and subjects of the removed streams can be reused.
    for name in ["deleted", "nameless"] {
        create(&streams, name).await;
    }
    streams.shutdown().await;
}

/// Creates and activates a consumer. Returns its ID and configuration.
async fn create_consumer(
    streams: &Streams,
    stream: &StreamRecord,
    name: &str,
) -> (ConsumerId, ConsumerConfig) {
    let config = ConsumerConfig {
        durable: name.into(),
        ack_policy: AckPolicy::Explicit,
        ..ConsumerConfig::default()
    };
    let created = streams
        .consumers()
        .create(ACCOUNT, &stream.config.name, config, Action::Create, false);
    created.await.unwrap();
    streams.replica_for(stream).unwrap().machine.with(|view| {
        let consumer = view.stream(stream.id).unwrap().consumer_named(name).unwrap();
        (consumer.id, (*consumer.config).clone())
    })
}

#[tokio::test]
async fn consumer_ids_are_not_reused_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut ids = Vec::new();
    // After a restart, a node knows as little about deleted consumers' IDs as a new leader would.
    for _ in 0..2 {
        let (storage, streams) = start(dir.path()).await;
        let stream = create(&streams, "S").await;
        ids.push(create_consumer(&streams, &stream, "c").await.0);
        streams.consumers().delete(ACCOUNT, "S", "c").await.unwrap();
        streams.shutdown().await;
        drop(streams);
        storage.close().unwrap();
    }
    assert_ne!(ids[0], ids[1]);
}

#[tokio::test]
async fn active_consumer_picks_up_an_update_that_bypassed_the_engine() {
    let dir = tempfile::tempdir().unwrap();
    let (_storage, streams) = start(dir.path()).await;
    let stream = create(&streams, "S").await;
    let (consumer, before) = create_consumer(&streams, &stream, "c").await;
    // Bypass the engine, as a command from a former leader does.
    let changed = Command::UpdateConsumer {
        stream: stream.id,
        consumer,
        config: ConsumerConfig {
            description: "changed".into(),
            ..before
        },
    };
    let replica = streams.replica_for(&stream).unwrap();
    replica.proposals.call(&changed).await.unwrap();
    let follows = async {
        loop {
            let info = streams.consumers().info(ACCOUNT, "S", "c").await.unwrap();
            if &*info.config.description == "changed" {
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, follows).await.unwrap();
    drop(replica);
    streams.shutdown().await;
}

#[tokio::test]
async fn a_conditional_update_does_not_revert_another() {
    let dir = tempfile::tempdir().unwrap();
    let (_storage, streams) = start(dir.path()).await;
    let before = create(&streams, "s").await;
    let update = |max_msgs| MetaCommand::UpdateIf {
        id: before.id,
        expected: Box::new(StreamConfig::clone(&before.config)),
        config: StreamConfig {
            max_msgs,
            ..StreamConfig::clone(&before.config)
        },
    };
    streams.change_metadata(&update(7)).await.unwrap();
    assert!(streams.change_metadata(&update(8)).await.is_err());
    assert_eq!(streams.locate(ACCOUNT, "s").unwrap().0.config.max_msgs, 7);
}

#[tokio::test]
async fn a_cancelled_deletion_cannot_commit() {
    let dir = tempfile::tempdir().unwrap();
    let (_storage, streams) = start(dir.path()).await;
    create(&streams, "s").await;
    let stream = streams.find(ACCOUNT, "s").unwrap();
    let cancelled = streams.prepare_deletion(&stream).await.unwrap();
    streams.cancel_deletion(&stream).await.unwrap();
    assert_eq!(
        streams.commit_deletion(cancelled).await,
        Err(crate::Error::NotAvailable)
    );
    let intent = streams.prepare_deletion(&stream).await.unwrap();
    streams.commit_deletion(intent).await.unwrap();
    assert_eq!(
        streams.cancel_deletion(&stream).await,
        Err(crate::Error::StreamNotFound)
    );
}
