//! STOMP queues on a three-node cluster, including node failures.

use std::collections::HashSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::protocols::pause;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::stomp::{Client, address, start_cluster};
use mainstem_tests::watch::POLL_INTERVAL;
use serde_json::Value;

#[test]
fn a_queue_is_usable_from_every_node() -> Result<()> {
    let nodes = start_cluster()?;
    let connect = |node: &_| Client::connect(address(node)?);
    let mut clients: Vec<Client> = nodes.iter().map(connect).collect::<Result<_>>()?;
    for reader in 0..3 {
        clients[reader].subscribe("0", "/queue/q", "client-individual", &[("prefetch-count", "1")])?;
        for sender in 0..3 {
            let body = format!("{sender} to {reader}");
            clients[sender].put("/queue/q", &body)?;
            let message = clients[reader].message()?;
            assert_eq!(message.body, body);
            clients[reader].send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
        }
        clients[reader].send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
    }
    Ok(())
}

/// Time for which a client holds unacknowledged messages before its node is killed.
const HOLD_TIME: Duration = Duration::from_millis(1500);

/// Subscribes to `>` over NATS, as a user inspecting traffic would.
fn subscribe_to_everything(node: &Server) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(node.nats_address()?)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(b"CONNECT {\"verbose\":true}\r\nSUB > 1\r\n")?;
    let mut lines = BufReader::new(&stream).lines();
    for wanted in ["INFO", "+OK", "+OK"] {
        let line = lines.next().context("no line came")??;
        ensure!(line.starts_with(wanted), "{line}");
    }
    Ok(stream)
}

/// Kills a different node in each round, so that one round kills the queue's leader.
#[test]
fn node_loss_keeps_acks_and_redelivers_unacknowledged_messages() -> Result<()> {
    for victim in 0..3 {
        let mut nodes = start_cluster()?;
        let _watching = nodes
            .iter()
            .map(subscribe_to_everything)
            .collect::<Result<Vec<_>>>()?;
        let mut on_victim = Client::connect(address(&nodes[victim])?)?;
        on_victim.subscribe("0", "/queue/q", "client-individual", &[("prefetch-count", "10")])?;
        for number in 0..100 {
            on_victim.put("/queue/q", &number.to_string())?;
        }
        let mut acked = HashSet::new();
        for _ in 0..5 {
            let message = on_victim.message()?;
            on_victim.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
            acked.insert(message.body);
        }
        // Fill the prefetch window, and wait until the queue has recorded the deliveries.
        on_victim.next_bodies(10)?;
        on_victim.expect_silence(HOLD_TIME)?;
        drop(nodes.remove(victim));
        let mut other = Client::connect(address(&nodes[0])?)?;
        other.subscribe("0", "/queue/q", "client-individual", &[])?;
        let mut left = HashSet::new();
        while left.len() < 95 {
            let message = other
                .message()
                .with_context(|| format!("{} of 95 came", left.len()))?;
            assert!(!acked.contains(&message.body), "{message:?} was acknowledged");
            other.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
            left.insert(message.body);
        }
    }
    Ok(())
}

/// Message bodies by state, as observed by the clients.
#[derive(Default)]
struct History {
    /// Messages whose SEND got a receipt.
    sent: HashSet<String>,
    received: HashSet<String>,
    /// Messages whose ACK got a receipt.
    acked: HashSet<String>,
}

/// State shared by the producer and consumer threads of the three nodes.
struct Load {
    addresses: Mutex<Vec<SocketAddr>>,
    history: Mutex<History>,
    changed: Condvar,
    stop_producers: AtomicBool,
    stop_consumers: AtomicBool,
}

impl Load {
    fn connect(&self, node_index: usize) -> Result<Client> {
        let address = self.addresses.lock().unwrap()[node_index];
        Client::connect(address)
    }

    fn record(&self, update: impl FnOnce(&mut History)) {
        update(&mut self.history.lock().unwrap());
        self.changed.notify_all();
    }

    fn wait_until(&self, description: &str, condition: impl Fn(&History) -> bool) -> Result<()> {
        let history = self.history.lock().unwrap();
        let waited = self
            .changed
            .wait_timeout_while(history, WAIT_TIMEOUT, |history| !condition(history));
        ensure!(
            !waited.unwrap().1.timed_out(),
            "waited in vain until {description}"
        );
        Ok(())
    }

    fn produce(&self, node_index: usize) {
        let mut bodies = (0..).map(|number| format!("{node_index}.{number}"));
        while !self.stop_producers.load(Ordering::Relaxed) {
            let Ok(mut client) = self.connect(node_index) else {
                pause(POLL_INTERVAL);
                continue;
            };
            while !self.stop_producers.load(Ordering::Relaxed)
                && let Some(body) = bodies.next()
                && client.put("/queue/load", &body).is_ok()
            {
                self.record(|history| history.sent.extend([body]));
            }
        }
    }

    fn consume(&self, node_index: usize) {
        while !self.stop_consumers.load(Ordering::Relaxed) {
            // Errors are expected, because the node may have been killed.
            let _ = self.consume_once(node_index);
            pause(POLL_INTERVAL);
        }
    }

    fn consume_once(&self, node_index: usize) -> Result<()> {
        let mut client = self.connect(node_index)?;
        client.subscribe(
            "0",
            "/queue/load",
            "client-individual",
            &[("prefetch-count", "5")],
        )?;
        loop {
            let message = client.message()?;
            if message.body == "end" {
                return Ok(());
            }
            self.record(|history| history.received.extend([message.body.clone()]));
            client.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
            self.record(|history| history.acked.extend([message.body]));
        }
    }

    /// Kills and restarts the nodes in turn, waiting after each until messages flow again.
    fn restart_nodes_in_turn(&self, nodes: &mut [Server]) -> Result<()> {
        for victim in [0, 1, 2, 0] {
            let before = self.history.lock().unwrap().acked.len();
            nodes[victim].restart(Signal::KILL)?;
            self.addresses.lock().unwrap()[victim] = address(&nodes[victim])?;
            self.wait_until("messages go on", |history| history.acked.len() > before + 200)?;
        }
        Ok(())
    }
}

#[test]
fn crashes_under_load_lose_no_messages_or_acks() -> Result<()> {
    let mut nodes = start_cluster()?;
    let load = Load {
        addresses: Mutex::new(nodes.iter().map(address).collect::<Result<_>>()?),
        history: Mutex::default(),
        changed: Condvar::new(),
        stop_producers: AtomicBool::new(false),
        stop_consumers: AtomicBool::new(false),
    };
    std::thread::scope(|scope| -> Result<()> {
        let load = &load;
        let producers: Vec<_> = (0..3)
            .map(|node_index| scope.spawn(move || load.produce(node_index)))
            .collect();
        for node_index in 0..3 {
            scope.spawn(move || load.consume(node_index));
        }
        let mut outcome = load.restart_nodes_in_turn(&mut nodes);
        load.stop_producers.store(true, Ordering::Relaxed);
        for producer in producers {
            producer.join().unwrap();
        }
        if outcome.is_ok() {
            outcome = load.wait_until("all that was sent has come", |history| {
                history.sent.is_subset(&history.received)
            });
        }
        load.stop_consumers.store(true, Ordering::Relaxed);
        // Send one end marker for each waiting consumer.
        let mut last = load.connect(0)?;
        (0..3).try_for_each(|_| last.put("/queue/load", "end"))?;
        outcome
    })?;
    // Only the unacknowledged end markers remain in the queue.
    let mut reader = load.connect(1)?;
    reader.subscribe("0", "/queue/load", "auto", &[])?;
    assert_eq!(reader.next_bodies(3)?, ["end"; 3]);
    load.connect(2)?.put("/queue/load", "last")?;
    assert_eq!(reader.message()?.body, "last");
    Ok(())
}

/// Queue readers check for a new leader every 500 ms, so after this delay they have sent it a pull request.
const LEADER_CHECK_DELAY: Duration = Duration::from_millis(600);

#[tokio::test]
async fn a_new_leader_keeps_an_auto_delete_queue_that_was_declared_again() -> Result<()> {
    let nodes = start_cluster()?;
    let mut consumer = Client::connect(address(&nodes[0])?)?;
    let mut producer = Client::connect(address(&nodes[1])?)?;
    let mut operator = Api::open(&nodes[0]).await?;
    let auto_delete = ("auto-delete", "true");
    consumer.subscribe("0", "/queue/q", "auto", &[auto_delete])?;
    consumer.send_with_receipt("UNSUBSCRIBE", &[("id", "0")], "")?;
    producer.send_with_receipt("SEND", &[("destination", "/queue/q"), auto_delete], "kept")?;
    // The step-down may be refused while the new cluster is transferring leadership itself.
    operator
        .call("STREAM.LEADER.STEPDOWN.$QUEUE_q", &Value::Null)
        .await?;
    consumer.subscribe("0", "/queue/q", "auto", &[auto_delete])?;
    assert_eq!(consumer.message()?.body, "kept");
    Ok(())
}

#[tokio::test]
async fn leadership_transfer_does_not_mark_new_messages_redelivered() -> Result<()> {
    let nodes = start_cluster()?;
    let mut client = Client::connect(address(&nodes[0])?)?;
    client.subscribe("0", "/queue/q", "client-individual", &[("prefetch-count", "1")])?;
    let mut operator = Api::open(&nodes[0]).await?;
    for _ in 0..4 {
        operator
            .call_ok("STREAM.LEADER.STEPDOWN.$QUEUE_q", &Value::Null)
            .await?;
        client.expect_silence(LEADER_CHECK_DELAY)?;
        let bodies = ["a", "b", "c"];
        bodies.iter().try_for_each(|body| client.put("/queue/q", body))?;
        for body in bodies {
            let message = client.message()?;
            assert_eq!((&*message.body, message.header("redelivered")), (body, "false"));
            client.send_with_receipt("ACK", &[("id", message.header("ack"))], "")?;
        }
    }
    Ok(())
}
