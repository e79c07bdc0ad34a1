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
const HEAD_BYTES: usize = 1 << 10;
const PAYLOAD_BYTES: usize = 16 << 10;
/// Maximum number of packets buffered for a connection until its account is known.
const HELD: usize = 16;

/// An active trace of one client ID.
pub(crate) struct Watch {
    /// Unique among this node's traces.
    number: u64,
    client_id: Box<str>,
    /// Restricts the trace to one account.
    account: Option<AccountId>,
    with_payload: bool,
    seen: mpsc::Sender<Seen>,
    /// Number of events dropped because the queue was full.
    lost: AtomicU64,
}

/// A packet or close captured on a traced connection.
struct Seen {
    at: SystemTime,
    conn: u64,
    peer: SocketAddr,
    what: What,
}

enum What {
    Packet {
        is_from_client: bool,
        version: Version,
        head: Box<[u8]>,
        bytes: usize,
    },
    Closed(Box<str>),
}

impl Watch {
    fn tell(&self, seen: Seen) {
        if self.seen.try_send(seen).is_err() {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn is_about(&self, account: AccountId, client_id: &str) -> bool {
        *self.client_id == *client_id && self.account.is_none_or(|only| only == account)
    }

    fn most(&self) -> usize {
        match self.with_payload {
            true => PAYLOAD_BYTES,
            false => HEAD_BYTES,
        }
    }
}

/// Captures the packets of one connection for one trace.
struct Spy {
    watch: Arc<Watch>,
    conn: u64,
    peer: SocketAddr,
    version: Version,
    from_client: Splitter,
    to_client: Splitter,
    /// Events captured before the connection's account is known.
    held: Option<Vec<Seen>>,
}

impl Spy {
    fn new(watch: &Arc<Watch>, (conn, peer): (u64, SocketAddr), version: Version) -> Self {
        Self {
            watch: Arc::clone(watch),
            conn,
            peer,
            version,
            from_client: Splitter::default(),
            to_client: Splitter::default(),
            held: None,
        }
    }

    fn feed(&mut self, bytes: &[u8], is_from_client: bool) {
        let (splitter, held) = match is_from_client {
            true => (&mut self.from_client, &mut self.held),
            false => (&mut self.to_client, &mut self.held),
        };
        let (watch, conn, peer, version) = (&self.watch, self.conn, self.peer, self.version);
        splitter.feed(bytes, watch.most(), |head, bytes| {
            let what = What::Packet {
                is_from_client,
                version,
                head: head.into(),
                bytes,
            };
            let seen = Seen {
                at: SystemTime::now(),
                conn,
                peer,
                what,
            };
            match held {
                Some(held) if held.len() < HELD => held.push(seen),
                Some(_) => {}
                None => watch.tell(seen),
            }
        });
    }
}

/// The active traces and traced connections of one worker.
#[derive(Default)]
pub(crate) struct Spies {
    is_on: Cell<bool>,
    watches: RefCell<Vec<Arc<Watch>>>,
    spies: RefCell<Vec<Spy>>,
}

impl Spies {
    #[inline]
    pub(crate) fn are_on(&self) -> bool {
        self.is_on.get()
    }

    fn begin(&self, local: &Local, watch: &Arc<Watch>) {
        self.watches.borrow_mut().push(Arc::clone(watch));
        self.is_on.set(true);
        let clients = local.own.clients.borrow();
        let found = clients
            .iter()
            .filter(|((account, id), _)| watch.is_about(*account, id));
        for pair in found.filter_map(|(_, conn)| local.pair(*conn)) {
            let version = pair.connection.with_client(|client| client.version);
            let place = (pair.conn.id(), pair.connection.facts.peer);
            if let Some(version) = version {
                let mut spy = Spy::new(watch, place, version);
                // Skip the pending output, whose first packet may be partly written already.
                spy.to_client = Splitter::after(pair.conn.pending_bytes());
                self.spies.borrow_mut().push(spy);
            }
        }
    }

    fn end(&self, number: u64) {
        self.spies.borrow_mut().retain(|spy| spy.watch.number != number);
        let mut watches = self.watches.borrow_mut();
        watches.retain(|watch| watch.number != number);
        self.is_on.set(!watches.is_empty());
    }

    /// Captures bytes that were read and processed.
    #[cold]
    pub(crate) fn took(&self, connection: &Connection, conn: u64, bytes: &[u8]) {
        let mut spies = self.spies.borrow_mut();
        // A new connection can be matched to a trace only by the client ID in its CONNECT.
        if !spies.iter().any(|spy| spy.conn == conn)
            && let Ok(Parsed::Packet(Packet::Connect(connect), _)) = parse(bytes, None, usize::MAX)
        {
            let watches = self.watches.borrow();
            let wanted = watches
                .iter()
                .filter(|watch| *watch.client_id == *connect.client_id);
            spies.extend(wanted.map(|watch| {
                let mut spy = Spy::new(watch, (conn, connection.facts.peer), connect.version);
                spy.held = Some(Vec::new());
                spy
            }));
        }
        let its = spies.iter_mut().filter(|spy| spy.conn == conn);
        its.for_each(|spy| spy.feed(bytes, true));
    }

    /// Captures the first `count` bytes of `slices`, which were written.
    #[cold]
    pub(crate) fn gave(&self, connection: &Connection, slices: &[IoSlice<'_>], mut count: usize) {
        let Some(conn) = connection.conn() else { return };
        let mut spies = self.spies.borrow_mut();
        // By the first write, authentication has either set the account or failed.
        spies.retain_mut(|spy| {
            let is_its = spy.watch.account.is_none_or(|only| only == conn.account());
            if spy.conn != conn.id() || spy.held.is_none() {
                return true;
            }
            let held = spy.held.take().unwrap_or_default();
            if is_its {
                held.into_iter().for_each(|seen| spy.watch.tell(seen));
            }
            is_its
        });
        for slice in slices {
            let written = &slice[..slice.len().min(count)];
            count -= written.len();
            let its = spies.iter_mut().filter(|spy| spy.conn == conn.id());
            its.for_each(|spy| spy.feed(written, false));
        }
    }

    /// Records the close and stops tracing the connection.
    pub(crate) fn closed(&self, conn: u64, why: &str) {
        if !self.are_on() {
            return;
        }
        self.spies.borrow_mut().retain(|spy| {
            if spy.conn == conn && spy.held.is_none() {
                spy.watch.tell(Seen {
                    at: SystemTime::now(),
                    conn,
                    peer: spy.peer,
                    what: What::Closed(why.into()),
                });
            }
            spy.conn != conn
        });
    }
}
