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
pub struct Keeper {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

/// A connection that a [`ConnectionHolder`] can keep open.
pub trait Held: Send + 'static {
    fn stream(&self) -> &TcpStream;

    /// Reads once and replies to any keep-alive request.
    ///
    /// # Errors
    /// The server closed the connection.
    fn answer(&mut self) -> Result<()>;
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    cut: AtomicUsize,
}

impl Keeper {
    /// # Errors
    /// A socket cannot be made non-blocking, or the thread cannot be spawned.
    pub fn hold(connections: Vec<impl Held>) -> Result<Self> {
        for connection in &connections {
            connection.stream().set_nonblocking(true)?;
        }
        let shared = Arc::new(Shared::default());
        let theirs = Arc::clone(&shared);
        let thread = thread::Builder::new().spawn(move || keep(connections, &theirs))?;
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }

    /// Number of connections that the server has closed.
    #[must_use]
    pub fn cut(&self) -> usize {
        self.shared.cut.load(Relaxed)
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has been printed already.
            let _ = thread.join();
        }
    }
}

fn keep(mut connections: Vec<impl Held>, shared: &Shared) {
    if watch(&mut connections, shared).is_err() {
        // PINGs go unanswered from now on, so count all connections as closed.
        shared.cut.store(connections.len(), Relaxed);
    }
}

fn watch(connections: &mut [impl Held], shared: &Shared) -> Result<()> {
    const STEP: Duration = Duration::from_millis(100);
    let mut poll = Poll::new()?;
    for (index, connection) in connections.iter().enumerate() {
        poll.add(connection.stream(), index, Interest::Read)?;
    }
    while !shared.stop.load(Relaxed) {
        let mut cut = Vec::new();
        for ready in poll.wait(STEP)? {
            if connections[ready.index].answer().is_err() {
                cut.push(ready.index);
            }
        }
        for index in cut {
            shared.cut.fetch_add(1, Relaxed);
            poll.remove(connections[index].stream())?;
        }
    }
    Ok(())
}

impl Held for Connection {
    fn stream(&self) -> &TcpStream {
        &self.stream
    }

    fn answer(&mut self) -> Result<()> {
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
