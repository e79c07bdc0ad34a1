//! Keeps connections open: answers the server's PINGs and counts disconnects.

use std::io::{ErrorKind, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;

use crate::connection::Connection;
use crate::frames::Frame;
use crate::poll::{Interest, Poll};

/// A thread that holds connections until this is dropped.
#[derive(Debug)]
pub struct ConnectionHolder {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

/// A connection that a [`ConnectionHolder`] can keep open.
pub trait HeldConnection: Send + 'static {
    fn stream(&self) -> &TcpStream;

    /// Reads once and replies to any keep-alive request.
    ///
    /// # Errors
    /// The server closed the connection.
    fn on_readable(&mut self) -> Result<()>;
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    closed: AtomicUsize,
}

impl ConnectionHolder {
    /// # Errors
    /// A socket cannot be made non-blocking, or the thread cannot be spawned.
    pub fn hold(connections: Vec<impl HeldConnection>) -> Result<Self> {
        for connection in &connections {
            connection.stream().set_nonblocking(true)?;
        }
        let shared = Arc::new(Shared::default());
        let thread_shared = Arc::clone(&shared);
        let thread = thread::Builder::new().spawn(move || run(connections, &thread_shared))?;
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }

    /// Number of connections that the server has closed.
    #[must_use]
    pub fn closed_count(&self) -> usize {
        self.shared.closed.load(Relaxed)
    }
}

impl Drop for ConnectionHolder {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been printed already.
            let _ = thread.join();
        }
    }
}

fn run(mut connections: Vec<impl HeldConnection>, shared: &Shared) {
    if poll_connections(&mut connections, shared).is_err() {
        // PINGs go unanswered from now on, so count all connections as closed.
        shared.closed.store(connections.len(), Relaxed);
    }
}

fn poll_connections(connections: &mut [impl HeldConnection], shared: &Shared) -> Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let mut poll = Poll::new()?;
    for (index, connection) in connections.iter().enumerate() {
        poll.add(connection.stream(), index, Interest::Read)?;
    }
    while !shared.stop.load(Relaxed) {
        let mut closed = Vec::new();
        for ready in poll.wait(POLL_INTERVAL)? {
            if connections[ready.index].on_readable().is_err() {
                closed.push(ready.index);
            }
        }
        for index in closed {
            shared.closed.fetch_add(1, Relaxed);
            poll.remove(connections[index].stream())?;
        }
    }
    Ok(())
}

impl HeldConnection for Connection {
    fn stream(&self) -> &TcpStream {
        &self.stream
    }

    fn on_readable(&mut self) -> Result<()> {
        let Self { stream, input } = self;
        match input.fill(&*stream) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        input.drain(|frame| {
            if frame == Frame::Ping {
                (&*stream).write_all(b"PONG\r\n")?;
            }
            Ok(())
        })
    }
}
