//! STOMP workload: a queue with one sender and one reader, which use transactions and move between nodes. Messages with a
//! receipt must arrive in order, aborted ones must never arrive, and a message whose ACK got a receipt must never be
//! redelivered.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use mainstem_tests::stomp::Client;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;

use crate::torture::queues::{DRAIN_TIMEOUT, QueueHistory, RESPONSE_TIMEOUT};
use crate::torture::run_state::{RunState, Violation};

const QUEUE: &str = "/queue/receipts";
/// Number that identifies this queue in violation reports, which it shares with the AMQP workload's numbered queues. It is
/// STOMP's port.
const QUEUE_NUMBER: usize = 61613;
const TRANSACTION: (&str, &str) = ("transaction", "t");
const MESSAGES_PER_TRANSACTION: u64 = 3;
const TRANSACTIONS_PER_CONNECTION: u64 = 30;
const INTERVAL: Duration = Duration::from_millis(30);

pub struct StompWorkload {
    shared: Arc<Shared>,
    clients: [JoinHandle<()>; 2],
}

struct Shared {
    nodes: Vec<SocketAddr>,
    world: Arc<RunState>,
    receipt_history: Mutex<QueueHistory>,
    runtime: Handle,
}

impl StompWorkload {
    pub fn begin(nodes: Vec<SocketAddr>, world: &Arc<RunState>) -> Result<Self> {
        let shared = Arc::new(Shared {
            nodes,
            world: Arc::clone(world),
            receipt_history: Mutex::default(),
            runtime: Handle::current(),
        });
        Client::connect(shared.nodes[0])?.subscribe("q", QUEUE, "client", &[])?;
        let sender = Arc::clone(&shared);
        let reader = Arc::clone(&shared);
        let clients = [
            std::thread::spawn(move || sender.cycle_nodes(|| sender.world.is_over(), Shared::send)),
            std::thread::spawn(move || reader.cycle_nodes(|| reader.world.is_over(), Shared::read)),
        ];
        Ok(Self { shared, clients })
    }

    /// Drains the queue and checks the history. Returns the number of messages with a receipt.
    pub fn check(self) -> Result<u64> {
        for client in self.clients {
            client
                .join()
                .map_err(|_| anyhow!("a client of STOMP has failed"))?;
        }
        let shared = &self.shared;
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        shared.cycle_nodes(
            || shared.has_received_all() || Instant::now() > deadline,
            Shared::read,
        );
        let receipt_history = shared.receipt_history();
        let findings = &shared.world.findings;
        receipt_history.check(QUEUE_NUMBER, findings);
        findings.check(!receipt_history.acked.is_empty(), Violation::Stuck, || {
            "STOMP was never answered".to_owned()
        });
        Ok(receipt_history.confirmed.len() as u64)
    }
}

impl Shared {
    fn receipt_history(&self) -> MutexGuard<'_, QueueHistory> {
        self.receipt_history.lock()
    }

    fn has_received_all(&self) -> bool {
        let receipt_history = self.receipt_history();
        self.world.is_over()
            && receipt_history
                .confirmed
                .iter()
                .rev()
                .all(|number| receipt_history.seen.contains(number))
    }

    fn pause(&self) {
        self.runtime
            .block_on(async { tokio::time::sleep(INTERVAL).await });
    }

    fn cycle_nodes(&self, is_done: impl Fn() -> bool + Sync, work: fn(&Self, &mut Client) -> Result<()>) {
        for node in self.nodes.iter().cycle().take_while(|_| !is_done()) {
            // Ignore the cause of the error: the next connection continues from the same state.
            let ended = Client::connect_within(*node, RESPONSE_TIMEOUT)
                .and_then(|mut client| work(self, &mut client));
            if ended.is_err() && !self.world.is_over() {
                self.pause();
            }
        }
    }

    fn send(&self, client: &mut Client) -> Result<()> {
        let headers = [("destination", QUEUE), TRANSACTION];
        for _ in (0..TRANSACTIONS_PER_CONNECTION).take_while(|_| !self.world.is_over()) {
            client.send("BEGIN", &[TRANSACTION], "")?;
            client.send("SEND", &headers, "aborted")?;
            client.send("ABORT", &[TRANSACTION], "")?;
            let first = self.receipt_history().last_sent + 1;
            self.receipt_history().last_sent += MESSAGES_PER_TRANSACTION;
            client.send("BEGIN", &[TRANSACTION], "")?;
            (first..first + MESSAGES_PER_TRANSACTION)
                .try_for_each(|number| client.send("SEND", &headers, &number.to_string()))?;
            client.send_with_receipt("COMMIT", &[TRANSACTION], "")?;
            self.receipt_history()
                .confirmed
                .extend(first..first + MESSAGES_PER_TRANSACTION);
            self.pause();
        }
        Ok(())
    }

    fn read(&self, client: &mut Client) -> Result<()> {
        client.subscribe("q", QUEUE, "client-individual", &[("prefetch-count", "20")])?;
        self.receipt_history().first_deliveries.push(Vec::new());
        let mut unacked = Vec::new();
        for _ in (0..TRANSACTIONS_PER_CONNECTION).take_while(|_| !self.has_received_all()) {
            if unacked.is_empty() {
                unacked.push(self.receive(client)?);
            }
            client.send("BEGIN", &[TRANSACTION], "")?;
            let mut acked = HashSet::new();
            for (number, id) in unacked.drain(..) {
                client.send("ACK", &[("id", &id), TRANSACTION], "")?;
                acked.insert(number);
            }
            client.send_with_receipt("COMMIT", &[TRANSACTION], "")?;
            // Deliveries that arrived before the receipt may predate the commit, so record them first.
            while client.buffered_count() > 0 {
                unacked.push(self.receive(client)?);
            }
            self.receipt_history().acked.extend(acked);
        }
        Ok(())
    }

    /// Receives a message, and returns its number and ack ID.
    fn receive(&self, client: &mut Client) -> Result<(u64, String)> {
        let message = client.message()?;
        let redelivered = message.header("redelivered") == "true";
        let number = self.receipt_history().record_delivery(
            QUEUE_NUMBER,
            (&message.body, redelivered),
            &self.world.findings,
        )?;
        Ok((number, message.header("ack").to_owned()))
    }
}
