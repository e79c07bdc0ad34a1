//! Waits for subscriptions to propagate through a cluster. Propagation is asynchronous: a node answers a PING long before its
//! peers know its subscriptions.

use std::io::Write as _;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use crate::connection::Connection;
use crate::frames::Frame;
use crate::poll::{Interest, Poll};
use crate::target::Target;

/// Maximum wait for all routes.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until messages are routed between every pair of nodes. A node propagates its subscriptions in order, so all earlier
/// subscriptions are then known everywhere too.
///
/// # Errors
/// A node is unreachable, or the routes are not ready in time.
pub fn await_propagation(target: &Target) -> Result<()> {
    if target.addresses.len() == 1 {
        return Ok(());
    }
    let mut probes = Probes::start(target)?;
    let until = Instant::now() + ROUTE_TIMEOUT;
    while !probes.is_complete() {
        if Instant::now() > until {
            bail!("routes between all nodes were not ready within {ROUTE_TIMEOUT:?}");
        }
        probes.send()?;
        probes.listen()?;
    }
    Ok(())
}

/// Like [`await_propagation`], for the nodes of both targets.
///
/// # Errors
/// A node is unreachable, or the routes are not ready in time.
pub fn await_propagation_between(senders: &Target, receivers: &Target) -> Result<()> {
    let mut all = receivers.clone();
    let others = senders.addresses.iter().filter(|sender| {
        let mut known = receivers.addresses.iter();
        !known.any(|receiver| receiver.host == sender.host && receiver.port == sender.port)
    });
    all.addresses.extend(others.cloned());
    await_propagation(&all)
}

/// One connection per node, each of which must receive the probes of all.
struct Probes {
    connections: Vec<Connection>,
    poll: Poll,
    /// Subject prefix, unique to this instance.
    subject: String,
    /// `received[to][from]` is set once node `to` has delivered a probe from node `from`.
    received: Vec<Vec<bool>>,
}

impl Probes {
    fn start(target: &Target) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let number = COUNT.fetch_add(1, Relaxed);
        let subject = format!("bench-routes.{}-{number}", std::process::id());
        let subscribe = format!("SUB {subject}.* 1\r\n");
        let nodes = target.addresses.len();
        let connections = Connection::open_many(target, nodes, |_| subscribe.clone().into_bytes(), |_| ())?;
        let poll = Poll::new()?;
        for (index, connection) in connections.iter().enumerate() {
            poll.add(&connection.stream, index, Interest::Read)?;
        }
        Ok(Self {
            connections,
            poll,
            subject,
            received: vec![vec![false; nodes]; nodes],
        })
    }

    fn is_complete(&self) -> bool {
        self.received.iter().flatten().all(|&received| received)
    }

    fn send(&mut self) -> Result<()> {
        for (index, connection) in self.connections.iter_mut().enumerate() {
            let probe = format!("PUB {}.{index} 0\r\n\r\n", self.subject);
            connection
                .stream
                .write_all(probe.as_bytes())
                .context("connection lost")?;
        }
        Ok(())
    }

    fn listen(&mut self) -> Result<()> {
        let until = Instant::now() + PROBE_INTERVAL;
        while let Some(remaining) = until.checked_duration_since(Instant::now()) {
            for ready in self.poll.wait(remaining)? {
                let connection = &mut self.connections[ready.index];
                let received = &mut self.received[ready.index];
                connection
                    .input
                    .fill(&connection.stream)
                    .context("connection lost")?;
                connection.input.drain(|frame| {
                    if let Some(from) = probe_source_node(&frame).and_then(|from| received.get_mut(from)) {
                        *from = true;
                    }
                    Ok(())
                })?;
            }
        }
        Ok(())
    }
}

fn probe_source_node(frame: &Frame<'_>) -> Option<usize> {
    let Frame::Message(message) = frame else {
        return None;
    };
    let token = message.subject.rsplit(|&byte| byte == b'.').next()?;
    std::str::from_utf8(token).ok()?.parse().ok()
}
