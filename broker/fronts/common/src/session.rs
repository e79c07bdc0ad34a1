//! The traits that a protocol implements to have its connections served.

use std::io::IoSlice;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::budget::Exhausted;
use mainstem_core::{Conn, DisconnectReason, Encoder, Node, Run, RunSelection};

use crate::connection::Connection;

/// State shared by all connections of a frontend.
pub trait Front: Send + Sync + 'static {
    fn node(&self) -> &Arc<Node>;

    fn connection_count(&self) -> &ConnectionCount;

    /// How long a write may stay blocked before the client is disconnected.
    fn write_deadline(&self) -> Duration;

    /// Called when backpressure pauses a publisher.
    fn on_publisher_stalled(&self);
}

/// A frontend's number of connections, including those not yet handed to a worker.
#[derive(Debug, Default)]
pub struct ConnectionCount(AtomicUsize);

impl ConnectionCount {
    pub fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn decrement(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A protocol-specific reason for closing a connection.
pub trait Close: Clone + Send + From<CommonClose> + From<Exhausted> + 'static {
    /// Whether the client is still connected and should be able to read the final message.
    fn expects_client_to_read(&self) -> bool;

    /// Whether the client fell behind. If so, pending output is not flushed.
    fn is_slow_consumer(&self) -> bool;

    /// How much pending input to process before closing. A later reason replaces this one if it drains less.
    fn input_drain(&self) -> InputDrain {
        InputDrain::Discard
    }

    /// The WebSocket close code (RFC 6455, section 7.4.1) and reason text.
    fn websocket_close(&self) -> (u16, &'static str);
}

/// How much already received input is processed when a connection closes. That input may contain a graceful disconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum InputDrain {
    Discard,
    /// Process input until the session would have to wait.
    UntilPaused,
    AcrossPauses,
}

/// Close reasons common to all frontends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommonClose {
    /// The client closed the connection.
    Closed,
    Read(String),
    Write(String),
    /// The client's pending output exceeded the limit.
    SlowConsumer {
        pending_bytes: usize,
    },
}

impl From<DisconnectReason> for CommonClose {
    fn from(cut: DisconnectReason) -> Self {
        match cut {
            DisconnectReason::PendingBytes { pending_bytes } => Self::SlowConsumer { pending_bytes },
        }
    }
}

/// Result of parsing a buffer.
pub struct Progress {
    /// Bytes consumed.
    pub used: usize,
    /// Minimum size of the next command, counted from `used`.
    pub needs: usize,
}

/// The sans-I/O protocol state of one connection.
pub trait Session: Sized + 'static {
    type Front: Front;
    type Close: Close;
    /// State created with the greeting that was sent before the TLS handshake.
    type Greeting: Send + 'static;
    /// The frontend's per-worker state.
    type WorkerState: Default + 'static;

    /// The protocol's name in connection lists, events and spans.
    const PROTOCOL: &'static str;

    fn new(front: &Arc<Self::Front>, greeting: Option<Self::Greeting>) -> Self;

    /// The connection ID that the greeting announced, if any.
    fn greeted_id(_greeting: &Self::Greeting) -> Option<u64> {
        None
    }

    /// The initial encoder for deliveries.
    fn encoder() -> &'static dyn Encoder;

    /// Returns the prefix of the connection ID in log lines, such as `aid` for AMQP.
    fn log_id_prefix(is_websocket: bool) -> &'static str;

    /// The client's identity for log lines; empty until it is authenticated.
    fn label(&self) -> String;

    /// Called when the connection starts.
    fn open(connection: &Connection<Self>, conn: &Rc<Conn>, greeted: bool);

    /// Processes all complete commands in `data`. `shared` is the same buffer, if it is reference-counted.
    ///
    /// # Errors
    /// The connection must be closed.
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

    /// Whether command processing is paused.
    fn is_paused(&self) -> bool;

    /// Whether input is read however much output is pending. Two servers that both stopped reading would wait for each other.
    fn reads_while_blocked(&self) -> bool {
        false
    }

    /// Polls for the event that ends the pause.
    fn poll_resume(connection: &Connection<Self>, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()>;

    /// Called whenever the connection's task runs, after it has written the output that waited for the socket.
    fn on_output_drained(_connection: &Connection<Self>, _conn: &Rc<Conn>) {}

    /// Called when a timer of this connection fires. The session checks its deadlines to find out which.
    fn on_timer(connection: &Connection<Self>, conn: &Rc<Conn>);

    /// The close reason for a client whose token has expired.
    fn expired_reason(error: mainstem_core::auth::AuthError) -> Self::Close;

    /// Appends the final message to the client, such as an error.
    fn write_close_message(connection: &Connection<Self>, conn: &Rc<Conn>, reason: &Self::Close);

    /// Called after the connection has closed, for logging and statistics.
    fn on_closed(connection: &Connection<Self>, conn: &Rc<Conn>, reason: &Self::Close);

    /// Called when a message that this connection published with a reply subject had no subscribers.
    fn no_responders(_connection: &Connection<Self>, _conn: &Rc<Conn>, _subject: &[u8], _reply: &[u8]) {}

    /// As [`ConnIo::client_details`](mainstem_core::ConnIo::client_details), apart from the host.
    fn client_details(_connection: &Connection<Self>) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// The name that the client gave itself, or empty.
    fn client_name(&self) -> &str {
        ""
    }

    /// Chooses which messages of a run this connection gets, or writes them to `out` itself; see
    /// [`ConnIo::select`](mainstem_core::ConnIo::select).
    fn select_deliveries(
        _connection: &Connection<Self>,
        _run: &Run<'_>,
        _id: &[u8],
        _own: bool,
        _out: &mut Vec<u8>,
    ) -> RunSelection {
        RunSelection::All
    }

    /// Called after `count` bytes of `slices` were written. Must not deliver messages.
    #[inline]
    fn on_sent(_connection: &Connection<Self>, _slices: &[IoSlice<'_>], _count: usize) {}

    /// Like [`on_sent`](Self::on_sent), but called only if trace logging is enabled.
    fn trace_sent(_connection: &Connection<Self>, _slices: &[IoSlice<'_>], _count: usize) {}

    /// Called when a subscription ends, if trace logging is enabled.
    fn trace_unsubscribed(_connection: &Connection<Self>, _id: &[u8]) {}
}
