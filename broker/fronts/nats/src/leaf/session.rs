//! The state of one connection, and its adapter to the connection driver that all frontends share.

use std::borrow::Cow;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use front_common::connection_registry::{ClientProfile, InspectSession, SubscriptionInfo, truncate_name};
use front_common::{ConnectionCount, ConnectionPair, Progress};
use mainstem_core::auth::{AuthError, Principal};
use mainstem_core::{Conn, Encoder, Node, Traffic};
use wire_nats::encode;

use super::dial::Dial;
use super::domains::Conflict;
use super::encoder::LinkEncoder;
use super::end::End;
use super::heartbeat::{self, Heartbeat};
use super::link::Linked;
use super::login::Admission;
use super::{accept, dial, frames, link, timers};
use crate::error::CloseReason;
use crate::front::Front;
use crate::quote::quote;

pub(super) type Connection = front_common::Connection<Session>;
pub(super) type Local = front_common::Local<Session>;

/// Wraps the NATS frontend to give leaf links their own connection count and write deadline.
pub struct LinkFront(pub(super) Arc<Front>);

/// The part of the handshake that was completed before the connection was handed to its worker thread.
pub enum Start {
    /// INFO was sent before the TLS handshake.
    Greeted {
        id: u64,
        nonce: String,
    },
    Dialed(Box<Dial>),
}

pub(super) type PendingAdmission = Pin<Box<dyn Future<Output = Result<Admission, End>>>>;

pub(super) enum Phase {
    AwaitingConnect,
    /// Authentication is in progress, and input is not processed until it completes.
    LoggingIn(PendingAdmission),
    /// This node has dialed, and sent CONNECT.
    AwaitingInfo,
    Linked(Box<Linked>),
}

/// The other server, as it describes itself.
#[derive(Default)]
pub(super) struct FarSide {
    pub name: String,
    pub server_id: String,
    pub cluster: String,
    pub domain: String,
    pub version: String,
    pub account: String,
    /// Whether the peer is the hub of this link.
    pub is_hub: bool,
    pub is_mainstem: bool,
    pub has_jetstream: bool,
    pub has_headers: bool,
    pub max_payload: Option<usize>,
}

pub struct Session {
    pub(super) phase: Phase,
    pub(super) far: FarSide,
    pub(super) nonce: String,
    /// The state of an outbound connection; `None` for an inbound connection.
    pub(super) dial: Option<Box<Dial>>,
    /// Bytes still to be discarded from a received message that exceeds `max_payload`.
    pub(super) skipped_bytes: usize,
    pub(super) heartbeat: Heartbeat,
    pub(super) next_ping: Instant,
    /// When the oldest unanswered PING was sent.
    pub(super) ping_sent: Option<Instant>,
    pub(super) rtt: Option<Duration>,
    /// When the pending [liveness check](timers::check_liveness) began.
    pub(super) checked_since: Option<Instant>,
    pub(super) domain_conflict: Conflict,
    /// The other side's latest `-ERR`, quoted.
    pub(super) last_error: Option<(Instant, String)>,
}

/// Truncates a name that the peer supplied.
pub(super) fn bounded(name: &str) -> String {
    truncate_name(name).to_owned()
}

pub(super) fn front(connection: &Connection) -> &Arc<Front> {
    &connection.local.front.0
}

impl Session {
    pub(super) fn linked(&self) -> Option<&Linked> {
        match &self.phase {
            Phase::Linked(linked) => Some(linked),
            _ => None,
        }
    }
}

impl front_common::Front for LinkFront {
    fn node(&self) -> &Arc<Node> {
        &self.0.node
    }

    fn connection_count(&self) -> &ConnectionCount {
        &self.0.leaf.open_connections
    }

    fn write_deadline(&self) -> Duration {
        let own = self.0.leaf.config.load().write_deadline_ms;
        own.map_or_else(|| self.0.write_deadline(), Duration::from_millis)
    }

    fn on_publisher_stalled(&self) {
        self.0.on_publisher_stalled();
    }
}

impl front_common::Session for Session {
    type Front = LinkFront;
    type Close = End;
    type Greeting = Start;
    type WorkerState = ();

    const PROTOCOL: &'static str = super::PROTOCOL;

    fn new(_front: &Arc<LinkFront>, start: Option<Start>) -> Self {
        let (phase, nonce, dial) = match start {
            None => (Phase::AwaitingConnect, crate::handshake::nonce(), None),
            Some(Start::Greeted { nonce, .. }) => (Phase::AwaitingConnect, nonce, None),
            Some(Start::Dialed(dial)) => (Phase::AwaitingInfo, String::new(), Some(dial)),
        };
        Self {
            phase,
            far: FarSide::default(),
            nonce,
            dial,
            skipped_bytes: 0,
            heartbeat: Heartbeat::default(),
            next_ping: Instant::now(),
            ping_sent: None,
            rtt: None,
            checked_since: None,
            domain_conflict: Conflict::None,
            last_error: None,
        }
    }

    fn greeted_id(start: &Start) -> Option<u64> {
        match start {
            Start::Greeted { id, .. } => Some(*id),
            Start::Dialed(_) => None,
        }
    }

    fn encoder() -> &'static dyn Encoder {
        LinkEncoder::get(false, false)
    }

    fn log_id_prefix(is_websocket: bool) -> &'static str {
        if is_websocket { "lid_ws" } else { "lid" }
    }

    fn client_name(&self) -> &str {
        &self.far.name
    }

    fn label(&self) -> String {
        self.linked().map_or_else(String::new, |linked| {
            let [name, account] =
                [&self.far.name, &linked.identity.account().name].map(|text| quote(text.as_bytes()));
            format!(" - server {name} - account {account}")
        })
    }

    fn open(connection: &Connection, conn: &Rc<Conn>, is_greeted: bool) {
        let is_dialed = connection.session.borrow().dial.is_some();
        if is_dialed {
            dial::send_connect(connection, conn);
        } else if !is_greeted {
            accept::greet(connection, conn);
        }
        timers::start(connection, conn);
        connection.local.worker.finish_batch();
    }

    #[inline]
    fn process(
        connection: &Connection,
        conn: &Rc<Conn>,
        data: &[u8],
        shared: Option<&Bytes>,
    ) -> Result<Progress, End> {
        frames::process(connection, conn, data, shared)
    }

    fn is_paused(&self) -> bool {
        matches!(self.phase, Phase::LoggingIn(_))
    }

    fn reads_while_blocked(&self) -> bool {
        self.linked().is_some()
    }

    fn poll_resume(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
        accept::poll_login(connection, conn, cx)
    }

    fn on_timer(connection: &Connection, conn: &Rc<Conn>) {
        timers::on_timer(connection, conn);
        heartbeat::on_timer(connection, conn);
    }

    fn expired_reason(error: AuthError) -> End {
        CloseReason::of_lost_access(error).into()
    }

    fn write_close_message(connection: &Connection, conn: &Rc<Conn>, reason: &End) {
        if let Some(text) = reason.error_text() {
            connection
                .local
                .worker
                .enqueue(conn, |out| encode::error(out, &text));
        }
    }

    fn on_closed(connection: &Connection, conn: &Rc<Conn>, reason: &End) {
        link::on_closed(connection, conn, reason);
    }

    fn client_details(connection: &Connection) -> Vec<(&'static str, String)> {
        let name = connection
            .session
            .try_borrow()
            .map(|session| session.far.name.clone());
        vec![
            (
                "start",
                mainstem_text::time::timestamp(connection.info.started_at),
            ),
            ("name", name.unwrap_or_default()),
            ("server", front(connection).server_name()),
            ("kind", "Leafnode".to_owned()),
        ]
    }
}

impl InspectSession for Session {
    fn principal(&self) -> Option<&Principal> {
        self.linked().map(|linked| &*linked.identity)
    }

    fn profile(&self, _conn: &Conn) -> ClientProfile<'_> {
        ClientProfile {
            name: &self.far.name,
            software: ["", &self.far.version],
            ..ClientProfile::default()
        }
    }

    fn subscriptions(&self, _conn: &Conn) -> impl Iterator<Item = SubscriptionInfo> {
        std::iter::empty()
    }

    fn kick_reason() -> End {
        CloseReason::Kicked.into()
    }

    fn event_reason(reason: &End) -> Cow<'_, str> {
        reason.name().into()
    }

    fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    fn traffic(pair: &ConnectionPair<Self>) -> Traffic {
        pair.conn.traffic()
    }
}
