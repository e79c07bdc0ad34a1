//! Dead-lettering: routes rejected, expired and overflowing messages through the queue's dead-letter exchange. A message leaves
//! its queue only once its copies are stored.
//!
//! After an unknown outcome it is published again with the same message ID, which the destination streams deduplicate.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mainstem_core::auth::Principal;
use mainstem_core::imports::Mapped;
use mainstem_core::telemetry::Text;
use mainstem_exchanges::{Delays, Held, Refusal};
use mainstem_message::amqp::DecodedMessage;
use mainstem_message::deaths::{Death, Deaths};
use mainstem_message::{amqp10, cc_keys, with_cc_keys};
use mainstem_routing::Message;
use mainstem_streams::command::StreamId;
use mainstem_streams::error::Error;
use mainstem_streams::{
    DeadLetter, DeadLetterCause, DeadLetters, FrontId, PublishBatch, Published, Reserve, StreamRef, Streams,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use wire_amqp::Properties;

use crate::arguments::{Arguments, DEAD_LETTER_EXCHANGE, DEAD_LETTER_ROUTING_KEY};
use crate::delays::{self, Delay};
use crate::priorities::subject_by_priority;
use crate::queues::Queues;
use crate::spans::{DeadLetterSource, trace_unroutable_delayed};
use crate::topics::Subjects;
use crate::{MAX_COPIED_BYTES, names, permissions, suspension, topics};

/// Dead-lettered messages by cause, in the order of [`CAUSES`].
#[derive(Debug, Default)]
pub(crate) struct DeathCounts([AtomicU64; CAUSES.len()]);

const CAUSES: [DeadLetterCause; 4] = [
    DeadLetterCause::Rejected,
    DeadLetterCause::Expired,
    DeadLetterCause::MaxLength,
    DeadLetterCause::DeliveryLimit,
];

fn cause_index(cause: DeadLetterCause) -> usize {
    CAUSES
        .iter()
        .position(|known| *known == cause)
        .unwrap_or_default()
}

/// Dead-letter publishes that await their outcome.
#[derive(Debug, Default)]
pub(crate) struct InFlightPublishes {
    next_ticket: AtomicU64,
    waiting: Mutex<HashMap<u64, oneshot::Sender<Result<(), Error>>>>,
}

impl InFlightPublishes {
    /// Returns a new ticket and the receiver for its outcome.
    pub(crate) fn register(&self) -> (u64, oneshot::Receiver<Result<(), Error>>) {
        let number = self.next_ticket.fetch_add(1, Ordering::Relaxed);
        let (sender, outcome) = oneshot::channel();
        self.lock().insert(number, sender);
        (number, outcome)
    }

    /// Reports a ticket's outcome to its waiter, if there is one.
    pub(crate) fn complete(&self, number: u64, outcome: Result<(), Error>) {
        if let Some(sender) = self.lock().remove(&number) {
            // The receiver may have been dropped.
            let _ = sender.send(outcome);
        }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, HashMap<u64, oneshot::Sender<Result<(), Error>>>> {
        self.waiting.lock()
    }
}

/// A queue's dead-letter settings.
struct DeadLetterRoute {
    account: Arc<str>,
    queue: String,
    exchange: Box<str>,
    /// `None`: messages keep their original routing key.
    key: Option<Box<str>>,
    /// Whether to keep an unroutable message until a queue is bound for it, instead of dropping it.
    keeps_unrouted: bool,
    /// The queue's owners, whose deny rules apply to the messages' own routing keys, even if a policy set the exchange. Empty if
    /// the queue has a fixed dead-letter routing key.
    owners: Vec<Principal>,
    /// The owners, whatever the key.
    grants: mainstem_exchanges::Owners,
}

/// Cache of queue lookups by name.
type QueueCache = HashMap<Box<str>, Option<StreamRef>>;

/// A dead letter's copy for one queue.
struct QueueCopy {
    to: StreamRef,
    subject: String,
    headers: Vec<u8>,
}

/// The result of routing through a dead-letter exchange.
struct Routed {
    /// The queues that get the message now.
    names: Vec<Box<str>>,
    subjects: Subjects,
    delay: Option<Delay>,
}

/// The destinations of a dead letter.
#[derive(Default)]
struct DeadLetterDestinations {
    copies: Vec<QueueCopy>,
    /// The subjects and headers with which the dead letter is published, if it reaches `amq.topic`.
    subjects: Subjects,
    headers: Vec<u8>,
    /// Queues to skip when routing by subject, because they get a direct copy or would form a cycle.
    exclude: Vec<StreamId>,
}

impl DeadLetterDestinations {
    fn new(copies: Vec<QueueCopy>, subjects: Subjects, headers: &[u8]) -> Self {
        Self {
            exclude: copies.iter().map(|copy| copy.to.id()).collect(),
            copies,
            headers: if subjects.count() > 0 {
                with_cc_keys(headers, &[], &[])
            } else {
                Vec::new()
            },
            subjects,
        }
    }

    fn messages<'a>(&'a self, letter: &'a DeadLetter) -> Vec<Message<'a>> {
        self.subjects
            .messages()
            .map(|message| Message {
                headers: &self.headers,
                payload: &letter.payload,
                at_least_once: true,
                exclude: &self.exclude,
                ..message
            })
            .collect()
    }
}

impl Queues {
    /// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published), for dead letters.
    pub fn published(&self, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        for Published { ticket, result, .. } in outcomes {
            if let Ok(number) = ticket.try_into().map(u64::from_le_bytes) {
                self.in_flight.complete(number, result.map(drop));
            }
        }
    }

    /// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published): passes publish outcomes to the topic
    /// service.
    pub fn on_dead_messages(&self, queue: &StreamRef, cause: DeadLetterCause, count: u64) {
        // Expiry from a delay queue is not a death.
        if !delays::is_delay_queue(queue) {
            self.death_counts.0[cause_index(cause)].fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Messages that died since startup in queues that this node led, by RabbitMQ's reason name.
    pub fn death_counts(&self) -> [(&'static str, u64); CAUSES.len()] {
        let mut at = 0;
        CAUSES.map(|cause| {
            at += 1;
            (
                cause.reason(),
                self.death_counts.0[at - 1].load(Ordering::Relaxed),
            )
        })
    }

    /// Implements [`StreamEvents::unpack`](mainstem_streams::StreamEvents::unpack): visits a Kafka batch's records as native
    /// messages, and counts the unreadable ones.
    pub fn dead_letters(self: &Arc<Self>, letters: DeadLetters) {
        let queues = Arc::clone(self);
        tokio::spawn(async move { queues.process_dead_letters(letters).await });
    }

    async fn process_dead_letters(&self, mut letters: DeadLetters) {
        let done = self
            .publish_dead_letters(
                letters.stream(),
                letters.letters(),
                DeadLetterSource::Stored(&letters),
            )
            .await;
        done.into_iter().for_each(|seq| letters.settle(seq));
    }

    /// Publishes dead letters to their destinations. Returns the sequences of those that were stored or dropped, and so may
    /// leave the queue.
    pub(crate) async fn publish_dead_letters(
        &self,
        queue: &StreamRef,
        letters: &[DeadLetter],
        source: DeadLetterSource<'_>,
    ) -> Vec<u64> {
        let mut done = Vec::new();
        let Ok(streams) = self.streams() else { return done };
        let Some(route) = DeadLetterRoute::new(self, &streams, queue) else {
            // The letters stay in the queue, and are offered again.
            return done;
        };
        let mut cache = HashMap::new();
        let mut batch = PublishBatch::for_front(FrontId::QUEUES);
        let mut stored = Vec::new();
        let mut routed = Vec::new();
        for letter in letters {
            routed.push(if delays::is_delay_queue(queue) {
                self.route_delayed(&streams, &route, letter, &mut cache).await
            } else {
                self.route_dead_letter(&streams, &route, letter, &mut cache).await
            });
        }
        let routes = self.routes(&route.account);
        let mut copied_bytes = 0;
        for (letter, routed) in letters.iter().zip(&routed) {
            let routed = match routed {
                Some(routed) => routed,
                // A message that is waiting for a binding does not block the others.
                None if route.keeps_unrouted => continue,
                None => break,
            };
            let id = format!("{}.{}.{}", source.id_prefix(), queue.id().0, letter.seq);
            let is_dropped = routed.copies.is_empty() && routed.subjects.count() == 0;
            if is_dropped {
                trace_unroutable_delayed(queue, letter);
            }
            let span = source.start_span(queue, letter);
            let span = span.map(|span| span.text(Text::Outcome, if is_dropped { "dropped" } else { "" }));
            let mut publications = Vec::new();
            let mut is_done = true;
            for message in routed.messages(letter) {
                let id = topics::message_id(id.as_bytes(), &message);
                let mut publication = routes.send(&Message { id: &id, ..message });
                copied_bytes +=
                    usize::from(message.is_carbon_copy) * (message.headers.len() + message.payload.len());
                // A dead letter cannot be refused, so `CC` copies beyond `MAX_COPIED_BYTES` are stored one at a time to bound
                // memory.
                if !message.is_carbon_copy || copied_bytes <= MAX_COPIED_BYTES {
                    publications.push(publication);
                } else if publication.stored().await.is_ok() {
                    publication.publish_live();
                } else {
                    is_done = false;
                }
            }
            let outcomes = routed
                .copies
                .iter()
                .map(|copy| self.publish_copy(&streams, &mut batch, (letter, copy), &id));
            stored.push((letter, outcomes.collect::<Vec<_>>(), publications, is_done, span));
        }
        batch.send();
        for (letter, outcomes, mut publications, mut is_done, span) in stored {
            for publication in &mut publications {
                is_done &= publication.stored().await.is_ok();
            }
            for outcome in outcomes {
                is_done &= match outcome.await.unwrap_or(Err(Error::OutcomeUnknown)) {
                    Ok(()) => true,
                    Err(error) => is_permanent_failure(&error, &route.queue),
                };
            }
            match span {
                Some(span) if is_done => span.error(letter.cause.reason()).finish(),
                Some(span) => span.error("not_stored").finish(),
                None => {}
            }
            if is_done {
                for publication in publications {
                    publication.publish_live();
                }
                done.push(letter.seq);
            }
        }
        done
    }

    /// Resolves a dead letter's copies and updates its death headers. Returns `None` if it cannot be routed yet.
    async fn route_dead_letter(
        &self,
        streams: &Streams,
        route: &DeadLetterRoute,
        letter: &DeadLetter,
        cache: &mut QueueCache,
    ) -> Option<DeadLetterDestinations> {
        let reason = letter.cause.reason();
        let now_s = streams.clock().wall_ms() / 1000;
        let death = Death::new(&letter.headers, reason, &route.queue, now_s);
        let (mut keys, headers): (Vec<Box<str>>, Bytes) = match &route.key {
            Some(key) => (vec![key.clone()], with_cc_keys(&letter.headers, &[], &[]).into()),
            None => (
                death.routing_keys.iter().take(1).cloned().collect(),
                letter.headers.clone(),
            ),
        };
        if !keys.iter().all(|key| route.permits(key)) {
            tracing::warn!(
                "dropping a dead letter of queue {:?}: its owner is denied {keys:?}",
                route.queue
            );
            return Some(DeadLetterDestinations::default());
        }
        keys.extend(cc_keys(&headers, true).filter(|key| route.permits(key)));
        if &*route.exchange == topics::EXCHANGE {
            let id = format!("{}.{}", route.queue, letter.seq);
            let mut mapped = keys
                .into_iter()
                .map(|key| self.map_dead_letter_key(route, key, &id));
            let Some(key) = mapped.next().flatten() else {
                return Some(DeadLetterDestinations::default());
            };
            keys = std::iter::once(key).chain(mapped.flatten()).collect();
        }
        let mut deaths = Deaths::read(&letter.headers);
        deaths.add(death);
        let mut headers = deaths.write(&headers, (&route.exchange, keys.first().map_or("", |key| key)));
        if let Some(annotations) = &letter.annotations
            && !annotations.is_empty()
        {
            headers = amqp10::with_annotations(&headers, annotations);
        }
        let Routed {
            mut names,
            subjects,
            delay,
        } = self.route_or_delay(route, &keys, &letter.headers).await?;
        let is_cycle = |name: &str| letter.cause != DeadLetterCause::Rejected && deaths.is_cycle(name);
        names.retain(|name| !is_cycle(name));
        names.sort_unstable();
        names.dedup();
        let mut copies = build_queue_copies(streams, &route.account, names, &headers, cache).await?;
        if let Some(delay) = delay {
            // The waiting copy keeps only the additional keys that the queue's owners may use.
            let permitted: Vec<_> = keys.iter().skip(1).map(|key| key.as_bytes().into()).collect();
            copies.push(QueueCopy {
                subject: names::subject_of_stream(&delay.queue),
                headers: delay.headers(&with_cc_keys(&headers, &[], &permitted), streams.clock()),
                to: delay.queue,
            });
        }
        let mut routed = DeadLetterDestinations::new(copies, subjects, &headers);
        let cycles = deaths
            .0
            .iter()
            .filter(|death| routed.subjects.count() > 0 && is_cycle(&death.queue));
        let cycles = cycles.filter_map(|death| {
            streams
                .find(&route.account, &names::stream_name_of(&death.queue))
                .ok()
        });
        routed.exclude.extend(cycles.map(|queue| queue.id()));
        let mut is_sent = !route.keeps_unrouted || !routed.copies.is_empty();
        for message in routed.messages(letter) {
            is_sent = is_sent || self.routes(&route.account).find_receiver(&message).await.ok()?;
        }
        is_sent.then_some(routed)
    }

    /// Applies the account's mappings to a key for `amq.topic`. `None` if they drop it, or the owners may not use the result.
    fn map_dead_letter_key(&self, route: &DeadLetterRoute, key: Box<str>, id: &str) -> Option<Box<str>> {
        let routes = self.routes(&route.account);
        let mapped = match topics::map_key(routes.account(), key.as_bytes(), id.as_bytes()) {
            Mapped::Same => return Some(key),
            Mapped::To(mapped) => mapped,
            Mapped::Dropped | Mapped::Refused => return None,
        };
        let owners = self.suspensions.principals(&route.account, &route.grants);
        let may_publish = |owner| permissions::publish(owner, topics::EXCHANGE, &mapped).is_ok();
        let mapped = (owners.is_empty() || owners.iter().any(may_publish))
            .then(|| String::from_utf8_lossy(&mapped).into());
        if mapped.is_none() {
            tracing::warn!(
                "dropping a dead letter of queue {:?}: its owner is denied what {key:?} is mapped to",
                route.queue
            );
        }
        mapped
    }

    /// Routes a dead letter as far as the delayed exchanges on its way. Returns `None` if it cannot be routed yet.
    async fn route_or_delay(
        &self,
        route: &DeadLetterRoute,
        keys: &[Box<str>],
        headers: &[u8],
    ) -> Option<Routed> {
        let DeadLetterRoute {
            account, exchange, ..
        } = route;
        let mut held = Held::default();
        let (names, subjects) = self
            .route_through_exchange(account, exchange, keys, headers, Delays::Hold(&mut held))
            .await?;
        let mut delay = None;
        if !held.exchanges.is_empty() {
            delay = Some(self.prepare_delay(account, exchange, &held).await.ok()?);
        }
        Some(Routed {
            names,
            subjects,
            delay,
        })
    }

    /// Returns the queues that an exchange routes to, and the subjects if it reaches `amq.topic`. Returns `None` if the topology
    /// is unavailable.
    async fn route_through_exchange(
        &self,
        account: &str,
        exchange: &str,
        keys: &[Box<str>],
        headers: &[u8],
        delays: Delays<'_>,
    ) -> Option<(Vec<Box<str>>, Subjects)> {
        if exchange.is_empty() {
            return Some((keys.to_vec(), Subjects::default()));
        }
        let topology = self.topologies().ok()?.load(account).await.ok()?;
        let stored = DecodedMessage::read(headers, "");
        let keys: Vec<&[u8]> = keys.iter().map(|key| key.as_bytes()).collect();
        let message = mainstem_exchanges::Message {
            keys: &keys,
            properties: &Properties::parse(&stored.properties).unwrap_or_default(),
        };
        let mut queues: Vec<Box<str>> = Vec::new();
        let routed = topology.route(exchange, &message, delays, |name| queues.push(name.into()));
        let mut copies = Vec::new();
        if keys.len() > 1 && matches!(routed, Ok(true)) {
            let owned: Vec<Box<[u8]>> = keys.iter().map(|&key| key.into()).collect();
            copies = self.route_cc_keys(account, &owned, &mut queues).await.ok()?;
            queues.sort_unstable();
            queues.dedup();
        }
        match routed {
            Err(Refusal::Stale) => None,
            Ok(true) => {
                let original = keys.first().copied().and_then(topics::routed_subject);
                Some((queues, Subjects { original, copies }))
            }
            _ => Some((queues, Subjects::default())),
        }
    }

    /// Routes a message that expired from a delay queue: to the next delay queue if time remains, otherwise through the
    /// exchanges that delayed it.
    async fn route_delayed(
        &self,
        streams: &Streams,
        route: &DeadLetterRoute,
        letter: &DeadLetter,
        cache: &mut QueueCache,
    ) -> Option<DeadLetterDestinations> {
        let left = delays::remaining_delay(&route.queue, &letter.headers, streams.clock());
        if let Some(left_ms) = delays::next_delay_ms(&route.queue, &letter.headers, left) {
            let to = self
                .get_or_create_delay_queue(&route.account, left_ms)
                .await
                .ok()?;
            let copies = vec![QueueCopy {
                subject: names::subject_of_stream(&to),
                to,
                headers: letter.headers.to_vec(),
            }];
            return Some(DeadLetterDestinations {
                copies,
                ..DeadLetterDestinations::default()
            });
        }
        tokio::time::sleep(left).await;
        let headers = mainstem_message::with_delay_elapsed(&letter.headers);
        let (exchange, key) = mainstem_message::route(&headers).unwrap_or_default();
        let key: Box<str> = String::from_utf8_lossy(&key).into();
        let keys: Vec<_> = std::iter::once(key).chain(cc_keys(&headers, true)).collect();
        let mut exchanges: Vec<_> = mainstem_message::delayed_by(&letter.headers).collect();
        if exchanges.is_empty() {
            exchanges.push(exchange.into());
        }
        let mut names = Vec::new();
        let mut subjects = Subjects::default();
        for exchange in &exchanges {
            let (queues, reached) = self
                .route_through_exchange(&route.account, exchange, &keys, &headers, Delays::Pass)
                .await?;
            names.extend(queues);
            names.sort_unstable();
            names.dedup();
            // Every way to `amq.topic` gives the same subjects.
            if reached.count() > 0 {
                subjects = reached;
            }
        }
        let copies = build_queue_copies(streams, &route.account, names, &headers, cache).await?;
        Some(DeadLetterDestinations::new(copies, subjects, &headers))
    }

    fn publish_copy(
        &self,
        streams: &Streams,
        batch: &mut PublishBatch,
        (letter, copy): (&DeadLetter, &QueueCopy),
        id: &str,
    ) -> oneshot::Receiver<Result<(), Error>> {
        let (number, outcome) = self.in_flight.register();
        let bytes = copy.subject.len() + copy.headers.len() + letter.payload.len();
        let mut message = crate::build_publish(
            letter.origin,
            copy.subject.as_bytes(),
            &copy.headers,
            &letter.payload,
        );
        message.conditions.msg_id = id.as_bytes();
        // A letter frees its room only once its copy is stored, so letters that fill a storage limit would otherwise never move.
        let admitted = if copy.to.needs_reserve(bytes, Reserve::Moved)
            && streams.disk_usage().free_bytes > bytes as u64
        {
            Ok(batch.to_free_space(&copy.to, bytes))
        } else {
            batch.to(&copy.to, 1, bytes)
        };
        match admitted {
            Ok(mut publishing) => publishing.push(&message, &number.to_le_bytes()),
            Err(error) => {
                copy.to.trace_refusal(&copy.headers, &letter.payload, &error);
                // Dropping the sender tells the waiter that the copy was not stored.
                self.in_flight.lock().remove(&number);
            }
        }
        outcome
    }
}

/// Builds a copy for each named queue that exists. Returns `None` if a lookup fails.
async fn build_queue_copies(
    streams: &Streams,
    account: &str,
    names: Vec<Box<str>>,
    headers: &[u8],
    cache: &mut QueueCache,
) -> Option<Vec<QueueCopy>> {
    let mut copies = Vec::new();
    for name in names
        .into_iter()
        .filter(|name| !delays::is_delay_queue_name(name))
    {
        if !cache.contains_key(&name) {
            let stream = match streams.look_up(account, &names::stream_name_of(&name)).await {
                Ok(stream) => Some(stream),
                Err(Error::StreamNotFound) => None,
                Err(_) => return None,
            };
            cache.insert(name.clone(), stream);
        }
        copies.extend(cache.get(&name).cloned().flatten().map(|to| QueueCopy {
            subject: subject_by_priority(Some(streams), &to, mainstem_message::priority(headers)),
            to,
            headers: headers.to_vec(),
        }));
    }
    Some(copies)
}

impl DeadLetterRoute {
    /// Reads a queue's dead-letter settings. Returns `None` if the queue was deleted, or its dead-lettering was removed or is
    /// suspended.
    fn new(queues: &Queues, streams: &Streams, stream: &StreamRef) -> Option<Self> {
        if queues.reauthorize_dead_lettering(stream) {
            return None;
        }
        let metadata = streams.metadata(stream.account(), stream.name())?;
        let arguments = Arguments::effective(&metadata)?;
        let key = arguments.text(DEAD_LETTER_ROUTING_KEY);
        let grants = suspension::owners_of(&metadata);
        let owners = match key {
            Some(_) => Vec::new(),
            None => queues.suspensions.principals(stream.account(), &grants),
        };
        Some(Self {
            account: Arc::clone(stream.account()),
            queue: names::name_of(stream),
            exchange: arguments.text(DEAD_LETTER_EXCHANGE)?,
            key,
            owners,
            grants,
            keeps_unrouted: arguments.text("x-dead-letter-strategy").as_deref() == Some("at-least-once"),
        })
    }

    fn permits(&self, key: &str) -> bool {
        self.owners.is_empty()
            || self
                .owners
                .iter()
                .any(|owner| !permissions::denies_key(owner, &self.exchange, key))
    }
}

/// Whether the copy can never be stored. It is then logged and dropped, so that it does not block later messages.
fn is_permanent_failure(error: &Error, queue: &str) -> bool {
    let is_permanent_failure = matches!(error, Error::MessageTooLarge);
    if is_permanent_failure {
        tracing::warn!(queue, %error, "dropping a dead-lettered message");
    }
    is_permanent_failure
}
