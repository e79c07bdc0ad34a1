//! Tests of the service on a standalone node, including recovery from a crash between a metadata change and its data change.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_storage::{Storage, StorageError};

use super::start::Parts;
use crate::Streams;
use crate::clock::SystemClock;
use crate::command::{Command, ConsumerId, StreamId};
use crate::config::{AckPolicy, ConsumerConfig, StreamConfig};
use crate::error::Error;
use crate::handle::ConsumerRef;
use crate::meta::{MetaCommand, Placed};
use crate::options::Options;
use crate::outlet::{Advisory, Delivery, FrontId, Outlet, Published, Room, Status, Target};
use crate::types::{Action, InfoOptions, Said};

const ACCOUNT: &str = "A";
const PATIENCE: Duration = Duration::from_secs(20);

/// Ignores all events.
struct Nobody;

impl Outlet for Nobody {
    fn deliver(&self, _to: &Target, _consumer: &ConsumerRef, _deliveries: &[Delivery<'_>]) -> Room {
        Room::More
    }

    fn status(&self, _to: &Target, _consumer: &ConsumerRef, _status: &Status) {}

    fn added_bytes(&self, _consumer: &ConsumerRef, _delivery: &Delivery<'_>) -> isize {
        0
    }

    fn has_interest(&self, _account: &str, _subject: &[u8]) -> bool {
        false
    }

    fn published(&self, _front: FrontId, _account: &str, _outcomes: &mut dyn Iterator<Item = Published<'_>>) {
    }

    fn confirmed(&self, _account: &str, _reply: Bytes) {}

    fn pass_on(&self, _consumer: &ConsumerRef, _said: Said) {}

    fn advisory(&self, _account: &str, _advisory: Advisory) {}
}

/// Opens the store, retrying while the tasks of a stopped service still hold its lock.
async fn open(folder: &Path) -> Storage {
    let options = mainstem_storage::Options {
        mark_bytes: 0,
        ballast_bytes: 0,
        ..mainstem_storage::Options::default()
    };
    loop {
        match Storage::open(folder, options.clone()) {
            Err(StorageError::Locked(_)) => tokio::time::sleep(Duration::from_millis(2)).await,
            opened => return opened.unwrap(),
        }
    }
}

async fn start(folder: &Path) -> (Storage, Arc<Streams>) {
    let storage = tokio::time::timeout(PATIENCE, open(folder)).await.unwrap();
    let streams = Streams::start(Parts {
        log: Arc::clone(&storage.log),
        state: Arc::clone(&storage.state),
        options: Options::default(),
        outlet: Arc::new(Nobody),
        clock: Arc::new(SystemClock::new()),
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
fn named(like: &Placed, name: &str) -> StreamConfig {
    StreamConfig {
        name: name.into(),
        subjects: vec![format!("{name}.>").into()],
        ..(*like.config).clone()
    }
}

async fn create(streams: &Streams, name: &str) -> Arc<Placed> {
    streams.create_stream(ACCOUNT, config(name), false).await.unwrap();
    streams.locate(ACCOUNT, name).unwrap().0
}

#[tokio::test]
async fn a_start_makes_names_and_data_agree() {
    let folder = tempfile::tempdir().unwrap();
    let (storage, streams) = start(folder.path()).await;
    let (changed, deleted) = (
        create(&streams, "changed").await,
        create(&streams, "deleted").await,
    );
    // Change only the metadata, as if each operation had crashed before reaching the data group.
    let created = MetaCommand::Create {
        account: ACCOUNT.into(),
        group: changed.group,
        created_ns: 1,
        max_streams: -1,
        config: named(&changed, "created"),
    };
    streams.change_names(&created).await.unwrap();
    let mut smaller = named(&changed, "changed");
    smaller.max_msgs = 7;
    let update = MetaCommand::Update {
        id: changed.id,
        config: smaller,
    };
    streams.change_names(&update).await.unwrap();
    let delete = MetaCommand::Delete { id: deleted.id };
    streams.change_names(&delete).await.unwrap();
    let lane = streams.lane_of(&changed).unwrap();
    let nameless = Command::CreateStream {
        stream: StreamId(999),
        account: ACCOUNT.into(),
        config: named(&changed, "nameless"),
    };
    lane.door.call(&nameless).await.unwrap();
    streams.shutdown().await;
    drop((lane, streams));
    storage.close().unwrap();

    let (_storage, streams) = start(folder.path()).await;
    for name in ["created", "changed"] {
        let info = streams.stream_info(ACCOUNT, name, &InfoOptions::default()).await;
        assert!(info.is_ok(), "{name}: {info:?}");
    }
    let lane = streams.lane_of(&changed).unwrap();
    let held = lane.machine.with(|view| {
        let mut held: Vec<_> = view
            .streams()
            .map(|stream| (stream.config.name.to_string(), stream.config.max_msgs))
            .collect();
        held.sort();
        held
    });
    assert_eq!(held, [("changed".to_owned(), 7), ("created".to_owned(), -1)]);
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
async fn create_consumer(streams: &Streams, stream: &Placed, name: &str) -> (ConsumerId, ConsumerConfig) {
    let config = ConsumerConfig {
        durable: name.into(),
        ack_policy: AckPolicy::Explicit,
        ..ConsumerConfig::default()
    };
    let created = streams.create_consumer(ACCOUNT, &stream.config.name, config, Action::Create, false);
    created.await.unwrap();
    streams.lane_of(stream).unwrap().machine.with(|view| {
        let consumer = view.stream(stream.id).unwrap().consumer_named(name).unwrap();
        (consumer.id, (*consumer.config).clone())
    })
}

#[tokio::test]
async fn who_knows_nothing_of_a_consumer_does_not_give_its_number_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut numbers = Vec::new();
    // After a restart, a node knows as little about deleted consumers' IDs as a new leader would.
    for _ in 0..2 {
        let (storage, streams) = start(folder.path()).await;
        let stream = create(&streams, "S").await;
        numbers.push(create_consumer(&streams, &stream, "c").await.0);
        streams.delete_consumer(ACCOUNT, "S", "c").await.unwrap();
        streams.shutdown().await;
        drop(streams);
        storage.close().unwrap();
    }
    assert_ne!(numbers[0], numbers[1]);
}

#[tokio::test]
async fn a_consumer_in_use_follows_a_change_that_came_another_way() {
    let folder = tempfile::tempdir().unwrap();
    let (_storage, streams) = start(folder.path()).await;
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
    let lane = streams.lane_of(&stream).unwrap();
    lane.door.call(&changed).await.unwrap();
    let follows = async {
        loop {
            let info = streams.consumer_info(ACCOUNT, "S", "c").await.unwrap();
            if &*info.config.description == "changed" {
                return;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(PATIENCE, follows).await.unwrap();
    drop(lane);
    streams.shutdown().await;
}

#[tokio::test]
async fn a_conditional_update_does_not_revert_another() {
    let folder = tempfile::tempdir().unwrap();
    let (_storage, streams) = start(folder.path()).await;
    let before = create(&streams, "s").await;
    let update = |max_msgs| MetaCommand::UpdateIf {
        id: before.id,
        expected: Box::new(StreamConfig::clone(&before.config)),
        config: StreamConfig {
            max_msgs,
            ..StreamConfig::clone(&before.config)
        },
    };
    streams.change_names(&update(7)).await.unwrap();
    assert!(streams.change_names(&update(8)).await.is_err());
    assert_eq!(streams.locate(ACCOUNT, "s").unwrap().0.config.max_msgs, 7);
}

#[tokio::test]
async fn a_cancelled_deletion_cannot_commit() {
    let folder = tempfile::tempdir().unwrap();
    let (_storage, streams) = start(folder.path()).await;
    create(&streams, "s").await;
    let stream = streams.find(ACCOUNT, "s").unwrap();
    let level = streams.level_5().await.unwrap().unwrap();
    let cancelled = streams.prepare_deletion(&stream, level).await.unwrap();
    streams.cancel_deletion(&stream).await.unwrap();
    assert_eq!(
        streams.commit_deletion(cancelled).await,
        Err(crate::Error::NotAvailable)
    );
    let intent = streams.prepare_deletion(&stream, level).await.unwrap();
    streams.commit_deletion(intent).await.unwrap();
    assert_eq!(
        streams.cancel_deletion(&stream).await,
        Err(crate::Error::StreamNotFound)
    );
}
