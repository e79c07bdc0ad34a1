//! One blocking client interface for all five protocols, for tests that write through one and read through another.
//!
//! Addresses are subjects of the form `NAMESPACE.KEY`, and filters are subjects or `NAMESPACE.>`. Each client translates them
//! as an application would. Use the clients from plain threads, not from async code.

mod amqp;
mod amqp10;
mod gateway;
mod kafka;
mod message;
mod mqtt;
mod nats;
mod stomp;

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Error, Result, anyhow};
use tokio::runtime::{Builder, Runtime};
use tokio::time::error::Elapsed;

pub use self::amqp::Amqp;
pub use self::amqp10::Amqp10;
pub use self::kafka::{Kafka, numbered};
pub use self::message::{Message, Property};
pub use self::mqtt::Mqtt;
pub use self::nats::Nats;
pub use self::stomp::Stomp;
use crate::wire::WAIT_TIMEOUT;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Nats,
    Mqtt,
    Amqp,
    Stomp,
    Kafka,
    /// AMQP 1.0, which shares the listener and the settings of AMQP 0-9-1.
    Amqp10,
}

impl Protocol {
    /// The protocols that have a listener of their own.
    pub const ALL: [Self; 5] = [Self::Nats, Self::Mqtt, Self::Amqp, Self::Stomp, Self::Kafka];
    /// The protocols that can publish and subscribe to subjects directly, without a stream or topic: all but Kafka.
    pub const SUBJECT_BASED: [Self; 4] = [Self::Nats, Self::Mqtt, Self::Amqp, Self::Stomp];
    /// [`ALL`](Self::ALL) and [`SUBJECT_BASED`](Self::SUBJECT_BASED), with AMQP 1.0.
    pub const ALL_VERSIONS: [Self; 6] = [
        Self::Nats,
        Self::Mqtt,
        Self::Amqp,
        Self::Stomp,
        Self::Kafka,
        Self::Amqp10,
    ];
    pub const SUBJECT_BASED_VERSIONS: [Self; 5] =
        [Self::Nats, Self::Mqtt, Self::Amqp, Self::Stomp, Self::Amqp10];

    /// Returns the protocol's name in command-line flags and ports files.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["nats", "mqtt", "amqp", "stomp", "kafka", "amqp"][self as usize]
    }
}

impl std::fmt::Display for Protocol {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(["NATS", "MQTT", "AMQP", "STOMP", "Kafka", "AMQP10"][*self as usize])
    }
}

/// A blocking test client for one protocol. Every method fails if the broker refuses, disconnects or [times out](is_timeout).
pub trait Client: Send {
    /// Creates the destination that [`store`](Self::store) needs: a stream for NATS, a topic with `mainstem.to` for Kafka.
    fn prepare(&mut self, _namespace: &str) -> Result<()> {
        Ok(())
    }

    /// Publishes and waits for the acknowledgement; with core NATS, for a PONG.
    fn publish(&mut self, subject: &str, message: &Message) -> Result<()>;

    /// Publishes and waits for an acknowledgement that promises durability.
    fn store(&mut self, subject: &str, message: &Message) -> Result<()> {
        self.publish(subject, message)
    }

    /// Subscribes for the life of this connection.
    fn subscribe(&mut self, filter: &str) -> Result<()>;

    /// Creates a durable destination and disconnects.
    fn create_durable(self: Box<Self>, name: &str, filter: &str) -> Result<()>;

    /// Reads an existing durable destination.
    fn resume(&mut self, name: &str, filter: &str) -> Result<()>;

    /// Returns and acknowledges the next message, if one arrives in time.
    fn poll(&mut self, wait: Duration) -> Result<Option<Message>>;

    /// Listens for replies, and returns the value for [`Property::ReplyTo`].
    fn inbox(&mut self) -> Result<String>;

    /// Sends to an address in the protocol's own syntax (not translated from a subject), such as the [`Property::ReplyTo`] of a
    /// request.
    fn send(&mut self, address: &str, message: &Message) -> Result<()>;

    fn receive(&mut self) -> Result<Message> {
        let message = self.poll(WAIT_TIMEOUT)?;
        message.ok_or_else(|| timed_out("no message arrived"))
    }
}

/// A node, and the user to log in as.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Listener address of each protocol, in the order of [`Protocol::ALL`].
    pub addresses: [SocketAddr; 5],
    /// If set, [`connect`](Self::connect) goes through this HTTP gateway, except for Kafka and AMQP 1.0.
    pub gateway: Option<SocketAddr>,
    pub user: String,
    /// A password or a token.
    pub password: String,
    /// Replica count of the streams that clients create.
    pub replicas: usize,
    /// Timeout of each client operation.
    pub timeout: Duration,
}

impl Endpoint {
    /// # Errors
    /// The node is unreachable or refuses the login.
    pub fn connect(&self, protocol: Protocol) -> Result<Box<dyn Client>> {
        if let Some(address) = self.gateway
            && Protocol::SUBJECT_BASED.contains(&protocol)
        {
            return Ok(Box::new(gateway::GatewayClient::new(self, address, protocol)));
        }
        Ok(match protocol {
            Protocol::Nats => Box::new(Nats::connect(self)?),
            Protocol::Mqtt => Box::new(Mqtt::connect(self)?),
            Protocol::Amqp => Box::new(Amqp::connect(self)?),
            Protocol::Stomp => Box::new(Stomp::connect(self)?),
            Protocol::Amqp10 => Box::new(Amqp10::connect(self)?),
            Protocol::Kafka => Box::new(Kafka::connect(self)?),
        })
    }

    /// Connects to an existing durable destination.
    ///
    /// # Errors
    /// The node is unreachable or refuses.
    pub fn resume(&self, protocol: Protocol, name: &str, filter: &str) -> Result<Box<dyn Client>> {
        let mut client = self.connect(protocol)?;
        client.resume(name, filter)?;
        Ok(client)
    }

    /// Waits until `peer` knows this node's current subscriptions, by sending it a probe message: subscriptions and messages
    /// travel over the same ordered link.
    ///
    /// # Errors
    /// No message gets through.
    pub fn propagate_interest(&self, peer: &Self) -> Result<()> {
        let mut here = Nats::connect(self)?;
        let mut there = Nats::connect(peer)?;
        let inbox = there.inbox()?;
        retry(self.timeout, || {
            here.publish(&inbox, &Message::default())?;
            let arrived = there.poll(RETRY_INTERVAL)?;
            arrived
                .map(drop)
                .ok_or_else(|| timed_out("the nodes are not linked"))
        })
    }

    #[must_use]
    pub fn address(&self, protocol: Protocol) -> SocketAddr {
        match protocol {
            Protocol::Amqp10 => self.address(Protocol::Amqp),
            _ => self.addresses[protocol as usize],
        }
    }
}

/// Returns whether the error is a timeout, as opposed to a refusal or a disconnect.
#[must_use]
pub fn is_timeout(error: &Error) -> bool {
    error.chain().any(|cause| {
        let kind = cause.downcast_ref().map(std::io::Error::kind);
        cause.is::<Elapsed>() || matches!(kind, Some(ErrorKind::WouldBlock | ErrorKind::TimedOut))
    })
}

/// Repeats an operation until it succeeds.
///
/// # Errors
/// The last error, after `limit`.
pub fn retry<T>(limit: Duration, mut operation: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match operation() {
            Err(_) if Instant::now() < deadline => pause(RETRY_INTERVAL),
            outcome => return outcome,
        }
    }
}

/// Sleeps, to pace a client or a retry loop.
#[expect(clippy::disallowed_methods, reason = "these clients run on plain threads")]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

fn timed_out(what: &str) -> Error {
    std::io::Error::new(ErrorKind::TimedOut, what).into()
}

/// Runs `work` from synchronous code.
///
/// # Errors
/// It fails, or takes longer than `limit`.
pub fn block_on<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    static RUNTIME: LazyLock<std::io::Result<Runtime>> =
        LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build());
    let runtime = RUNTIME.as_ref().map_err(|error| anyhow!("no runtime: {error}"))?;
    runtime.block_on(async { tokio::time::timeout(limit, work).await })?
}

fn none_on_timeout<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if is_timeout(&error) => Ok(None),
        result => result.map(Some),
    }
}

fn unique_name() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("client{}", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Splits a subject or filter into its namespace and key.
fn split_namespace(subject: &str) -> (&str, &str) {
    subject.split_once('.').unwrap_or((subject, ""))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
