//! One node's trace report for one message, in nats-server's JSON. It is published when its last reference is dropped.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use front_jetstream::API_PREFIX;
use mainstem_core::account::Account;
use mainstem_core::{Injection, MessageTracer, SkipReason, Subscription, Tap};
use mainstem_text::time::timestamp;
use parking_lot::Mutex;
use serde::Serialize;

use super::request::TraceRequest;
use crate::connection::Local;
use crate::front::Front;
use crate::monitor::is_default;
use crate::system::ServerInfo;

/// nats-server's numeric connection kinds.
#[derive(Clone, Copy, Debug)]
pub(super) enum ConnectionKind {
    Client = 0,
    Router = 1,
}

#[derive(Serialize)]
struct Event {
    r#type: &'static str,
    ts: String,
    #[serde(flatten)]
    detail: EventDetail,
}

/// The fields of an event, by event type.
#[derive(Serialize)]
#[serde(untagged)]
enum EventDetail {
    Ingress {
        kind: u8,
        cid: u64,
        #[serde(skip_serializing_if = "String::is_empty")]
        name: String,
        acc: String,
        subj: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
    Mapping {
        to: String,
    },
    Egress(Egress),
    Stream {
        stream: String,
        subject: String,
    },
    Service {
        acc: String,
        from: String,
        to: String,
    },
}

/// A delivery to a client or another node, real or simulated.
#[derive(Default, Serialize)]
pub(super) struct Egress {
    pub(super) kind: u8,
    pub(super) cid: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) hop: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) sub: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) queue: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<&'static str>,
}

#[derive(Serialize)]
struct ReportBody<'a> {
    server: ServerInfo,
    request: TracedRequest<'a>,
    #[serde(skip_serializing_if = "is_default")]
    hops: usize,
    events: &'a [Event],
}

#[derive(Serialize)]
struct TracedRequest<'a> {
    header: &'a BTreeMap<String, Vec<String>>,
    msgsize: usize,
}

/// Another node that receives the message, and the subscriptions there that it is for.
#[derive(Default)]
pub(super) struct Peer {
    pub(super) node: u64,
    pub(super) has_plain_subscribers: bool,
    pub(super) queues: Vec<String>,
}

#[derive(Default)]
struct ReportState {
    events: Vec<Event>,
    peers: Vec<Peer>,
    hops: usize,
}

/// A trace report under construction. Dropping it publishes it.
pub(super) struct Report {
    pub(super) front: Arc<Front>,
    pub(super) account: Arc<Account>,
    pub(super) request: TraceRequest,
    subject: Box<[u8]>,
    mapped: OnceLock<Box<[u8]>>,
    pub(super) size: usize,
    state: Mutex<ReportState>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Report {
    /// Starts the report for a message of `size` bytes.
    pub(super) fn new(
        front: &Arc<Front>,
        account: &Arc<Account>,
        request: TraceRequest,
        subject: &[u8],
        size: usize,
    ) -> Self {
        Self {
            front: Arc::clone(front),
            account: Arc::clone(account),
            request,
            subject: Box::from(subject),
            mapped: OnceLock::new(),
            size,
            state: Mutex::default(),
        }
    }

    /// The subject that the message is routed by.
    pub(super) fn subject(&self) -> &[u8] {
        self.mapped.get().unwrap_or(&self.subject)
    }

    /// Records the ingress event, which must be the first.
    pub(super) fn record_ingress(&self, kind: ConnectionKind, cid: u64, name: String) {
        let detail = EventDetail::Ingress {
            kind: kind as u8,
            cid,
            name,
            acc: self.account.name.clone(),
            subj: text(&self.subject),
            error: None,
        };
        self.add("in", detail);
    }

    /// Adds an error to the ingress event.
    pub(super) fn record_ingress_error(&self, reason: String) {
        let mut state = self.lock_state();
        if let Some(EventDetail::Ingress { error, .. }) =
            state.events.first_mut().map(|event| &mut event.detail)
        {
            *error = Some(reason);
        }
    }

    pub(super) fn record_egress(&self, egress: Egress) {
        self.add("eg", EventDetail::Egress(egress));
    }

    /// Takes the nodes that receive the message, and records their number as the hop count. Each sends its own report.
    pub(super) fn take_peers(&self) -> Vec<Peer> {
        let mut state = self.lock_state();
        state.hops = state.peers.len();
        std::mem::take(&mut state.peers)
    }

    fn add(&self, r#type: &'static str, detail: EventDetail) {
        let ts = timestamp(SystemTime::now());
        self.lock_state().events.push(Event { r#type, ts, detail });
    }

    fn lock_state(&self) -> parking_lot::MutexGuard<'_, ReportState> {
        self.state.lock()
    }
}

impl MessageTracer for Report {
    fn is_dry_run(&self) -> bool {
        self.request.is_trace_only
    }

    fn mapping(&self, subject: &[u8]) {
        self.mapped.get_or_init(|| subject.into());
        self.add("sm", EventDetail::Mapping { to: text(subject) });
    }

    fn subscription(&self, subscription: &Subscription, outcome: Result<(), SkipReason>) {
        let cid = subscription.conn().id();
        let pair = Local::current().and_then(|local| local.pair(cid));
        let name = pair.map(|pair| pair.connection.session.borrow().options.name.clone());
        self.record_egress(Egress {
            kind: ConnectionKind::Client as u8,
            cid,
            name: name.unwrap_or_default(),
            sub: text(subscription.filter()),
            queue: text(subscription.queue().unwrap_or_default()),
            error: outcome.err().map(|missed| match missed {
                SkipReason::Echo => "Not delivered because of no echo",
                SkipReason::Ended => "Not delivered because subscription is closed",
                SkipReason::LimitReached => "Not delivered because auto-unsubscribe exceeded",
            }),
            ..Egress::default()
        });
    }

    fn tap(&self, tap: &dyn Tap) {
        let subject = text(self.subject());
        match tap.name() {
            Some(stream) => {
                let stream = stream.to_owned();
                self.add("js", EventDetail::Stream { stream, subject });
            }
            None if subject.starts_with(API_PREFIX) => {
                let detail = EventDetail::Service {
                    acc: self.front.system_account.clone(),
                    from: subject.clone(),
                    to: subject,
                };
                self.add("si", detail);
            }
            None => {}
        }
    }

    fn peer(&self, node: u64, queue: Option<&[u8]>) {
        let mut state = self.lock_state();
        let known = state.peers.iter().position(|peer| peer.node == node);
        let index = known.unwrap_or_else(|| {
            state.peers.push(Peer {
                node,
                ..Peer::default()
            });
            state.peers.len() - 1
        });
        match queue {
            None => state.peers[index].has_plain_subscribers = true,
            Some(name) => state.peers[index].queues.push(text(name)),
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let state = std::mem::take(&mut *self.lock_state());
        let mut server = ServerInfo::new(&self.front);
        server.seq = self.front.trace_reports.fetch_add(1, Ordering::Relaxed) + 1;
        let message = ReportBody {
            server,
            request: TracedRequest {
                header: &self.request.header,
                msgsize: self.size,
            },
            hops: state.hops,
            events: &state.events,
        };
        // Strings, numbers and maps with text keys always serialize.
        let json = serde_json::to_vec(&message).unwrap_or_default();
        let dest = self.request.dest.as_bytes();
        let mut injection = Injection::new(&self.account).deliver_to_taps();
        injection.push(dest, dest, b"", b"", &json);
        self.front.node.inject(injection);
    }
}
