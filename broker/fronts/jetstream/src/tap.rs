//! Taps that take API requests, acknowledgements and flow control replies from the core, on the publisher's worker.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use mainstem_core::account::Account;
use mainstem_core::auth::Reader;
use mainstem_core::subject::is_subset;
use mainstem_core::{ForwardReceiver, ImportContext, Run, Source, Tap, TapId};
use mainstem_streams::{Ack, LeaderLocation, PullRequest, Streams};

use super::ack::{self, AckSubject};
use super::api::{ApiCounters, Request};
use super::attribution::{self, AttributedRun};
use super::error::ApiError;
use super::headers::{self, Builder};
use super::json::{self, info::Success};
use super::requester::Requester;
use super::subject::{ACCOUNT_SUBJECTS, Op, PREFIX, SYSTEM_SUBJECTS, is_admin_route};
use super::{API_LEVEL, AccountTaps, JetStream, guard, pull, status};

pub(super) const FLOW_CONTROL_FILTER: &str = "$JS.FC.>";

/// Link channel for messages forwarded to a stream's leader, which dispatches them by subject.
pub(crate) const LEADER_CHANNEL: u8 = 1;

/// Link channel for messages from a client-only node. The receiver passes them to the taps that match their subject.
pub(crate) const CLIENT_ONLY_CHANNEL: u8 = 2;

/// The channel of `nats trace` requests, which the NATS frontend handles.
pub const TRACE_CHANNEL: u8 = 3;

/// Installs an account's API taps.
pub(crate) fn install_account_taps(jetstream: &Arc<JetStream>, account: &Arc<Account>) -> AccountTaps {
    let counts = Arc::<ApiCounters>::default();
    let enabled = Arc::<AtomicBool>::default();
    let domain = jetstream.config.domain.as_ref();
    let domain_prefix = domain.map(|domain| format!("$JS.{domain}.API."));
    let mut taps: Vec<Arc<dyn Tap>> = Vec::new();
    let mut ids = Vec::new();
    for prefix in [Some(PREFIX.to_owned()), domain_prefix].into_iter().flatten() {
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
    AccountTaps {
        account: account.name.clone(),
        enabled,
        counts,
        taps,
        acks,
        is_ack_tap_installed: false,
        ids,
    }
}

/// Installs the tap of the system account, which has no streams but serves cluster-wide requests.
pub(crate) fn install_system_tap(jetstream: &Arc<JetStream>, account: &Arc<Account>) -> Option<TapId> {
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
pub(crate) struct ForwardedPublishes(pub(crate) Weak<JetStream>);

impl ForwardReceiver for ForwardedPublishes {
    fn take(&self, source: Source, channel: u8, run: &Run<'_>) {
        let Some(jetstream) = self.0.upgrade() else {
            return;
        };
        match channel {
            CLIENT_ONLY_CHANNEL => jetstream.take_from_client_only(source, run),
            TRACE_CHANNEL => {
                if let Some(peers) = jetstream.front.peers() {
                    peers.handle_trace(source, run);
                }
            }
            _ => {
                if let Some(tap) = jetstream.tap_for_forwarded(source, run.subject) {
                    tap.take(source, None, run);
                }
            }
        }
    }
}

impl JetStream {
    fn take_from_client_only(&self, source: Source, run: &Run<'_>) {
        let Some(account) = self.front.node.accounts.get(source.account) else {
            return;
        };
        if !account.deliver_to_taps(source, run) {
            status::reply_no_responders(&self.front.node, &account, run);
        }
    }
}

/// Forwards a run if another node leads the stream's group, and returns whether it did. A run that was already forwarded is not
/// forwarded again here, since two nodes may each take the other for the leader.
fn forward_to_leader(
    jetstream: &JetStream,
    source: Source,
    location: Option<LeaderLocation>,
    run: &Run<'_>,
) -> bool {
    match location {
        Some(LeaderLocation::Remote(node)) if source.node == 0 => jetstream
            .front
            .node
            .forward(node, LEADER_CHANNEL, source, run)
            .is_ok(),
        _ => false,
    }
}

/// Enables or disables JetStream for an account. The acknowledgement tap stays, so that clients can settle what they have
/// already received.
pub(crate) fn set_enabled(account: &Account, account_taps: &mut AccountTaps, is_enabled: bool) {
    if is_enabled && !account_taps.is_ack_tap_installed {
        account_taps.is_ack_tap_installed = true;
        for filter in [ack::FILTER, FLOW_CONTROL_FILTER] {
            let tap = Arc::clone(&account_taps.acks) as Arc<dyn Tap>;
            account_taps.ids.extend(account.add_tap(filter.as_bytes(), tap));
        }
    }
    let was_enabled = account_taps.enabled.swap(is_enabled, Ordering::Relaxed);
    if was_enabled && !is_enabled {
        tracing::warn!(
            "streams are disabled for account {}: its stored data is kept",
            account.name
        );
    }
}

/// The tap for API requests.
struct ApiTap {
    jetstream: Arc<JetStream>,
    account: Arc<Account>,
    prefix_len: usize,
    is_system: bool,
    enabled: Arc<AtomicBool>,
    counts: Arc<ApiCounters>,
}

impl Tap for ApiTap {
    fn responds(&self, run: &Run<'_>) -> bool {
        !self.is_served_elsewhere(run.subject) && !self.is_imported(run.subject)
    }

    fn take(&self, source: Source, import: Option<&ImportContext<'_>>, run: &Run<'_>) {
        if self.is_imported(run.subject) {
            return;
        }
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
        let location = if op.replies_directly() {
            self.locate(&op)
        } else {
            None
        };
        let attributed = location
            .filter(|location| *location != LeaderLocation::Local)
            .and_then(|_| AttributedRun::new(&self.jetstream.front.access, source, import, run));
        let run = &attributed.as_ref().map_or(*run, AttributedRun::run);
        if forward_to_leader(&self.jetstream, source, location, run) {
            return;
        }
        // There is no reachable leader, which is usually temporary.
        let lacks_leader = location.is_some_and(|location| location != LeaderLocation::Local);
        if lacks_leader
            && self
                .jetstream
                .hold_until_leader(&self.account, op.stream().unwrap_or_default(), run)
        {
            return;
        }
        for entry in run.entries {
            if attribution::refuse_if_denied(&self.jetstream, &self.account, run, entry) {
                continue;
            }
            let (block, body) = run.bytes(entry.body).split_at(entry.header_len as usize);
            let user = match op {
                Op::Next { .. }
                | Op::ConsumerCreate(_)
                | Op::Transfer(_)
                | Op::StreamNames
                | Op::StreamList
                | Op::StreamCreate { .. }
                | Op::StreamUpdate { .. } => attribution::requesting_user(source, import, block),
                _ => Box::default(),
            };
            let incoming = IncomingRequest {
                requester: Requester {
                    source,
                    subject: run.subject,
                    user: &user,
                },
                import,
                reply: run.reply(entry),
                requires_newer_api: requires_newer_api_level(block),
                expected_version: expected_version(block),
                is_redirected: redirected.is_some(),
                body,
            };
            match op {
                _ if lacks_leader => self.send_no_responders(&incoming),
                Op::Next { stream, consumer } => self.pull(stream, consumer, &incoming),
                op if guard::needs_reader(op) => {
                    let reader =
                        attribution::read_permissions(&self.jetstream, &self.account, source, import, block);
                    self.queue(subject, &op, &incoming, reader);
                }
                op => self.queue(subject, &op, &incoming, Reader::default()),
            }
        }
    }

    fn is_full(&self) -> bool {
        self.jetstream.is_full()
    }
}

/// An API request borrowed from the publisher's buffer.
struct IncomingRequest<'a> {
    requester: Requester<'a>,
    import: Option<&'a ImportContext<'a>>,
    reply: &'a [u8],
    /// Whether it requires a newer API level than this server supports.
    requires_newer_api: bool,
    expected_version: Option<u64>,
    /// Whether this direct get was redirected from an origin to its mirror.
    is_redirected: bool,
    body: &'a [u8],
}

fn matches_any(routes: &[&str], subject: &[u8]) -> bool {
    routes.iter().any(|route| is_subset(subject, route.as_bytes()))
}

impl ApiTap {
    fn serves(&self, subject: &[u8], op: &Op<'_>) -> bool {
        if self.is_system {
            matches_any(SYSTEM_SUBJECTS, subject)
        } else {
            op.replies_directly() || matches_any(ACCOUNT_SUBJECTS, subject)
        }
    }

    /// An account without JetStream can import the API under its own name.
    fn is_imported(&self, subject: &[u8]) -> bool {
        !self.is_enabled() && self.account.imports_service(subject)
    }

    /// Whether another handler answers. An importer's `PREFIX.$KV.` publish also matches its import of the API as `PREFIX.>`.
    fn is_served_elsewhere(&self, subject: &[u8]) -> bool {
        let route = subject.get(self.prefix_len..).unwrap_or_default();
        is_admin_route(subject) || (route.starts_with(b"$KV.") && self.account.exports_service(subject))
    }

    /// Refuses an unserved subject with a JSON error, because clients report "no responders" as "JetStream is not enabled".
    fn refuse_route(&self, subject: &[u8], run: &Run<'_>) {
        if self.is_served_elsewhere(run.subject) {
            return;
        }
        let error = match self.is_system {
            true if matches_any(ACCOUNT_SUBJECTS, subject) => ApiError::not_enabled_for_account(),
            false if matches_any(SYSTEM_SUBJECTS, subject) => {
                ApiError::new(403, 10003, "this request requires a system account user")
            }
            _ if subject.starts_with(b"ACCOUNT.") => {
                ApiError::new(400, 10003, "this request is not supported")
            }
            _ => ApiError::bad_request(),
        };
        let json = json::encode_response::<Success>("system", &Err(error));
        for entry in run.entries.iter().filter(|entry| !entry.reply.is_empty()) {
            self.jetstream.send(&self.account, run.reply(entry), b"", &json);
        }
    }

    /// Finds the node that serves a pull or direct get. Pulls need the leader, while any replica can serve a direct get after
    /// catching up.
    fn locate(&self, op: &Op<'_>) -> Option<LeaderLocation> {
        let streams = self.streams()?;
        let stream = op.stream()?;
        let is_pull = matches!(op, Op::Next { .. });
        if !is_pull && streams.cluster().has_replica(&self.account.name, stream) {
            return Some(LeaderLocation::Local);
        }
        streams
            .cluster()
            .leader_location_by_name(&self.account.name, stream)
    }

    fn pull(&self, stream: &str, consumer: &str, incoming: &IncomingRequest<'_>) {
        if incoming.reply.is_empty() {
            return;
        }
        if incoming.requires_newer_api {
            return self.send_status(incoming.reply, 412, "Required Api Level");
        }
        let (reply, requester) = incoming.requester.pack(incoming.reply);
        match pull::parse(incoming.body, reply) {
            Err(_)
                if super::peek::try_start(
                    &self.jetstream,
                    &self.account,
                    (stream, consumer),
                    incoming.reply,
                    incoming.body,
                ) => {}
            Err(reason) => self.send_status(incoming.reply, 400, &format!("Bad Request - {reason}")),
            Ok(request) => {
                let request = PullRequest { requester, ..request };
                if !self.submit_pull(stream, consumer, request) {
                    self.send_no_responders(incoming);
                }
            }
        }
    }

    /// Submits a pull request. Returns whether the stream service accepted it.
    fn submit_pull(&self, stream: &str, consumer: &str, request: PullRequest) -> bool {
        let streams = self.streams();
        streams.is_some_and(|streams| {
            streams
                .consumers()
                .pull(&self.account.name, stream, consumer, request)
                .is_ok()
        })
    }

    fn queue(&self, subject: &str, op: &Op<'_>, incoming: &IncomingRequest<'_>, reader: Reader) {
        let direct = match op {
            Op::DirectGet { stream } | Op::DirectGetLast { stream, .. } => Some(*stream),
            _ => None,
        };
        if let Some(stream) = direct
            && !incoming.is_redirected
            && !self.allows_direct_get(stream)
        {
            return self.send_no_responders(incoming);
        }
        let request = Request {
            account: Arc::clone(&self.account),
            source: incoming.requester.source,
            user: direct
                .is_none()
                .then(|| attribution::requesting_user(incoming.requester.source, incoming.import, b""))
                .filter(|user| !user.is_empty()),
            owner: Some(incoming.requester.user)
                .filter(|user| !user.is_empty())
                .map(Box::from),
            reader,
            subject: subject.into(),
            reply: Bytes::copy_from_slice(incoming.reply),
            body: Bytes::copy_from_slice(incoming.body),
            requires_newer_api: incoming.requires_newer_api,
            expected_version: incoming.expected_version,
            enabled: self.is_enabled(),
            counts: Arc::clone(&self.counts),
        };
        let api = &self.jetstream.api;
        let rejected = match direct {
            Some(_) => api.queue_direct(request),
            None => api.queue(request),
        };
        if let Some(request) = rejected {
            super::api::refuse_busy(&self.jetstream, &request);
        }
    }

    fn allows_direct_get(&self, stream: &str) -> bool {
        let streams = self.streams();
        streams.is_some_and(|streams| streams.allows_direct(&self.account.name, stream))
    }

    fn streams(&self) -> Option<Arc<Streams>> {
        self.jetstream.streams().filter(|_| self.is_enabled())
    }

    fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    fn send_status(&self, reply: &[u8], code: u16, text: &str) {
        let block = Builder::status(code, text).finish();
        self.jetstream.send(&self.account, reply, &block, b"");
    }

    fn send_no_responders(&self, incoming: &IncomingRequest<'_>) {
        self.jetstream
            .send_no_responders(&self.account, incoming.requester, incoming.reply);
    }
}

/// The version that the headers expect. A malformed one matches no resource.
fn expected_version(block: &[u8]) -> Option<u64> {
    let value = headers::value(block, mainstem_streams::version::HEADER)?;
    Some(String::from_utf8_lossy(value).parse().unwrap_or(u64::MAX))
}

pub(super) const REQUIRED_API_LEVEL: &str = "Nats-Required-Api-Level";

/// Whether the headers require an API level that is unsupported or cannot be parsed.
pub(super) fn requires_newer_api_level(block: &[u8]) -> bool {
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
    fn settles(&self, subject: &[u8]) -> bool {
        // Interest does not count here as it does in `responds`, because a link can withdraw it before the acknowledgement.
        if self.jetstream.front.node.domain.names_another(subject) {
            return false;
        }
        let (Some(ack), Some(streams)) = (AckSubject::parse(subject), self.jetstream.streams()) else {
            return false;
        };
        let account = &self.account.name;
        // Only a stream's replicas know its consumers.
        if streams.cluster().has_replica(account, ack.stream) {
            streams
                .consumers()
                .config(account, ack.stream, ack.consumer)
                .is_some()
        } else {
            streams.config(account, ack.stream).is_some()
        }
    }

    fn responds(&self, run: &Run<'_>) -> bool {
        !self
            .jetstream
            .front
            .node
            .domain
            .is_foreign(&self.account, run.subject)
    }

    fn take(&self, source: Source, import: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let Some(streams) = self.jetstream.streams().filter(|_| self.responds(run)) else {
            return;
        };
        let subject = AckSubject::parse(run.subject);
        let stream = subject.map(|subject| subject.stream);
        let stream = stream.or_else(|| stream_of(run.subject)).unwrap_or_default();
        let location = streams
            .cluster()
            .leader_location_by_name(&self.account.name, stream);
        let attributed = location
            .filter(|location| *location != LeaderLocation::Local)
            .and_then(|_| AttributedRun::new(&self.jetstream.front.access, source, import, run));
        let run = &attributed.as_ref().map_or(*run, AttributedRun::run);
        if forward_to_leader(&self.jetstream, source, location, run) {
            return;
        }
        let is_remote = location.is_some_and(|location| location != LeaderLocation::Local)
            && !streams.cluster().has_replica(&self.account.name, stream);
        if is_remote && self.jetstream.hold_until_leader(&self.account, stream, run) {
            return;
        }
        if !run.subject.starts_with(ack::PREFIX.as_bytes()) {
            return self.handle_flow_control(&streams, run);
        }
        // If there is no leader, or it has just changed, the stream service holds the acknowledgement for the next one.
        for entry in run.entries {
            if attribution::refuse_if_denied(&self.jetstream, &self.account, run, entry) {
                continue;
            }
            let (block, payload) = run.bytes(entry.body).split_at(entry.header_len as usize);
            let reply = run.reply(entry);
            let user = if payload.starts_with(b"+NXT") {
                attribution::requesting_user(source, import, block)
            } else {
                Box::default()
            };
            let requester = Requester {
                source,
                subject: run.subject,
                user: &user,
            };
            let known = subject
                .is_some_and(|subject| self.acknowledge(&streams, &subject, requester, reply, payload));
            if !known {
                self.jetstream.send_no_responders(&self.account, requester, reply);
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
        None => parse_flow_control_subject(subject).map(|(stream, ..)| stream),
    }
}

/// Parses `$JS.FC.<stream>.<consumer>.<id>`. The newer form has a domain and an account hash before the stream.
fn parse_flow_control_subject(subject: &[u8]) -> Option<(&str, &str, u64)> {
    let mut tokens = std::str::from_utf8(subject).ok()?.rsplitn(4, '.');
    let id = tokens.next()?;
    let consumer = tokens.next()?;
    let stream = tokens.next()?;
    Some((stream, consumer, id.parse().ok()?))
}

impl AckTap {
    /// Submits an acknowledgement. Returns false if the consumer is unknown.
    fn acknowledge(
        &self,
        streams: &Streams,
        subject: &AckSubject<'_>,
        requester: Requester<'_>,
        reply: &[u8],
        payload: &[u8],
    ) -> bool {
        let (reply, requester) = match reply {
            [] => Default::default(),
            reply => requester.pack(reply),
        };
        let ack = Ack {
            kind: ack::parse_kind(payload, &reply),
            stream_seq: subject.stream_seq,
            consumer_seq: subject.consumer_seq,
            delivered: subject.delivered,
            reply: (!reply.is_empty()).then_some(reply),
            requester,
        };
        let account = &self.account.name;
        streams
            .consumers()
            .ack(account, subject.stream, subject.consumer, ack)
            .is_ok()
    }

    fn handle_flow_control(&self, streams: &Streams, run: &Run<'_>) {
        let Some((stream, consumer, id)) = parse_flow_control_subject(run.subject) else {
            return;
        };
        for entry in run.entries {
            let block = &run.body(entry)[..entry.header_len as usize];
            let stored_seq = headers::value(block, "Nats-Last-Stream").map_or(0, headers::number);
            streams
                .consumers()
                .flow_control(&self.account.name, stream, consumer, id, stored_seq);
        }
    }
}
