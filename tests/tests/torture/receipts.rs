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

use crate::queues::{DRAIN, Known, PATIENCE};
use crate::world::{World, Wrong};

const QUEUE: &str = "/queue/receipts";
/// The queue's number in findings.
const NUMBER: usize = 61613;
const WITHIN: (&str, &str) = ("transaction", "t");
/// Messages per transaction.
const MESSAGES: u64 = 3;
const ROUNDS: u64 = 30;
const PAUSE: Duration = Duration::from_millis(30);

pub struct Receipts {
    shared: Arc<Shared>,
    clients: [JoinHandle<()>; 2],
}

struct Shared {
    nodes: Vec<SocketAddr>,
    world: Arc<World>,
    known: Mutex<Known>,
    runtime: Handle,
}

impl Receipts {
    pub fn begin(nodes: Vec<SocketAddr>, world: &Arc<World>) -> Result<Self> {
        let shared = Arc::new(Shared {
            nodes,
            world: Arc::clone(world),
            known: Mutex::default(),
            runtime: Handle::current(),
        });
        Client::connect(shared.nodes[0])?.subscribe("q", QUEUE, "client", &[])?;
        let (sender, reader) = (Arc::clone(&shared), Arc::clone(&shared));
        let clients = [
            std::thread::spawn(move || sender.roam(|| sender.world.is_over(), Shared::send)),
            std::thread::spawn(move || reader.roam(|| reader.world.is_over(), Shared::read)),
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
        let (shared, deadline) = (&self.shared, Instant::now() + DRAIN);
        shared.roam(|| shared.has_all() || Instant::now() > deadline, Shared::read);
        let (known, findings) = (shared.known(), &shared.world.findings);
        known.check(NUMBER, findings);
        findings.check(!known.done.is_empty(), Wrong::Stuck, || {
            "STOMP was never answered".to_owned()
        });
        Ok(known.confirmed.len() as u64)
    }
}

impl Shared {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock()
    }

    fn has_all(&self) -> bool {
        let known = self.known();
        self.world.is_over()
            && known
                .confirmed
                .iter()
                .rev()
                .all(|number| known.seen.contains(number))
    }

    fn pause(&self) {
        self.runtime.block_on(async { tokio::time::sleep(PAUSE).await });
    }

    fn roam(&self, is_done: impl Fn() -> bool + Sync, work: fn(&Self, &mut Client) -> Result<()>) {
        for node in self.nodes.iter().cycle().take_while(|_| !is_done()) {
            // Ignore the cause of the error: the next connection continues from the same state.
            let ended =
                Client::connect_within(*node, PATIENCE).and_then(|mut client| work(self, &mut client));
            if ended.is_err() && !self.world.is_over() {
                self.pause();
            }
        }
    }

    fn send(&self, client: &mut Client) -> Result<()> {
        let headers = [("destination", QUEUE), WITHIN];
        for _ in (0..ROUNDS).take_while(|_| !self.world.is_over()) {
            client.send("BEGIN", &[WITHIN], "")?;
            client.send("SEND", &headers, "aborted")?;
            client.send("ABORT", &[WITHIN], "")?;
            let first = self.known().last + 1;
            self.known().last += MESSAGES;
            client.send("BEGIN", &[WITHIN], "")?;
            (first..first + MESSAGES)
                .try_for_each(|number| client.send("SEND", &headers, &number.to_string()))?;
            client.ask("COMMIT", &[WITHIN], "")?;
            self.known().confirmed.extend(first..first + MESSAGES);
            self.pause();
        }
        Ok(())
    }

    fn read(&self, client: &mut Client) -> Result<()> {
        client.subscribe("q", QUEUE, "client-individual", &[("prefetch-count", "20")])?;
        self.known().first.push(Vec::new());
        let mut taken = Vec::new();
        for _ in (0..ROUNDS).take_while(|_| !self.has_all()) {
            if taken.is_empty() {
                taken.push(self.take(client)?);
            }
            client.send("BEGIN", &[WITHIN], "")?;
            let mut done = HashSet::new();
            for (number, id) in taken.drain(..) {
                client.send("ACK", &[("id", &id), WITHIN], "")?;
                done.insert(number);
            }
            client.ask("COMMIT", &[WITHIN], "")?;
            // Deliveries that arrived before the receipt may predate the commit, so record them first.
            while client.waiting() > 0 {
                taken.push(self.take(client)?);
            }
            self.known().done.extend(done);
        }
        Ok(())
    }

    /// Receives a message, and returns its number and ack ID.
    fn take(&self, client: &mut Client) -> Result<(u64, String)> {
        let message = client.message()?;
        let is_again = message.header("redelivered") == "true";
        let number = self
            .known()
            .note(NUMBER, (&message.body, is_again), &self.world.findings)?;
        Ok((number, message.header("ack").to_owned()))
    }
}
