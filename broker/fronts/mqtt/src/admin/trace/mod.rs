//! The packets of one client, both ways, for whoever asked to see them.
//!
//! On each worker, [`Spies`] know which connections are looked at. While nobody looks at any, a read and a write cost one look at
//! a flag. What is seen goes through a queue with a bound to a task that puts it into words and sends it ([`run`]).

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

/// Bytes of a packet that are looked at, without and with its payload.
const HEAD_BYTES: usize = 1 << 10;
const PAYLOAD_BYTES: usize = 16 << 10;
/// Packets of a connection that wait until it is known whose it is.
const HELD: usize = 16;

/// Somebody who looks at a client.
pub(crate) struct Watch {
    /// Tells it from others.
    number: u64,
    client_id: Box<str>,
    /// Only clients of this account; `None`: of all.
    account: Option<AccountId>,
    with_payload: bool,
    seen: mpsc::Sender<Seen>,
    /// Packets that came too fast.
    lost: AtomicU64,
}

/// Something that happened on a connection.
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

/// One connection that somebody looks at.
struct Spy {
    watch: Arc<Watch>,
    conn: u64,
    peer: SocketAddr,
    version: Version,
    from_client: Splitter,
    to_client: Splitter,
    /// What came before it was known whose client it is.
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

/// Who looks at connections of one worker.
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
                // The first of these may have been written in part.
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

    /// These bytes came, and were handled.
    #[cold]
    pub(crate) fn took(&self, connection: &Connection, conn: u64, bytes: &[u8]) {
        let mut spies = self.spies.borrow_mut();
        // Only CONNECT says who somebody is.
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

    /// So many of these bytes were written.
    #[cold]
    pub(crate) fn gave(&self, connection: &Connection, slices: &[IoSlice<'_>], mut count: usize) {
        let Some(conn) = connection.conn() else { return };
        let mut spies = self.spies.borrow_mut();
        // The first answer comes when it is known whose client it is, or that it is nobody's.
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

    /// The connection has ended.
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
