//! One node's trace report for one message, in nats-server's JSON. It is published when its last reference is dropped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use front_jetstream::API_PREFIX;
use mainstem_core::account::Account;
use mainstem_core::{Injection, Missed, Subscription, Tap, Witness};
use mainstem_text::time::timestamp;
use parking_lot::Mutex;
use serde::Serialize;

use super::request::Request;
use crate::connection::Local;
use crate::front::Front;
use crate::monitor::is_default;
use crate::system::ServerInfo;

/// nats-server's numeric connection kinds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Client = 0,
    Router = 1,
}

#[derive(Serialize)]
struct Event {
    r#type: &'static str,
    ts: String,
    #[serde(flatten)]
    what: What,
}

/// The fields of an event, by event type.
#[derive(Serialize)]
#[serde(untagged)]
enum What {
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
struct Message<'a> {
    server: ServerInfo,
    request: Asked<'a>,
    #[serde(skip_serializing_if = "is_default")]
    hops: usize,
    events: &'a [Event],
}

#[derive(Serialize)]
struct Asked<'a> {
    header: &'a BTreeMap<String, Vec<String>>,
    msgsize: usize,
}

/// Another node that receives the message, and the subscriptions there that it is for.
#[derive(Default)]
pub(super) struct Peer {
    pub(super) node: u64,
    pub(super) plain: bool,
    pub(super) queues: Vec<String>,
}

#[derive(Default)]
struct Told {
    events: Vec<Event>,
    peers: Vec<Peer>,
    hops: usize,
}

/// A trace report under construction. Dropping it publishes it.
pub(super) struct Report {
    pub(super) front: Arc<Front>,
    pub(super) account: Arc<Account>,
    pub(super) request: Request,
    pub(super) subject: Box<[u8]>,
    pub(super) size: usize,
    told: Mutex<Told>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Report {
    /// Starts the report for a message of `size` bytes.
    pub(super) fn new(
        front: &Arc<Front>,
        account: &Arc<Account>,
        request: Request,
        subject: &[u8],
        size: usize,
    ) -> Self {
        Self {
            front: Arc::clone(front),
            account: Arc::clone(account),
            request,
            subject: Box::from(subject),
            size,
            told: Mutex::default(),
        }
    }

    /// Records the ingress event, which must be the first.
    pub(super) fn arrived(&self, kind: Kind, cid: u64, name: String) {
        let what = What::Ingress {
            kind: kind as u8,
            cid,
            name,
            acc: self.account.name.clone(),
            subj: text(&self.subject),
            error: None,
        };
        self.add("in", what);
    }

    /// Adds an error to the ingress event.
    pub(super) fn refused(&self, why: String) {
        let mut told = self.told();
        if let Some(What::Ingress { error, .. }) = told.events.first_mut().map(|event| &mut event.what) {
            *error = Some(why);
        }
    }

    pub(super) fn left(&self, egress: Egress) {
        self.add("eg", What::Egress(egress));
    }

    /// Takes the nodes that receive the message, and records their number as the hop count. Each sends its own report.
    pub(super) fn take_peers(&self) -> Vec<Peer> {
        let mut told = self.told();
        told.hops = told.peers.len();
        std::mem::take(&mut told.peers)
    }

    fn add(&self, r#type: &'static str, what: What) {
        let ts = timestamp(SystemTime::now());
        self.told().events.push(Event { r#type, ts, what });
    }

    fn told(&self) -> parking_lot::MutexGuard<'_, Told> {
        self.told.lock()
    }
}

impl Witness for Report {
    fn is_rehearsal(&self) -> bool {
        self.request.is_rehearsal
    }

    fn subscription(&self, subscription: &Subscription, outcome: Result<(), Missed>) {
        let cid = subscription.conn().id();
        let pair = Local::current().and_then(|local| local.pair(cid));
        let name = pair.map(|pair| pair.connection.session.borrow().options.name.clone());
        self.left(Egress {
            kind: Kind::Client as u8,
            cid,
            name: name.unwrap_or_default(),
            sub: text(subscription.filter()),
            queue: text(subscription.queue().unwrap_or_default()),
            error: outcome.err().map(|missed| match missed {
                Missed::Echo => "Not delivered because of no echo",
                Missed::Ended => "Not delivered because subscription is closed",
                Missed::UsedUp => "Not delivered because auto-unsubscribe exceeded",
            }),
            ..Egress::default()
        });
    }

    fn tap(&self, tap: &dyn Tap) {
        let subject = text(&self.subject);
        match tap.name() {
            Some(stream) => {
                let stream = stream.to_owned();
                self.add("js", What::Stream { stream, subject });
            }
            None if subject.starts_with(API_PREFIX) => {
                let what = What::Service {
                    acc: self.front.system_account.clone(),
                    from: subject.clone(),
                    to: subject,
                };
                self.add("si", what);
            }
            None => {}
        }
    }

    fn peer(&self, node: u64, queue: Option<&[u8]>) {
        let mut told = self.told();
        let known = told.peers.iter().position(|peer| peer.node == node);
        let at = known.unwrap_or_else(|| {
            told.peers.push(Peer {
                node,
                ..Peer::default()
            });
            told.peers.len() - 1
        });
        match queue {
            None => told.peers[at].plain = true,
            Some(name) => told.peers[at].queues.push(text(name)),
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let told = std::mem::take(&mut *self.told());
        let mut server = ServerInfo::of(&self.front);
        server.seq = self.front.reports.fetch_add(1, Ordering::Relaxed) + 1;
        let message = Message {
            server,
            request: Asked {
                header: &self.request.header,
                msgsize: self.size,
            },
            hops: told.hops,
            events: &told.events,
        };
        // Strings, numbers and maps with text keys always serialize.
        let json = serde_json::to_vec(&message).unwrap_or_default();
        let dest = self.request.dest.as_bytes();
        let mut injection = Injection::new(&self.account).captured();
        injection.push(dest, dest, b"", b"", &json);
        self.front.node.inject(injection);
    }
}
