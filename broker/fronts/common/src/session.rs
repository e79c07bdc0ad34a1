//! What a protocol has to say for its connections to be served.

use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::budget::Exhausted;
use mainstem_core::{Conn, Cut, Encoder, Node, Picked, Run};

use crate::connection::Connection;

/// What all connections of a front share.
pub trait Front: Send + Sync + 'static {
    fn node(&self) -> &Arc<Node>;

    /// Its connections.
    fn open(&self) -> &Open;

    /// How long a client may take nothing of what it is sent.
    fn write_deadline(&self) -> Duration;

    /// A publisher is held back.
    fn stalled(&self);
}

/// How many connections a front has, those on their way to a worker among them.
#[derive(Debug, Default)]
pub struct Open(AtomicUsize);

impl Open {
    pub fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn one_more(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn one_less(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Why a connection ends, in the front's words.
pub trait Close: Clone + Send + From<Ended> + From<Exhausted> + 'static {
    /// The client is still there, and reads what it is told last.
    fn is_heard(&self) -> bool;

    /// The client did not keep up: it is told nothing more.
    fn is_slow_consumer(&self) -> bool;

    /// A later reason counts in the place of this one if it hears less.
    fn hearing(&self) -> Hearing {
        Hearing::Nothing
    }

    /// WebSocket's close code (RFC 6455, section 7.4.1), and the words that go with it.
    fn websocket(&self) -> (u16, &'static str);
}

/// What is still handled of that which a client has sent when its connection ends: it may have said good-bye.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hearing {
    Nothing,
    /// As far as its session has to wait for nothing.
    AtOnce,
    Patiently,
}

/// Ends that every front knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The client closed the connection.
    Closed,
    Read(String),
    Write(String),
    /// More than the bound waits for the client.
    Behind {
        pending_bytes: usize,
    },
}

impl From<Cut> for Ended {
    fn from(cut: Cut) -> Self {
        match cut {
            Cut::PendingBytes { pending_bytes } => Self::Behind { pending_bytes },
        }
    }
}

/// How far a buffer was understood.
pub struct Progress {
    /// Bytes that are done with.
    pub used: usize,
    /// Bytes, from there, that the next command needs at least.
    pub needs: usize,
}

/// The protocol of one connection: bytes in, effects out. No IO.
pub trait Session: Sized + 'static {
    type Front: Front;
    type Close: Close;
    /// What was said to a client before its handshakes.
    type Greeting: Send + 'static;
    /// What the front has on each worker.
    type Own: Default + 'static;

    fn new(front: &Arc<Self::Front>, greeting: Option<Self::Greeting>) -> Self;

    /// The number that a greeting gave to the connection.
    fn greeted_id(_greeting: &Self::Greeting) -> Option<u64> {
        None
    }

    /// How deliveries are written at first.
    fn encoder() -> &'static dyn Encoder;

    /// What stands before a connection's number in the log.
    fn kind(is_websocket: bool) -> &'static str;

    /// What log lines say of a client that is let in; empty: nothing yet.
    fn label(&self) -> String;

    /// The connection begins.
    fn open(connection: &Connection<Self>, conn: &Rc<Conn>, greeted: bool);

    /// Handles all whole commands of `data`. `shared` is the same buffer where it is reference-counted.
    ///
    /// # Errors
    /// The connection has to end.
    fn process(
        connection: &Connection<Self>,
        conn: &Rc<Conn>,
        data: &[u8],
        shared: Option<&Bytes>,
    ) -> Result<Progress, Self::Close>;

    /// Bytes of incomplete messages and open transactions, which count against the node's request budget.
    fn buffered_bytes(&self) -> usize {
        0
    }

    /// Commands have to wait.
    fn is_paused(&self) -> bool;

    /// Waits for what paused the session.
    fn poll_resume(connection: &Connection<Self>, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()>;

    /// A time that was scheduled for the connection has come; which one is seen by looking.
    fn on_timer(connection: &Connection<Self>, conn: &Rc<Conn>);

    /// Appends the last words to the client.
    fn farewell(connection: &Connection<Self>, conn: &Rc<Conn>, reason: &Self::Close);

    /// The connection has ended: log, count, remember.
    fn closed(connection: &Connection<Self>, conn: &Rc<Conn>, reason: &Self::Close);

    /// Nobody was there for a message that the connection published with a reply subject.
    fn no_responders(_connection: &Connection<Self>, _conn: &Rc<Conn>, _subject: &[u8], _reply: &[u8]) {}

    /// As [`ConnIo::pick`](mainstem_core::ConnIo::pick).
    fn pick(
        _connection: &Connection<Self>,
        _run: &Run<'_>,
        _id: &[u8],
        _own: bool,
        _out: &mut Vec<u8>,
    ) -> Picked {
        Picked::All
    }

    /// So many bytes of `slices` were written. Nothing may be delivered meanwhile.
    #[inline]
    fn sent(_connection: &Connection<Self>, _slices: &[IoSlice<'_>], _count: usize) {}

    /// The same where the log takes such lines.
    fn wrote(_connection: &Connection<Self>, _slices: &[IoSlice<'_>], _count: usize) {}

    /// A subscription has ended, and the log takes such lines.
    fn unsubscribed(_connection: &Connection<Self>, _id: &[u8]) {}
}
