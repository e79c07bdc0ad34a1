//! Cross-protocol workload for every durable writer-reader pair: one writer per protocol publishes to subjects that all readers
//! subscribe to.
//!
//! Each protocol has two durable destinations. One is read throughout, and must make progress after every fault. The other is
//! read once at the end, over one connection, so that duplicates can be distinguished from redeliveries. Writers never resend.

mod history;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use mainstem_tests::protocols::{Client, Endpoint, Message, Protocol, pause, retry};
use parking_lot::{Mutex, MutexGuard};

use self::history::{CrossingHistory, ReaderHistory};
use crate::torture::nodes::Nodes;
use crate::torture::run_state::{RunState, Violation};
use crate::torture::timeline::ClientRow;

const NAMESPACE: &str = "crossing";
const FILTER: &str = "crossing.>";
/// Delay between a writer's messages, and between connection attempts.
const INTERVAL: Duration = Duration::from_millis(100);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time that a reader may wait for its messages in a healthy cluster.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);

pub struct CrossProtocolWorkload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
    /// Errors from creating a protocol's destinations. They are reported only at the end, so that the other protocols are still
    /// tested.
    setup_errors: Vec<String>,
}

struct Shared {
    nodes: Vec<Endpoint>,
    world: Arc<RunState>,
    history: Mutex<CrossingHistory>,
}

impl CrossProtocolWorkload {
    pub fn begin(nodes: &Nodes, world: &Arc<RunState>) -> Result<Self> {
        let endpoint = |node: usize| Endpoint {
            addresses: Protocol::ALL.map(|protocol| nodes.addresses(protocol.name())[node]),
            user: "a".to_owned(),
            password: "a".to_owned(),
            gateway: None,
            replicas: nodes.len().min(5),
            timeout: RESPONSE_TIMEOUT,
        };
        let mut protocols = Vec::new();
        let mut setup_errors = Vec::new();
        for protocol in Protocol::ALL_VERSIONS {
            let node = Endpoint {
                timeout: STALL_TIMEOUT,
                ..endpoint(0)
            };
            match join(thread::spawn(move || create_destinations(&node, protocol)))? {
                Ok(()) => protocols.push(protocol),
                Err(error) => {
                    setup_errors.push(format!("{protocol} took no part in the crossings: {error:#}"))
                }
            }
        }
        let shared = Arc::new(Shared {
            nodes: (0..nodes.len()).map(endpoint).collect(),
            world: Arc::clone(world),
            history: Mutex::new(CrossingHistory::new(&protocols)),
        });
        let mut clients = Vec::new();
        for protocol in protocols {
            for work in [
                Shared::run_writer,
                Shared::run_online_reader,
                Shared::read_backlog,
            ] {
                let shared = Arc::clone(&shared);
                clients.push(thread::spawn(move || work(&shared, protocol)));
            }
        }
        Ok(Self {
            shared,
            clients,
            setup_errors,
        })
    }

    /// Checks that every reader receives a new message from every writer. Call this once the cluster has healed.
    pub async fn check_progress(&self) {
        let shared = &self.shared;
        let start = Instant::now();
        let mark = shared.history().mark(shared.world.now_ms());
        while !shared.history().find_stalls(&mark).is_empty() && start.elapsed() < STALL_TIMEOUT {
            shared.world.sleep_before_retry().await;
        }
        for (violation, description) in shared.history().find_stalls(&mark) {
            shared.world.findings.add(violation, description);
        }
    }

    /// Waits until all destinations are drained. Returns the number of acknowledged messages, and each client's history.
    pub fn finish(mut self) -> Result<(u64, Vec<ClientRow>)> {
        self.clients.drain(..).try_for_each(join)?;
        for error in self.setup_errors.drain(..) {
            self.shared.world.findings.add(Violation::Stuck, error);
        }
        let history = self.shared.history();
        Ok((history.acknowledged_count(), history.timeline_rows()))
    }
}

impl Drop for CrossProtocolWorkload {
    /// Stops the threads of a run that ended with an error.
    fn drop(&mut self) {
        self.shared.world.end();
    }
}

fn join<T>(thread: JoinHandle<T>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a client panicked"))
}

fn create_destinations(node: &Endpoint, protocol: Protocol) -> Result<()> {
    node.connect(protocol)?.prepare(NAMESPACE)?;
    node.connect(protocol)?
        .create_durable(&format!("{protocol}-online"), FILTER)?;
    node.connect(protocol)?
        .create_durable(&format!("{protocol}-offline"), FILTER)
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, CrossingHistory> {
        self.history.lock()
    }

    /// Runs `work` until it succeeds, moving to the next node after each error.
    fn with_failover(&self, first: usize, mut work: impl FnMut(&Endpoint) -> Result<()>) {
        for node in self.nodes.iter().cycle().skip(first) {
            if work(node).is_ok() {
                return;
            }
            pause(INTERVAL);
        }
    }

    fn run_writer(&self, protocol: Protocol) {
        let subject = format!("{NAMESPACE}.{protocol}");
        self.with_failover(protocol as usize, |node| {
            if self.world.is_over() {
                return Ok(());
            }
            let mut client = node.connect(protocol)?;
            while !self.world.is_over() {
                let body = self.history().next_body(protocol);
                client.store(&subject, &Message::new(body))?;
                self.history().acknowledge(protocol, self.world.now_ms());
                pause(INTERVAL);
            }
            Ok(())
        });
        self.history().stop(protocol);
    }

    /// Reads the protocol's `-online` destination throughout the run. Reconnects only after an error, never because it is idle.
    fn run_online_reader(&self, protocol: Protocol) {
        let name = format!("{protocol}-online");
        let mut stopped = None;
        let mut is_done = || {
            let history = self.history();
            history.is_stopped()
                && (stopped.get_or_insert_with(Instant::now).elapsed() > STALL_TIMEOUT
                    || history.is_complete(&history.readers[&protocol]))
        };
        self.with_failover(protocol as usize + 1, |node| {
            if is_done() {
                return Ok(());
            }
            let mut client = node
                .resume(protocol, &name, FILTER)
                .inspect_err(|error| self.record_reader_error(protocol, error))?;
            while !is_done() {
                match client
                    .poll(POLL_TIMEOUT)
                    .inspect_err(|error| self.record_reader_error(protocol, error))
                {
                    Ok(message) => {
                        self.history()
                            .record_poll(protocol, message.as_ref(), self.world.now_ms())
                    }
                    // The Kafka client keeps its offset and reconnects by itself.
                    Err(_) if protocol == Protocol::Kafka => pause(INTERVAL),
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        });
        let history = self.history();
        history.check_delivery(&name, &history.readers[&protocol], &self.world.findings);
    }

    fn record_reader_error(&self, reader: Protocol, error: &anyhow::Error) {
        self.history().disconnect(reader, format!("{error:#}"));
    }

    fn read_backlog(&self, protocol: Protocol) {
        while !self.history().is_stopped() {
            pause(POLL_TIMEOUT);
        }
        let name = format!("{protocol}-offline");
        let findings = &self.world.findings;
        let mut received = ReaderHistory::default();
        let drained = retry(STALL_TIMEOUT, || {
            received.reconnect();
            let mut client = self.nodes[0].resume(protocol, &name, FILTER)?;
            self.drain(&mut *client, &mut received).context("draining")
        });
        match drained {
            Ok(()) => self.history().check_delivery(&name, &received, findings),
            Err(error) => findings.add(Violation::Stuck, format!("{name}: {error:#}")),
        }
        received.check_duplicates(&name, findings);
    }

    fn drain(&self, client: &mut dyn Client, received: &mut ReaderHistory) -> Result<()> {
        let mut last = Instant::now();
        loop {
            match client.poll(POLL_TIMEOUT)? {
                Some(message) => {
                    received.add(&message, self.world.now_ms());
                    last = Instant::now();
                }
                None if last.elapsed() > STALL_TIMEOUT || self.history().is_complete(received) => {
                    return Ok(());
                }
                None => {}
            }
        }
    }
}
