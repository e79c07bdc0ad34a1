//! Packet tracing of one client, in both directions.
//!
//! On each worker, [`WorkerTraces`] tracks the traced connections. While there are none, a read or write costs one flag check.
//! Captured packets go through a bounded queue to a task that decodes and publishes them ([`run`]).

mod packet;
mod reader;
mod run;
mod split;

use std::cell::{Cell, RefCell};
use std::io::IoSlice;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use mainstem_core::account::AccountId;
use tokio::sync::mpsc;
use wire_mqtt::{Packet, Parsed, Version, parse};

use self::split::Splitter;
use crate::connection::{Connection, Local, WithClient};

pub(crate) use packet::version_name;
pub(crate) use run::{Traces, begin};

/// Bytes captured per packet, without and with payloads.
const CAPTURE_BYTES: usize = 1 << 10;
const CAPTURE_BYTES_WITH_PAYLOAD: usize = 16 << 10;
/// Maximum number of packets buffered for a connection until its account is known.
const MAX_BUFFERED_PACKETS: usize = 16;

/// An active trace of one client ID.
pub(crate) struct ClientTrace {
    /// Unique among this node's traces.
    id: u64,
    client_id: Box<str>,
    /// Restricts the trace to one account.
    account: Option<AccountId>,
    with_payload: bool,
    events: mpsc::Sender<CapturedEvent>,
    /// Number of events dropped because the queue was full.
    dropped: AtomicU64,
}

/// A packet or close captured on a traced connection.
struct CapturedEvent {
    at: SystemTime,
    conn: u64,
    peer: SocketAddr,
    kind: CapturedKind,
}

enum CapturedKind {
    Packet {
        is_from_client: bool,
        version: Version,
        head: Box<[u8]>,
        bytes: usize,
    },
    Closed(Box<str>),
}

impl ClientTrace {
    fn record(&self, events: CapturedEvent) {
        if self.events.try_send(events).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn matches(&self, account: AccountId, client_id: &str) -> bool {
        *self.client_id == *client_id && self.account.is_none_or(|only| only == account)
    }

    fn capture_limit(&self) -> usize {
        if self.with_payload {
            CAPTURE_BYTES_WITH_PAYLOAD
        } else {
            CAPTURE_BYTES
        }
    }
}

/// Captures the packets of one connection for one trace.
struct ConnectionTracer {
    trace: Arc<ClientTrace>,
    conn: u64,
    peer: SocketAddr,
    version: Version,
    from_client: Splitter,
    to_client: Splitter,
    /// Events captured before the connection's account is known.
    buffered: Option<Vec<CapturedEvent>>,
}

impl ConnectionTracer {
    fn new(trace: &Arc<ClientTrace>, (conn, peer): (u64, SocketAddr), version: Version) -> Self {
        Self {
            trace: Arc::clone(trace),
            conn,
            peer,
            version,
            from_client: Splitter::default(),
            to_client: Splitter::default(),
            buffered: None,
        }
    }

    fn feed(&mut self, bytes: &[u8], is_from_client: bool) {
        let (splitter, buffered) = if is_from_client {
            (&mut self.from_client, &mut self.buffered)
        } else {
            (&mut self.to_client, &mut self.buffered)
        };
        let trace = &self.trace;
        let conn = self.conn;
        let peer = self.peer;
        let version = self.version;
        splitter.feed(bytes, trace.capture_limit(), |head, bytes| {
            let kind = CapturedKind::Packet {
                is_from_client,
                version,
                head: head.into(),
                bytes,
            };
            let event = CapturedEvent {
                at: SystemTime::now(),
                conn,
                peer,
                kind,
            };
            match buffered {
                Some(buffered) if buffered.len() < MAX_BUFFERED_PACKETS => buffered.push(event),
                Some(_) => {}
                None => trace.record(event),
            }
        });
    }
}

/// The active traces and traced connections of one worker.
#[derive(Default)]
pub(crate) struct WorkerTraces {
    is_active: Cell<bool>,
    traces: RefCell<Vec<Arc<ClientTrace>>>,
    tracers: RefCell<Vec<ConnectionTracer>>,
}

impl WorkerTraces {
    #[inline]
    pub(crate) fn any_active(&self) -> bool {
        self.is_active.get()
    }

    fn begin(&self, local: &Local, trace: &Arc<ClientTrace>) {
        self.traces.borrow_mut().push(Arc::clone(trace));
        self.is_active.set(true);
        let clients = local.state.clients.borrow();
        let found = clients
            .iter()
            .filter(|((account, id), _)| trace.matches(*account, id));
        for pair in found.filter_map(|(_, conn)| local.pair(*conn)) {
            let version = pair.connection.with_client(|client| client.version);
            let endpoint = (pair.conn.id(), pair.connection.info.peer);
            if let Some(version) = version {
                let mut tracer = ConnectionTracer::new(trace, endpoint, version);
                // Skip the pending output, whose first packet may be partly written already.
                tracer.to_client = Splitter::skipping(pair.conn.pending_bytes());
                self.tracers.borrow_mut().push(tracer);
            }
        }
    }

    fn end(&self, id: u64) {
        self.tracers.borrow_mut().retain(|tracer| tracer.trace.id != id);
        let mut traces = self.traces.borrow_mut();
        traces.retain(|trace| trace.id != id);
        self.is_active.set(!traces.is_empty());
    }

    /// Captures bytes that were read and processed.
    #[cold]
    pub(crate) fn on_read(&self, connection: &Connection, conn: u64, bytes: &[u8]) {
        let mut tracers = self.tracers.borrow_mut();
        // A new connection can be matched to a trace only by the client ID in its CONNECT.
        if !tracers.iter().any(|tracer| tracer.conn == conn)
            && let Ok(Parsed::Packet(Packet::Connect(connect), _)) = parse(bytes, None, usize::MAX)
        {
            let traces = self.traces.borrow();
            let matching = traces
                .iter()
                .filter(|trace| *trace.client_id == *connect.client_id);
            tracers.extend(matching.map(|trace| {
                let mut tracer = ConnectionTracer::new(trace, (conn, connection.info.peer), connect.version);
                tracer.buffered = Some(Vec::new());
                tracer
            }));
        }
        let connection_tracers = tracers.iter_mut().filter(|tracer| tracer.conn == conn);
        connection_tracers.for_each(|tracer| tracer.feed(bytes, true));
    }

    /// Captures the first `count` bytes of `slices`, which were written.
    #[cold]
    pub(crate) fn on_write(&self, connection: &Connection, slices: &[IoSlice<'_>], mut count: usize) {
        let Some(conn) = connection.conn() else { return };
        let mut tracers = self.tracers.borrow_mut();
        // By the first write, authentication has either set the account or failed.
        tracers.retain_mut(|tracer| {
            let is_in_account = tracer.trace.account.is_none_or(|only| only == conn.account());
            if tracer.conn != conn.id() || tracer.buffered.is_none() {
                return true;
            }
            let buffered = tracer.buffered.take().unwrap_or_default();
            if is_in_account {
                buffered.into_iter().for_each(|event| tracer.trace.record(event));
            }
            is_in_account
        });
        for slice in slices {
            let written = &slice[..slice.len().min(count)];
            count -= written.len();
            let connection_tracers = tracers.iter_mut().filter(|tracer| tracer.conn == conn.id());
            connection_tracers.for_each(|tracer| tracer.feed(written, false));
        }
    }

    /// Records the close and stops tracing the connection.
    pub(crate) fn on_close(&self, conn: u64, reason: &str) {
        if !self.any_active() {
            return;
        }
        self.tracers.borrow_mut().retain(|tracer| {
            if tracer.conn == conn && tracer.buffered.is_none() {
                tracer.trace.record(CapturedEvent {
                    at: SystemTime::now(),
                    conn,
                    peer: tracer.peer,
                    kind: CapturedKind::Closed(reason.into()),
                });
            }
            tracer.conn != conn
        });
    }
}
