//! The consumers of the destinations with a delivery limit. A worker fails every poison message and settles all others. After a
//! few messages it closes cleanly, whatever it has prefetched, and connects again.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::thread::Scope;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstem_tests::amqp::{self, Event};
use mainstem_tests::clients::Client;
use mainstem_tests::jetstream::Api;
use mainstem_tests::kafka::bootstrap_servers;
use mainstem_tests::process::{Process, Timed as _};
use mainstem_tests::protocols::{Amqp10, Endpoint, Protocol, block_on};
use mainstem_tests::{stomp, wire};
use serde_json::json;
use wire_amqp10::{Accepted, Close, DeliveryState, Modified, Performative};

use super::Run;
use super::consumers::{AMQP, AMQP10, PULL, PUSH, SHARE, STOMP};
use super::ledger::is_poison;

const PREFETCH: u16 = 50;
/// The push consumer's worker stays this long.
const PUSH_ONLINE: Duration = Duration::from_secs(3);
/// It then stays away for longer than its `max_deliver` times `ack_wait`.
const PUSH_OFFLINE: Duration = Duration::from_secs(7);

/// One connection of a worker.
struct Shift<'a> {
    run: &'a Run,
    node: &'a Endpoint,
    destination: &'static str,
    /// The number of messages after which the worker closes.
    quota: u64,
    /// Set while JetStream may be delivering. Unlike a queue, it counts a delivery that is lost when the broker closes the
    /// connection, because all that it sees is a timeout.
    may_miss_deliveries: bool,
}

type Work = fn(&mut Shift<'_>) -> Result<()>;

pub fn start<'scope>(scope: &'scope Scope<'scope, '_>, run: &'scope Run) {
    let workers: [(&str, Work); 5] = [
        (PULL, |shift| block_on(Duration::MAX, shift.pull())),
        (PUSH, |shift| block_on(Duration::MAX, shift.push())),
        (AMQP, |shift| block_on(Duration::MAX, shift.amqp())),
        (AMQP10, |shift| shift.amqp10()),
        (STOMP, |shift| shift.stomp()),
    ];
    for (destination, work) in workers {
        run.spawn(scope, format!("{destination} worker"), move |node, random| {
            let mut shift = Shift {
                run,
                node,
                destination,
                quota: if run.is_draining() {
                    u64::MAX
                } else {
                    random.within(1..30)
                },
                may_miss_deliveries: false,
            };
            let outcome = work(&mut shift);
            if shift.may_miss_deliveries {
                run.ledger.lock().interrupt(destination);
            }
            outcome
        });
    }
}

/// Starts the share group's worker, `kafka_share_worker.py`, which runs until the returned process is dropped.
pub fn start_share_worker<'scope>(scope: &'scope Scope<'scope, '_>, run: &'scope Run) -> Result<Process> {
    let addresses: Vec<_> = run
        .nodes
        .iter()
        .map(|node| node.address(Protocol::Kafka))
        .collect();
    let mut process = Client::Python
        .program("kafka_share_worker")?
        .arg(bootstrap_servers(&addresses))
        .arg(run.random.lock().number().to_string())
        .stdout(Stdio::piped())
        .timed_spawn()?;
    process.set_timeout(Duration::MAX);
    let output = BufReader::new(process.stdout.take().context("it has an output")?);
    scope.spawn(move || {
        for line in output.lines().map_while(Result::ok) {
            match line.split_once(' ') {
                Some(("settled", body)) => run.ledger.lock().settle(SHARE, body),
                Some(("failed", body)) => run.ledger.lock().fail(SHARE, body),
                _ => drop(run.errors.lock().insert(format!("{SHARE} worker"), line.clone())),
            }
        }
    });
    Ok(process)
}

impl Shift<'_> {
    /// Enters the outcome of a delivery in the ledger, and returns whether the worker must acknowledge it.
    fn process(&self, body: &str) -> bool {
        if is_poison(body) {
            self.fail(body);
            return false;
        }
        self.run.ledger.lock().settle(self.destination, body);
        true
    }

    fn fail(&self, body: &str) {
        self.run.ledger.lock().fail(self.destination, body);
    }

    async fn process_jetstream(&self, api: &mut Api, message: &wire::Message) -> Result<()> {
        let answer = if self.process(&message.text()) {
            "+ACK"
        } else {
            "-NAK"
        };
        api.send(&message.reply, answer).await
    }

    async fn pull(&mut self) -> Result<()> {
        let mut api = Api::login_at(self.node.address(Protocol::Nats), "").await?;
        self.may_miss_deliveries = true;
        let request = json!({"batch": PREFETCH, "expires": 1_000_000_000});
        let sid = api.pull("WORK", PULL, request).await?;
        for _ in 0..PREFETCH {
            // A pull that meets a change of leader may get no status.
            let message = api.next_within(&sid, Duration::from_secs(5)).await?;
            let message = message.context("the pull has not ended")?;
            if message.status().is_some() {
                break;
            }
            self.process_jetstream(&mut api, &message).await?;
        }
        api.round_trip().await?;
        self.may_miss_deliveries = false;
        Ok(())
    }

    /// Works for a while, and then only watches all subjects, as `nats sub '>'` does.
    async fn push(&mut self) -> Result<()> {
        let mut api = Api::login_at(self.node.address(Protocol::Nats), "").await?;
        self.may_miss_deliveries = true;
        let sid = api.subscribe("deliver.push").await?;
        let leave_at = Instant::now() + PUSH_ONLINE;
        while self.run.is_draining() || Instant::now() < leave_at {
            if let Some(message) = api.next_within(&sid, Duration::from_millis(200)).await? {
                self.process_jetstream(&mut api, &message).await?;
            }
        }
        api.unsubscribe(&sid).await?;
        api.round_trip().await?;
        while let Some(message) = api.next_within(&sid, Duration::ZERO).await? {
            self.process_jetstream(&mut api, &message).await?;
        }
        self.may_miss_deliveries = false;

        let watcher = api.subscribe(">").await?;
        let return_at = Instant::now() + PUSH_OFFLINE;
        while !self.run.is_draining() && Instant::now() < return_at {
            api.next_within(&watcher, Duration::from_millis(200)).await?;
        }
        Ok(())
    }

    async fn amqp(&self) -> Result<()> {
        let stream = tokio::net::TcpStream::connect(self.node.address(Protocol::Amqp)).await?;
        let login = amqp::Login::Plain(&self.node.user, &self.node.password);
        let mut client = amqp::Client::login(stream, login).await?;
        client.consume(AMQP, PREFETCH).await?;
        let mut left = self.quota;
        while left > 0 {
            let Event::Delivery(delivery) = client.next().await? else {
                continue;
            };
            if self.process(&delivery.body) {
                client.ack(delivery.tag, false).await?;
            } else {
                client.requeue_up_to(delivery.tag).await?;
            }
            left -= 1;
        }
        client.close_channel().await?;
        // As in RabbitMQ, a delivery that a closing channel has not acknowledged counts.
        while client.buffered_events() > 0 {
            if let Event::Delivery(delivery) = client.next().await? {
                self.fail(&delivery.body);
            }
        }
        Ok(())
    }

    /// A clean detach or close releases the prefetched messages without counting them.
    fn amqp10(&self) -> Result<()> {
        let mut client = Amqp10::connect(self.node)?.client;
        let queue = format!("/queues/{AMQP10}");
        let mut link = client.receiver(&queue)?;
        // Spring's `JmsTemplate` uses a new link for each message.
        let is_link_per_message = self.quota.is_multiple_of(2);
        for _ in 0..self.quota {
            client.grant(link, PREFETCH.into())?;
            let delivery = client.receive(Some(link))?;
            let outcome = if self.process(&delivery.text()?) {
                DeliveryState::Accepted(Accepted {})
            } else {
                DeliveryState::Modified(Modified {
                    delivery_failed: true,
                    ..Modified::default()
                })
            };
            client.settle(delivery.id, outcome)?;
            if is_link_per_message {
                client.detach(link)?;
                link = client.receiver(&queue)?;
            }
        }
        client.send(&Close { error: None })?;
        client.wait(None, |frame| {
            matches!(frame, Performative::Close(Close { error: None }))
        })?;
        Ok(())
    }

    fn stomp(&self) -> Result<()> {
        let mut client = stomp::Client::connect(self.node.address(Protocol::Stomp))?;
        let prefetch = PREFETCH.to_string();
        let queue = format!("/amq/queue/{STOMP}");
        client.subscribe("1", &queue, "client-individual", &[("prefetch-count", &prefetch)])?;
        for _ in 0..self.quota {
            let message = client.message()?;
            let command = if self.process(&message.body) {
                "ACK"
            } else {
                "NACK"
            };
            client.send(command, &[("id", message.header("ack"))], "")?;
        }
        client.send_with_receipt("DISCONNECT", &[], "")?;
        // As for AMQP 0-9-1, the deliveries that were sent count.
        for body in client.next_bodies(client.buffered_count())? {
            self.fail(&body);
        }
        Ok(())
    }
}
