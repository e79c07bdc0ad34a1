//! Test harness: a service on a real store, with a manual clock and an event recorder.
#![allow(dead_code, clippy::unwrap_used)]

mod exit;
pub mod gate;

use std::collections::{HashMap, HashSet};
use std::future::Future;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use mainstem_record::{Batch, Native, Origin, Record};
use mainstem_storage::sim::{Disk, SimStorage};
use mainstem_storage::{LogStore, StateStore, Storage, StorageError};
use mainstem_streams::command::{Conditions, Publish};
use mainstem_streams::config::{AckPolicy, ConsumerConfig, StreamConfig};
use mainstem_streams::{
    Ack, AckKind, Action, Advisory, Clock, ClusterSetup, ConsumerInfo, ConsumerInput, ConsumerRef,
    DeadLetterCause, DeadLetters, Delivery, DeliveryCapacity, Error, FrontId, InfoOptions, Options,
    PublishBatch, Published, PullRequest, QueueEvents, QueuePolicy, ServiceParts, Sleep, Status, Stored,
    StreamEvents, StreamInfo, StreamRef, Streams, Target, TrustedClock,
};
use parking_lot::Mutex;

pub const ACCOUNT: &str = "A";

/// Timeout for anything that a test expects to happen.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivered {
    pub to: String,
    pub subject: String,
    pub payload: String,
    pub seq: u64,
    pub consumer_seq: u64,
    pub delivered: u64,
    /// Whether the message is marked as redelivered, whatever its count.
    pub is_marked: bool,
    pub pending: u64,
}

/// Records all events from the service.
#[derive(Default)]
pub struct Recorder {
    state: Mutex<Recorded>,
}

#[derive(Default)]
struct Recorded {
    deliveries: Vec<Delivered>,
    statuses: Vec<(String, Status)>,
    published: HashMap<u64, Result<Stored, Error>>,
    /// The frontend that got each publish's outcome.
    notified_fronts: HashMap<u64, FrontId>,
    confirmed: Vec<String>,
    forwarded: Vec<(String, ConsumerInput)>,
    advisories: Vec<Advisory>,
    subjects_by_stream: HashMap<String, Vec<String>>,
    unsubscribed: HashSet<String>,
    dead_letters: Vec<(u64, DeadLetterCause)>,
    dead_count: u64,
    /// Whether to leave dead letters unsettled, so that the queue retries them.
    refuses_letters: bool,
    wakers: Vec<Waker>,
}

impl Recorder {
    fn change(&self, change: impl FnOnce(&mut Recorded)) {
        let mut state = self.state.lock();
        change(&mut state);
        for waker in state.wakers.drain(..) {
            waker.wake();
        }
    }

    async fn wait<R>(&self, what: &str, mut check: impl FnMut(&mut Recorded) -> Option<R>) -> R {
        let waiting = std::future::poll_fn(|cx| {
            let mut state = self.state.lock();
            match check(&mut state) {
                Some(found) => Poll::Ready(found),
                None => {
                    state.wakers.push(cx.waker().clone());
                    Poll::Pending
                }
            }
        });
        match tokio::time::timeout(TIMEOUT, waiting).await {
            Ok(found) => found,
            Err(_) => panic!("waited in vain for {what}"),
        }
    }

    /// Waits for the next `count` deliveries, and removes them.
    pub async fn take(&self, count: usize) -> Vec<Delivered> {
        self.wait(&format!("{count} messages"), |state| {
            (state.deliveries.len() >= count).then(|| state.deliveries.drain(..count).collect())
        })
        .await
    }

    pub async fn status(&self) -> (String, Status) {
        self.wait("a status", |state| {
            (!state.statuses.is_empty()).then(|| state.statuses.remove(0))
        })
        .await
    }

    pub async fn outcome(&self, number: u64) -> Result<Stored, Error> {
        self.wait(&format!("the outcome of publish {number}"), |state| {
            state.published.remove(&number)
        })
        .await
    }

    /// Returns the frontend that got a publish's outcome.
    pub fn notified_front(&self, number: u64) -> Option<FrontId> {
        self.state.lock().notified_fronts.get(&number).copied()
    }

    pub async fn confirmation(&self) -> String {
        self.wait("a confirmation", |state| state.confirmed.pop()).await
    }

    /// Waits for consumer input that this node forwarded to the leader.
    pub async fn forwarded(&self) -> (String, ConsumerInput) {
        self.wait("what is passed on", |state| state.forwarded.pop())
            .await
    }

    pub async fn advisory(&self, matches: impl Fn(&Advisory) -> bool) -> Advisory {
        self.wait("an advisory", |state| {
            let at = state.advisories.iter().position(&matches)?;
            Some(state.advisories.remove(at))
        })
        .await
    }

    /// Returns the advisories recorded and not yet taken.
    pub fn advisories(&self) -> Vec<Advisory> {
        self.state.lock().advisories.clone()
    }

    /// Whether all recorded deliveries have been taken.
    pub fn is_quiet(&self) -> bool {
        self.state.lock().deliveries.is_empty()
    }

    pub fn captured_subjects(&self, stream: &str) -> Option<Vec<String>> {
        self.state.lock().subjects_by_stream.get(stream).cloned()
    }

    /// Takes the dead letters recorded so far, settled or not.
    pub fn take_dead_letters(&self) -> Vec<(u64, DeadLetterCause)> {
        std::mem::take(&mut self.state.lock().dead_letters)
    }

    /// Waits for at least one dead letter, and takes all of them.
    pub async fn wait_for_dead_letters(&self) -> Vec<(u64, DeadLetterCause)> {
        self.wait("dead letters", |state| {
            (!state.dead_letters.is_empty()).then(|| std::mem::take(&mut state.dead_letters))
        })
        .await
    }

    /// Returns the number of messages reported as dead.
    pub fn dead_count(&self) -> u64 {
        self.state.lock().dead_count
    }

    /// Sets whether dead letters are left unsettled.
    pub fn refuse_dead_letters(&self, refuses: bool) {
        self.change(|state| state.refuses_letters = refuses);
    }

    /// Sets whether a subject is reported as having no subscribers.
    pub fn set_unsubscribed(&self, subject: &str, is_unsubscribed: bool) {
        self.change(|state| {
            if is_unsubscribed {
                state.unsubscribed.insert(subject.into());
            } else {
                state.unsubscribed.remove(subject);
            };
        });
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl StreamEvents for Recorder {
    fn deliver(&self, to: &Target, _consumer: &ConsumerRef, deliveries: &[Delivery<'_>]) -> DeliveryCapacity {
        self.change(|state| {
            state
                .deliveries
                .extend(deliveries.iter().map(|delivery| Delivered {
                    to: text(&to.subject),
                    subject: text(delivery.subject),
                    payload: text(delivery.payload),
                    seq: delivery.stream_seq,
                    consumer_seq: delivery.consumer_seq,
                    delivered: delivery.delivered,
                    is_marked: delivery.annotations.is_some(),
                    pending: delivery.pending,
                }));
        });
        DeliveryCapacity::Available
    }

    fn send_status(&self, to: &Target, _consumer: &ConsumerRef, status: &Status) {
        self.change(|state| state.statuses.push((text(&to.subject), status.clone())));
    }

    fn added_bytes(&self, _consumer: &ConsumerRef, _delivery: &Delivery<'_>) -> isize {
        0
    }

    fn has_interest(&self, _account: &str, subject: &[u8]) -> bool {
        !self.state.lock().unsubscribed.contains(&text(subject))
    }

    fn on_published(
        &self,
        front: FrontId,
        _account: &str,
        outcomes: &mut dyn Iterator<Item = Published<'_>>,
    ) {
        self.change(|state| {
            for outcome in outcomes {
                let number = outcome.ticket.try_into().map(u64::from_le_bytes).unwrap();
                let is_known = outcome.result != Err(Error::OutcomeUnknown);
                assert!(is_known || front != FrontId::NATS, "{number} has no outcome");
                let previous = state.notified_fronts.insert(number, front);
                assert_eq!(previous, None, "{number} was answered twice");
                state.published.insert(number, outcome.result);
            }
        });
    }

    fn on_ack_committed(&self, _account: &str, reply: Bytes) {
        self.change(|state| state.confirmed.push(text(&reply)));
    }

    fn forward_to_leader(&self, consumer: &ConsumerRef, input: ConsumerInput) {
        let name = consumer.name().to_string();
        self.change(|state| state.forwarded.push((name, input)));
    }

    fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        let new = config.map_or(&[][..], |config| &config.subjects);
        self.change(|state| {
            let subjects = new.iter().map(ToString::to_string).collect();
            state
                .subjects_by_stream
                .insert(stream.name().to_string(), subjects);
        });
    }

    fn queues(&self) -> &dyn QueueEvents {
        self
    }

    fn publish_advisory(&self, _account: &str, advisory: Advisory) {
        self.change(|state| state.advisories.push(advisory));
    }

    /// Test batches are space-separated words. A `?` stands for an unreadable message.
    fn unpack(
        &self,
        batch: &Batch<'_>,
        from: u32,
        visit: &mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>,
    ) {
        for (number, word) in (0..).zip(batch.data.split(|byte| *byte == b' ')) {
            let message = Native {
                subject: batch.subject,
                payload: word,
                ..Native::default()
            };
            if number >= from && word != b"?" && visit(number, message).is_break() {
                return;
            }
        }
    }
}

impl QueueEvents for Recorder {
    fn queue_policy(&self, stream: &StreamConfig) -> QueuePolicy {
        let number = |key: &str| stream.metadata.get(key).map(|value| value.parse().unwrap());
        QueuePolicy {
            max_age_ns: number("max_age_ns"),
            max_msgs: number("max_msgs"),
            max_bytes: number("max_bytes"),
            max_deliver: number("max_deliver"),
            has_dead_letter_target: stream.metadata.contains_key("keeps_dead"),
            ..QueuePolicy::default()
        }
    }

    fn priority_subjects(&self, stream: &StreamConfig) -> Vec<Box<str>> {
        let urgent = stream.metadata.get("urgent");
        urgent.map_or_else(Vec::new, |urgent| urgent.split(' ').map(Into::into).collect())
    }

    fn on_dead_messages(&self, _queue: &ConsumerRef, _cause: DeadLetterCause, count: u64) {
        self.change(|state| state.dead_count += count);
    }

    fn dead_letters(&self, mut letters: DeadLetters) {
        let seqs: Vec<_> = letters
            .letters()
            .iter()
            .map(|letter| (letter.seq, letter.cause))
            .collect();
        self.change(|state| {
            state.dead_letters.extend(&seqs);
            if !state.refuses_letters {
                seqs.iter().for_each(|(seq, _)| letters.settle(*seq));
            }
        });
    }
}

/// A clock that advances only when told to.
pub struct ManualClock {
    state: Arc<Mutex<ClockState>>,
}

struct ClockState {
    steady_ns: u64,
    wall_lead_ns: u64,
    sleepers: Vec<(u64, Waker)>,
}

const EPOCH_NS: u64 = 1_700_000_000_000_000_000;

impl ManualClock {
    fn new() -> Arc<Self> {
        let time = ClockState {
            steady_ns: 1,
            wall_lead_ns: 0,
            sleepers: Vec::new(),
        };
        Arc::new(Self {
            state: Arc::new(Mutex::new(time)),
        })
    }

    /// Sets how far the wall clock is ahead of the true time.
    pub fn set_wall_lead(&self, lead: Duration) {
        self.state.lock().wall_lead_ns = lead.as_nanos() as u64;
    }

    pub fn advance(&self, by: Duration) {
        let mut time = self.state.lock();
        time.steady_ns += by.as_nanos() as u64;
        for (_, waker) in time.sleepers.drain(..) {
            waker.wake();
        }
    }
}

impl Clock for ManualClock {
    fn wall_ns(&self) -> u64 {
        let time = self.state.lock();
        EPOCH_NS + time.steady_ns + time.wall_lead_ns
    }

    fn steady_ns(&self) -> u64 {
        self.state.lock().steady_ns
    }

    /// Short waits, such as the proposer's linger, elapse at once so that tests need not advance the clock for them.
    fn precise_sleep_until(&self, until_ns: u64) -> Sleep {
        let rest_ns = until_ns.saturating_sub(self.steady_ns());
        self.advance(Duration::from_nanos(rest_ns));
        Box::pin(std::future::ready(()))
    }

    fn sleep_until(&self, until_ns: u64) -> Sleep {
        let state = Arc::clone(&self.state);
        Box::pin(std::future::poll_fn(move |cx| {
            let mut time = state.lock();
            if time.steady_ns >= until_ns {
                return Poll::Ready(());
            }
            time.sleepers.push((until_ns, cx.waker().clone()));
            Poll::Pending
        }))
    }
}

fn options_of(cluster: &ClusterSetup) -> Options {
    let raft = mainstem_raft::Options {
        node_id: cluster.transport.node_id(),
        ..mainstem_raft::Options::default()
    };
    Options {
        raft,
        ..Options::default()
    }
}

/// The storage backend of the service under test.
enum Store {
    Files(Storage),
    Simulated(Disk),
}

impl Store {
    fn close(self) {
        if let Self::Files(storage) = self {
            storage.close().unwrap();
        }
    }
}

/// The service under test, with its store, clock and recorder.
pub struct Harness {
    pub streams: Arc<Streams>,
    pub recorder: Arc<Recorder>,
    pub clock: Arc<ManualClock>,
    store: Store,
    dir: tempfile::TempDir,
    options: Options,
    segment_bytes: u64,
    next_ticket: std::sync::atomic::AtomicU64,
}

impl Harness {
    pub async fn new() -> Self {
        Self::with(Options::default()).await
    }

    pub async fn with(options: Options) -> Self {
        Self::with_segments(options, mainstem_storage::Options::default().segment_bytes).await
    }

    pub async fn with_segments(options: Options, segment_bytes: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self::open(dir, options, ManualClock::new(), segment_bytes, None).await
    }

    /// Starts on a simulated disk without latency. `log` may wrap the log store.
    pub async fn simulated(log: impl FnOnce(Arc<dyn LogStore>) -> Arc<dyn LogStore>) -> Self {
        Self::on_disk(Disk::new(1), ManualClock::new(), log).await
    }

    async fn on_disk(
        disk: Disk,
        clock: Arc<ManualClock>,
        log: impl FnOnce(Arc<dyn LogStore>) -> Arc<dyn LogStore>,
    ) -> Self {
        let SimStorage { log: stored, state } = SimStorage::open(&disk).unwrap();
        let (streams, recorder) = start(log(stored), state, &Options::default(), &clock, None).await;
        Self {
            streams,
            recorder,
            clock,
            store: Store::Simulated(disk),
            dir: tempfile::tempdir().unwrap(),
            options: Options::default(),
            segment_bytes: 0,
            next_ticket: std::sync::atomic::AtomicU64::new(1),
        }
    }

    /// Starts a cluster node in a new directory.
    pub async fn in_cluster(cluster: ClusterSetup) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let segment_bytes = mainstem_storage::Options::default().segment_bytes;
        let options = options_of(&cluster);
        Self::open(dir, options, ManualClock::new(), segment_bytes, Some(cluster)).await
    }

    /// Stops a cluster node, and returns its data directory.
    pub async fn stop_node(self) -> tempfile::TempDir {
        self.streams.shutdown().await;
        let Self {
            streams,
            recorder,
            store,
            dir,
            segment_bytes,
            ..
        } = self;
        drop((streams, recorder));
        store.close();
        drop(open_store(&dir, segment_bytes).await);
        dir
    }

    /// Restarts a cluster node in its data directory.
    pub async fn restart_node(dir: tempfile::TempDir, cluster: ClusterSetup) -> Self {
        let segment_bytes = mainstem_storage::Options::default().segment_bytes;
        let options = options_of(&cluster);
        Self::open(dir, options, ManualClock::new(), segment_bytes, Some(cluster)).await
    }

    async fn open(
        dir: tempfile::TempDir,
        options: Options,
        clock: Arc<ManualClock>,
        segment_bytes: u64,
        cluster: Option<ClusterSetup>,
    ) -> Self {
        let storage = open_store(&dir, segment_bytes).await;
        let log = Arc::clone(&storage.log);
        let state = Arc::clone(&storage.state);
        let (streams, recorder) = start(log, state, &options, &clock, cluster).await;
        exit::wait_for_store_threads_at_exit();
        Self {
            streams,
            recorder,
            clock,
            store: Store::Files(storage),
            dir,
            options,
            segment_bytes,
            next_ticket: std::sync::atomic::AtomicU64::new(1),
        }
    }

    /// Restarts the service in the same directory.
    pub async fn restart(self) -> Self {
        self.restart_after(async |_| ()).await
    }

    /// Restarts the service, running `change` on its directory in between.
    pub async fn restart_after(self, change: impl AsyncFnOnce(&Path)) -> Self {
        self.streams.shutdown().await;
        let Self {
            streams,
            recorder,
            clock,
            store,
            dir,
            options,
            segment_bytes,
            ..
        } = self;
        drop((streams, recorder));
        match store {
            Store::Simulated(disk) => return Self::on_disk(disk, clock, |log| log).await,
            store => store.close(),
        }
        // Opening succeeds only once the old service has released the store.
        drop(open_store(&dir, segment_bytes).await);
        change(dir.path()).await;
        Self::open(dir, options, clock, segment_bytes, None).await
    }

    /// Stops the service before its directory is deleted.
    pub async fn stop(self) {
        self.streams.shutdown().await;
        self.store.close();
    }

    pub fn segments_freed(&self) -> u64 {
        match &self.store {
            Store::Files(storage) => storage.metrics().segments_freed,
            Store::Simulated(_) => 0,
        }
    }

    /// Simulates a crash by starting on a copy of the live directory.
    pub async fn crash(self) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // Read the watermark first: if it were newer than the copied log, entries would count as lost.
        let watermark = std::fs::read(self.dir.path().join("watermark")).unwrap();
        copy_dir(self.dir.path(), dir.path());
        std::fs::write(dir.path().join("watermark"), watermark).unwrap();
        let options = self.options.clone();
        let clock = Arc::clone(&self.clock);
        let segment_bytes = self.segment_bytes;
        drop(self);
        Self::open(dir, options, clock, segment_bytes, None).await
    }

    pub async fn create_stream(&self, name: &str, change: impl FnOnce(&mut StreamConfig)) -> StreamInfo {
        self.try_create_stream(name, change).await.unwrap()
    }

    pub async fn try_create_stream(
        &self,
        name: &str,
        change: impl FnOnce(&mut StreamConfig),
    ) -> Result<StreamInfo, Error> {
        let mut config = StreamConfig {
            name: name.into(),
            subjects: vec![format!("{name}.>").into()],
            ..StreamConfig::default()
        };
        change(&mut config);
        self.streams.create_stream(ACCOUNT, config, false).await
    }

    pub async fn create_consumer(
        &self,
        create_stream: &str,
        name: &str,
        change: impl FnOnce(&mut ConsumerConfig),
    ) -> ConsumerInfo {
        self.try_create_consumer(create_stream, name, change)
            .await
            .unwrap()
    }

    pub async fn try_create_consumer(
        &self,
        create_stream: &str,
        name: &str,
        change: impl FnOnce(&mut ConsumerConfig),
    ) -> Result<ConsumerInfo, Error> {
        let mut config = ConsumerConfig {
            durable: name.into(),
            name: name.into(),
            ack_policy: AckPolicy::Explicit,
            ..ConsumerConfig::default()
        };
        change(&mut config);
        self.streams
            .consumers()
            .create(ACCOUNT, create_stream, config, Action::CreateOrUpdate, false)
            .await
    }

    /// Publishes a message and waits for its outcome.
    pub async fn publish(&self, create_stream: &str, subject: &str, payload: &str) -> Result<Stored, Error> {
        self.publish_if(create_stream, subject, payload, Conditions::default())
            .await
    }

    pub async fn publish_if(
        &self,
        create_stream: &str,
        subject: &str,
        payload: &str,
        conditions: Conditions<'_>,
    ) -> Result<Stored, Error> {
        let number = self.send(create_stream, subject, payload, conditions);
        self.recorder.outcome(number).await
    }

    /// Publishes without waiting, and returns the ticket number.
    pub fn send(&self, create_stream: &str, subject: &str, payload: &str, conditions: Conditions<'_>) -> u64 {
        self.send_from(FrontId::NATS, create_stream, subject, payload, conditions)
    }

    /// Like [`send`](Self::send), from the given frontend.
    pub fn send_from(
        &self,
        front: FrontId,
        create_stream: &str,
        subject: &str,
        payload: &str,
        conditions: Conditions<'_>,
    ) -> u64 {
        let record = Record::Native(Native {
            subject: subject.as_bytes(),
            headers: b"",
            payload: payload.as_bytes(),
            origin: Origin::NATS,
            properties: b"",
        });
        self.send_record(front, create_stream, record, conditions)
    }

    /// Stores words as one batch record, and returns the sequence of the last.
    pub async fn publish_batch(&self, create_stream: &str, subject: &str, words: &str) -> u64 {
        let record = Record::Batch(Batch {
            origin: Origin::KAFKA,
            messages: words.split(' ').count() as u32,
            subject: subject.as_bytes(),
            properties: b"",
            data: words.as_bytes(),
        });
        let number = self.send_record(FrontId::KAFKA, create_stream, record, Conditions::default());
        self.recorder.outcome(number).await.unwrap().seq
    }

    fn send_record(
        &self,
        front: FrontId,
        create_stream: &str,
        record: Record<'_>,
        conditions: Conditions<'_>,
    ) -> u64 {
        let create_stream = self.streams.find(ACCOUNT, create_stream).unwrap();
        let number = self
            .next_ticket
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let message = Publish { conditions, record };
        let mut batch = PublishBatch::for_front(front);
        let mut publishing = batch.to(&create_stream, 1, 0).unwrap();
        publishing.push(&message, &number.to_le_bytes());
        batch.send();
        number
    }

    /// Publishes `count` messages with their numbers as payload, and waits for all.
    pub async fn fill(&self, create_stream: &str, subject: &str, count: u64) {
        let numbers: Vec<u64> = (1..=count)
            .map(|number| self.send(create_stream, subject, &number.to_string(), Conditions::default()))
            .collect();
        for number in numbers {
            self.recorder.outcome(number).await.unwrap();
        }
    }

    pub fn pull(&self, create_stream: &str, create_consumer: &str, reply: &str, batch: u64) {
        self.pull_with(create_stream, create_consumer, reply, |request| {
            request.batch = batch
        });
    }

    pub fn pull_with(
        &self,
        create_stream: &str,
        create_consumer: &str,
        reply: &str,
        change: impl FnOnce(&mut PullRequest),
    ) {
        let mut request = PullRequest {
            batch: 1,
            reply: Bytes::copy_from_slice(reply.as_bytes()),
            ..PullRequest::default()
        };
        change(&mut request);
        self.streams
            .consumers()
            .pull(ACCOUNT, create_stream, create_consumer, request)
            .unwrap();
    }

    pub fn ack(&self, create_stream: &str, create_consumer: &str, delivery: &Delivered, kind: AckKind) {
        self.ack_with(create_stream, create_consumer, delivery, kind, None);
    }

    /// Acknowledges a message, and waits for the commit.
    pub async fn ack_sync(&self, create_stream: &str, create_consumer: &str, delivery: &Delivered) {
        let reply = format!("ack.{}", delivery.seq);
        self.ack_with(
            create_stream,
            create_consumer,
            delivery,
            AckKind::Ack,
            Some(&reply),
        );
        assert_eq!(self.recorder.confirmation().await, reply);
    }

    pub fn ack_with(
        &self,
        create_stream: &str,
        create_consumer: &str,
        delivery: &Delivered,
        kind: AckKind,
        reply: Option<&str>,
    ) {
        let ack = Ack {
            kind,
            stream_seq: delivery.seq,
            consumer_seq: delivery.consumer_seq,
            delivered: delivery.delivered,
            reply: reply.map(|reply| Bytes::copy_from_slice(reply.as_bytes())),
            requester: Bytes::new(),
        };
        self.streams
            .consumers()
            .ack(ACCOUNT, create_stream, create_consumer, ack)
            .unwrap();
    }

    pub async fn info(&self, create_stream: &str) -> StreamInfo {
        self.streams
            .stream_info(ACCOUNT, create_stream, &InfoOptions::default())
            .await
            .unwrap()
    }

    pub async fn consumer_info(&self, create_stream: &str, name: &str) -> ConsumerInfo {
        self.streams
            .consumers()
            .info(ACCOUNT, create_stream, name)
            .await
            .unwrap()
    }

    /// Polls until a condition holds.
    pub async fn until<F: Future<Output = bool>>(&self, what: &str, mut holds: impl FnMut() -> F) {
        let waiting = async {
            while !holds().await {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        if tokio::time::timeout(TIMEOUT, waiting).await.is_err() {
            panic!("waited in vain until {what}");
        }
    }
}

async fn start(
    log: Arc<dyn LogStore>,
    state: Arc<dyn StateStore>,
    options: &Options,
    clock: &Arc<ManualClock>,
    cluster: Option<ClusterSetup>,
) -> (Arc<Streams>, Arc<Recorder>) {
    let recorder = Arc::new(Recorder::default());
    let parts = ServiceParts {
        log,
        state,
        options: options.clone(),
        events: Arc::clone(&recorder) as Arc<dyn StreamEvents>,
        clock: TrustedClock::new(Arc::clone(clock) as Arc<dyn Clock>),
        cluster,
    };
    (Streams::start(parts).await.unwrap(), recorder)
}

fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let copy = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir(&copy).unwrap();
            copy_dir(&entry.path(), &copy);
        } else {
            std::fs::copy(entry.path(), copy).unwrap();
        }
    }
}

/// Opens the store, retrying while the tasks of a stopped service still hold its lock.
async fn open_store(dir: &tempfile::TempDir, segment_bytes: u64) -> Storage {
    let opening = async {
        loop {
            match Storage::open(dir.path(), store_options(segment_bytes)) {
                Err(StorageError::Locked(_)) => tokio::time::sleep(Duration::from_millis(2)).await,
                opened => return opened.unwrap(),
            }
        }
    };
    tokio::time::timeout(TIMEOUT, opening).await.unwrap()
}

pub fn store_options(segment_bytes: u64) -> mainstem_storage::Options {
    mainstem_storage::Options {
        segment_bytes,
        min_free_bytes: 0,
        ballast_bytes: 0,
        ..mainstem_storage::Options::default()
    }
}
