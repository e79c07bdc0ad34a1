//! Taps that take API requests, acknowledgements and flow control replies from the core, on the publisher's worker.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::auth::Reader;
use mainstem_core::subject::is_subset;
use mainstem_core::{Forwarded, Run, Source, Tap, TapId};
use mainstem_streams::{Ack, Place, PullRequest, Streams};

use super::ack::{self, AckSubject};
use super::api::{Counts, Request};
use super::asker::Asker;
use super::error::ApiError;
use super::headers::{self, Builder};
use super::json::{self, info::Success};
use super::puller::{self, Attributed};
use super::subject::{Op, PREFIX, SERVED, SYSTEM_SERVED, is_admin_route};
use super::{API_LEVEL, JetStream, Tapped, guard, pull, status};

pub(super) const FLOW_CONTROL: &str = "$JS.FC.>";

/// Link channel for messages forwarded to a stream's leader, which dispatches them by subject.
pub(crate) const CHANNEL: u8 = 1;

/// Link channel for messages from a client-only node. The receiver passes them to the taps that match their subject.
pub(crate) const GUEST_CHANNEL: u8 = 2;

/// The channel of `nats trace` requests, which the NATS frontend handles.
pub const TRACE_CHANNEL: u8 = 3;

/// Installs an account's API taps.
pub(crate) fn add(jetstream: &Arc<JetStream>, account: &Arc<Account>) -> Tapped {
    let counts = Arc::<Counts>::default();
    let enabled = Arc::<AtomicBool>::default();
    let domain = jetstream.config.domain.as_ref();
    let of_domain = domain.map(|domain| format!("$JS.{domain}.API."));
    let mut taps: Vec<Arc<dyn Tap>> = Vec::new();
    let mut ids = Vec::new();
    for prefix in [Some(PREFIX.to_owned()), of_domain].into_iter().flatten() {
        let tap = Arc::new(ApiTap {
            jetstream: Arc::clone(jetstream),
            account: Arc::clone(account),
            prefix_len: prefix.len(),
            is_system: false,
            enabled: Arc::clone(&enabled),
            counts: Arc::clone(&counts),
        });
        ids.extend(account.add_tap(format!("{prefix}>").as_bytes(), Arc::clone(&tap) as Arc<dyn Tap>));
        taps.push(tap);
    }
    let acks = Arc::new(AckTap {
        jetstream: Arc::clone(jetstream),
        account: Arc::clone(account),
    });
    Tapped {
        account: account.name.clone(),
        enabled,
        counts,
        taps,
        acks,
        ids,
    }
}

/// Installs the tap of the system account, which has no streams but serves cluster-wide requests.
pub(crate) fn add_system(jetstream: &Arc<JetStream>, account: &Arc<Account>) -> Option<TapId> {
    let tap = Arc::new(ApiTap {
        jetstream: Arc::clone(jetstream),
        account: Arc::clone(account),
        prefix_len: PREFIX.len(),
        is_system: true,
        enabled: Arc::new(AtomicBool::new(true)),
        counts: Arc::default(),
    });
    account.add_tap(format!("{PREFIX}>").as_bytes(), tap)
}

/// Receives messages that other nodes forward, because this node leads the stream or because they store no streams.
pub(crate) struct HandedOver(pub(crate) Weak<JetStream>);

impl Forwarded for HandedOver {
    fn take(&self, source: Source, channel: u8, run: &Run<'_>) {
        let Some(jetstream) = self.0.upgrade() else {
            return;
        };
        match channel {
            GUEST_CHANNEL => jetstream.take_of_guest(source, run),
            TRACE_CHANNEL => {
                if let Some(peers) = jetstream.front.peers() {
                    peers.trace(source, run);
                }
            }
            _ => {
                if let Some(tap) = jetstream.tap_of(source, run.subject) {
                    tap.take(source, run);
                }
            }
        }
    }
}

impl JetStream {
    fn take_of_guest(&self, source: Source, run: &Run<'_>) {
        let Some(account) = self.front.node.accounts.get(source.account) else {
            return;
        };
        if !account.give_to_taps(source, run) {
            status::answer_nobody(&self.front.node, &account, run);
        }
    }
}

/// Forwards a run if another node leads the stream's group, and returns whether it did. A run that was already forwarded is not
/// forwarded again here, since two nodes may each take the other for the leader.
fn pass_on(jetstream: &JetStream, source: Source, place: Option<Place>, run: &Run<'_>) -> bool {
    match place {
        Some(Place::There(node)) if source.node == 0 => {
            jetstream.front.node.forward(node, CHANNEL, source, run).is_ok()
        }
        _ => false,
    }
}

/// Enables JetStream for an account.
pub(crate) fn enable(account: &Account, tapped: &mut Tapped) {
    for filter in [ack::FILTER, FLOW_CONTROL] {
        let tap = Arc::clone(&tapped.acks) as Arc<dyn Tap>;
        tapped.ids.extend(account.add_tap(filter.as_bytes(), tap));
    }
    tapped.enabled.store(true, Ordering::Relaxed);
}

/// The tap for API requests.
struct ApiTap {
    jetstream: Arc<JetStream>,
    account: Arc<Account>,
    prefix_len: usize,
    is_system: bool,
    enabled: Arc<AtomicBool>,
    counts: Arc<Counts>,
}

impl Tap for ApiTap {
    fn responds(&self, run: &Run<'_>) -> bool {
        !is_admin_route(run.subject)
    }

    fn take(&self, source: Source, run: &Run<'_>) {
        let subject = run.subject.get(self.prefix_len..).unwrap_or_default();
        let Some((subject, op)) = std::str::from_utf8(subject)
            .ok()
            .and_then(|subject| Some((subject, Op::parse(subject)?)))
            .filter(|(subject, op)| self.serves(subject.as_bytes(), op))
        else {
            return self.refuse_route(subject, run);
        };
        let redirected = self
            .jetstream
            .redirect_to_mirror(&self.account.name, &op)
            .filter(|_| self.is_enabled());
        let (subject, op) = redirected
            .as_deref()
            .and_then(|subject| Some((subject, Op::parse(subject)?)))
            .unwrap_or((subject, op));
        let place = match op.is_answered_by_subject() {
            true => self.place(&op),
            false => None,
        };
        let attributed = place
            .filter(|place| *place != Place::Here)
            .and_then(|_| Attributed::new(source, run, || puller::level(&self.jetstream)));
        let run = &attributed.as_ref().map_or(*run, Attributed::run);
        if pass_on(&self.jetstream, source, place, run) {
            return;
        }
        // There is no reachable leader, which is usually temporary.
        let is_unled = place.is_some_and(|place| place != Place::Here);
        if is_unled
            && self
                .jetstream
                .hold(&self.account, op.stream().unwrap_or_default(), run)
        {
            return;
        }
        for entry in run.entries {
            if puller::refuse(&self.jetstream, &self.account, run, entry) {
                continue;
            }
            let (block, body) = run.bytes(entry.body).split_at(entry.header_len as usize);
            let user = match op {
                Op::Next { .. }
                | Op::ConsumerCreate(_)
                | Op::Transfer(_)
                | Op::StreamCreate { .. }
                | Op::StreamUpdate { .. } => puller::user(source, block),
                _ => Box::default(),
            };
            let asked = Asked {
                asker: Asker {
                    source,
                    subject: run.subject,
                    user: &user,
                },
                reply: run.reply(entry),
                too_new: wants_newer(block),
                is_redirected: redirected.is_some(),
                body,
            };
            match op {
                _ if is_unled => self.nobody(&asked),
                Op::Next { stream, consumer } => self.pull(stream, consumer, &asked),
                op if guard::needs_reader(op) => {
                    let reader = puller::reader(&self.jetstream, &self.account, source, block);
                    self.queue(subject, &op, &asked, reader);
                }
                op => self.queue(subject, &op, &asked, Reader::default()),
            }
        }
    }

    fn is_full(&self) -> bool {
        self.jetstream.is_full()
    }
}

/// An API request borrowed from the publisher's buffer.
struct Asked<'a> {
    asker: Asker<'a>,
    reply: &'a [u8],
    /// Whether it requires a newer API level than this server supports.
    too_new: bool,
    /// Whether this direct get was redirected from an origin to its mirror.
    is_redirected: bool,
    body: &'a [u8],
}

fn is_among(routes: &[&str], subject: &[u8]) -> bool {
    routes.iter().any(|route| is_subset(subject, route.as_bytes()))
}

impl ApiTap {
    fn serves(&self, subject: &[u8], op: &Op<'_>) -> bool {
        match self.is_system {
            true => is_among(SYSTEM_SERVED, subject),
            false => op.is_answered_by_subject() || is_among(SERVED, subject),
        }
    }

    /// Refuses an unserved subject with a JSON error, because clients report "no responders" as "JetStream is not enabled".
    fn refuse_route(&self, subject: &[u8], run: &Run<'_>) {
        if is_admin_route(run.subject) {
            return;
        }
        let error = match self.is_system {
            true if is_among(SERVED, subject) => ApiError::not_enabled_for_account(),
            false if is_among(SYSTEM_SERVED, subject) => {
                ApiError::new(403, 10003, "this request requires a system account user")
            }
            _ if subject.starts_with(b"ACCOUNT.") => {
                ApiError::new(400, 10003, "this request is not supported")
            }
            _ => ApiError::bad_request(),
        };
        let json = json::answer::<Success>("system", &Err(error));
        for entry in run.entries.iter().filter(|entry| !entry.reply.is_empty()) {
            self.jetstream.send(&self.account, run.reply(entry), b"", &json);
        }
    }

    /// Finds the node that serves a pull or direct get. Pulls need the leader, while any replica can serve a direct get after
    /// catching up.
    fn place(&self, op: &Op<'_>) -> Option<Place> {
        let (streams, stream) = (self.streams()?, op.stream()?);
        let is_pull = matches!(op, Op::Next { .. });
        if !is_pull && streams.has_replica(&self.account.name, stream) {
            return Some(Place::Here);
        }
        streams.place(&self.account.name, stream)
    }

    fn pull(&self, stream: &str, consumer: &str, asked: &Asked<'_>) {
        if asked.reply.is_empty() {
            return;
        }
        if asked.too_new {
            return self.status(asked.reply, 412, "Required Api Level");
        }
        let (reply, asker) = asked.asker.pack(asked.reply);
        match pull::parse(asked.body, reply) {
            Err(_)
                if super::peek::try_start(
                    &self.jetstream,
                    &self.account,
                    (stream, consumer),
                    asked.reply,
                    asked.body,
                ) => {}
            Err(why) => self.status(asked.reply, 400, &format!("Bad Request - {why}")),
            Ok(request) => {
                let request = PullRequest { asker, ..request };
                if !self.pulled(stream, consumer, request) {
                    self.nobody(asked);
                }
            }
        }
    }

    /// Submits a pull request. Returns whether the stream service accepted it.
    fn pulled(&self, stream: &str, consumer: &str, request: PullRequest) -> bool {
        let streams = self.streams();
        streams.is_some_and(|streams| {
            streams
                .pull(&self.account.name, stream, consumer, request)
                .is_ok()
        })
    }

    fn queue(&self, subject: &str, op: &Op<'_>, asked: &Asked<'_>, reader: Reader) {
        let direct = match op {
            Op::DirectGet { stream } | Op::DirectGetLast { stream, .. } => Some(*stream),
            _ => None,
        };
        if let Some(stream) = direct
            && !asked.is_redirected
            && !self.gives_directly(stream)
        {
            return self.nobody(asked);
        }
        let request = Request {
            account: Arc::clone(&self.account),
            source: asked.asker.source,
            user: direct
                .is_none()
                .then(|| puller::user(asked.asker.source, b""))
                .filter(|user| !user.is_empty()),
            owner: Some(asked.asker.user)
                .filter(|user| !user.is_empty())
                .map(Box::from),
            reader,
            subject: subject.into(),
            reply: Bytes::copy_from_slice(asked.reply),
            body: Bytes::copy_from_slice(asked.body),
            too_new: asked.too_new,
            enabled: self.is_enabled(),
            counts: Arc::clone(&self.counts),
        };
        let api = &self.jetstream.api;
        let queued = match direct {
            Some(_) => api.queue_direct(request),
            None => api.queue(request),
        };
        if let Some(request) = queued {
            super::api::refuse_busy(&self.jetstream, &request);
        }
    }

    fn gives_directly(&self, stream: &str) -> bool {
        let streams = self.streams();
        streams.is_some_and(|streams| streams.allows_direct(&self.account.name, stream))
    }

    fn streams(&self) -> Option<Arc<Streams>> {
        self.jetstream.streams().filter(|_| self.is_enabled())
    }

    fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    fn status(&self, reply: &[u8], code: u16, text: &str) {
        let block = Builder::status(code, text).finish();
        self.jetstream.send(&self.account, reply, &block, b"");
    }

    fn nobody(&self, asked: &Asked<'_>) {
        self.jetstream
            .tell_nobody(&self.account, asked.asker, asked.reply);
    }
}

pub(super) const REQUIRED_API_LEVEL: &str = "Nats-Required-Api-Level";

/// Whether the headers require an API level that is unsupported or cannot be parsed.
pub(super) fn wants_newer(block: &[u8]) -> bool {
    let Some(wanted) = headers::value(block, REQUIRED_API_LEVEL) else {
        return false;
    };
    let wanted = std::str::from_utf8(wanted)
        .ok()
        .and_then(|text| text.parse::<u32>().ok());
    wanted.is_none_or(|level| level > API_LEVEL)
}

/// The tap for acknowledgements and flow control replies.
pub(crate) struct AckTap {
    jetstream: Arc<JetStream>,
    account: Arc<Account>,
}

impl Tap for AckTap {
    fn take(&self, source: Source, run: &Run<'_>) {
        let Some(streams) = self.jetstream.streams() else {
            return;
        };
        let stream = stream_of(run.subject).unwrap_or_default();
        let place = streams.place(&self.account.name, stream);
        let attributed = place
            .filter(|place| *place != Place::Here)
            .and_then(|_| Attributed::new(source, run, || puller::level(&self.jetstream)));
        let run = &attributed.as_ref().map_or(*run, Attributed::run);
        if pass_on(&self.jetstream, source, place, run) {
            return;
        }
        let is_away = place.is_some_and(|place| place != Place::Here)
            && !streams.has_replica(&self.account.name, stream);
        if is_away && self.jetstream.hold(&self.account, stream, run) {
            return;
        }
        if !run.subject.starts_with(ack::PREFIX.as_bytes()) {
            return self.flow_control(&streams, run);
        }
        // If there is no leader, or it has just changed, the stream service holds the acknowledgement for the next one.
        let subject = AckSubject::parse(run.subject);
        for entry in run.entries {
            if puller::refuse(&self.jetstream, &self.account, run, entry) {
                continue;
            }
            let (block, payload) = run.bytes(entry.body).split_at(entry.header_len as usize);
            let reply = run.reply(entry);
            let user = match payload.starts_with(b"+NXT") {
                true => puller::user(source, block),
                false => Box::default(),
            };
            let asker = Asker {
                source,
                subject: run.subject,
                user: &user,
            };
            let known =
                subject.is_some_and(|subject| self.acknowledge(&streams, &subject, asker, reply, payload));
            if !known {
                self.jetstream.tell_nobody(&self.account, asker, reply);
            }
        }
    }

    fn is_full(&self) -> bool {
        self.jetstream.is_full()
    }
}

/// The stream that an acknowledgement or flow control reply addresses.
pub(super) fn stream_of(subject: &[u8]) -> Option<&str> {
    match AckSubject::parse(subject) {
        Some(subject) => Some(subject.stream),
        None => flow_control_parts(subject).map(|(stream, ..)| stream),
    }
}

/// Parses `$JS.FC.<stream>.<consumer>.<id>`. The newer form has a domain and an account hash before the stream.
fn flow_control_parts(subject: &[u8]) -> Option<(&str, &str, u64)> {
    let mut tokens = std::str::from_utf8(subject).ok()?.rsplitn(4, '.');
    let (id, consumer, stream) = (tokens.next()?, tokens.next()?, tokens.next()?);
    Some((stream, consumer, id.parse().ok()?))
}

impl AckTap {
    /// Submits an acknowledgement. Returns false if the consumer is unknown.
    fn acknowledge(
        &self,
        streams: &Streams,
        subject: &AckSubject<'_>,
        asker: Asker<'_>,
        reply: &[u8],
        payload: &[u8],
    ) -> bool {
        let (reply, asker) = match reply {
            [] => Default::default(),
            reply => asker.pack(reply),
        };
        let ack = Ack {
            kind: ack::kind(payload, &reply),
            stream_seq: subject.stream_seq,
            consumer_seq: subject.consumer_seq,
            delivered: subject.delivered,
            reply: (!reply.is_empty()).then_some(reply),
            asker,
        };
        let account = &self.account.name;
        streams
            .ack(account, subject.stream, subject.consumer, ack)
            .is_ok()
    }

    fn flow_control(&self, streams: &Streams, run: &Run<'_>) {
        let Some((stream, consumer, id)) = flow_control_parts(run.subject) else {
            return;
        };
        for entry in run.entries {
            let block = &run.body(entry)[..entry.header_len as usize];
            let stored_seq = headers::value(block, "Nats-Last-Stream").map_or(0, headers::number);
            streams.flow_control(&self.account.name, stream, consumer, id, stored_seq);
        }
    }
}
