//! The clients that behave, and that the overload must not disturb.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Client, Endpoint, Message, Protocol, pause};
use parking_lot::Mutex;

use super::{Ledger, PATIENCE, Run};
use crate::torture::ordinary::ledger::{Destination, Exit, Feed};

const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// One message in `PADDED_INTERVAL` is followed by padding, so that it needs the budgets.
const PADDED_INTERVAL: usize = 20;
const PADDING_BYTES: usize = 300_000;
const SENDERS_PER_PROTOCOL: usize = 4;
const LARGE_INTERVAL: Duration = Duration::from_secs(2);

/// A publisher and a durable consumer of one protocol.
pub struct Lane {
    pub name: &'static str,
    protocol: Protocol,
    endpoint: Endpoint,
    ledger: Mutex<Ledger>,
    is_publishing: AtomicBool,
    /// The longest time between two deliveries.
    longest_gap: Mutex<Duration>,
}

impl Lane {
    pub fn create_all(run: &Run) -> Result<Vec<Self>> {
        let lanes = [
            ("nats", Protocol::Nats),
            ("mqtt", Protocol::Mqtt),
            ("amqp", Protocol::Amqp),
            ("amqp10", Protocol::Amqp10),
            ("stomp", Protocol::Stomp),
            ("kafka", Protocol::Kafka),
            ("http-nats", Protocol::Nats),
            ("http-amqp", Protocol::Amqp),
        ];
        let create = |(node, (name, protocol)): (usize, (&'static str, Protocol))| {
            let mut endpoint = run.endpoint(node);
            endpoint.connect(protocol)?.prepare(name)?;
            endpoint
                .connect(protocol)?
                .create_durable(name, &format!("{name}.>"))?;
            endpoint.gateway = name
                .starts_with("http")
                .then(|| run.brokers.gateway_address(node));
            Ok(Self {
                name,
                protocol,
                endpoint,
                ledger: Mutex::new(Ledger::new(&[Destination {
                    name,
                    feed: Feed::Work,
                    exit: Exit::Never,
                }])),
                is_publishing: AtomicBool::new(true),
                longest_gap: Mutex::default(),
            })
        };
        lanes.into_iter().enumerate().map(create).collect()
    }

    /// Runs `session` until it succeeds or `goes_on` turns false. Each failure is a finding.
    fn keep_running(
        &self,
        role: &str,
        goes_on: impl Fn() -> bool,
        session: impl Fn(Box<dyn Client>) -> Result<()>,
    ) {
        while goes_on()
            && let Err(error) = self.endpoint.connect(self.protocol).and_then(&session)
        {
            self.ledger.lock().report(format!("the {role} failed: {error:#}"));
            pause(POLL_TIMEOUT);
        }
    }

    pub fn publish(&self, run: &Run) {
        self.keep_running(
            "publisher",
            || run.is_overloading(),
            |mut client| {
                for round in (0..).take_while(|_| run.is_overloading()) {
                    let body = self.ledger.lock().send(self.name, Feed::Work);
                    let padding = if round % PADDED_INTERVAL == 0 {
                        PADDING_BYTES
                    } else {
                        0
                    };
                    let message = Message::new(format!("{body}{}", ".".repeat(padding)));
                    client.store(&format!("{}.a", self.name), &message)?;
                    self.ledger.lock().accept(&body);
                    pause(PUBLISH_INTERVAL);
                }
                Ok(())
            },
        );
        self.is_publishing.store(false, Ordering::Relaxed);
    }

    pub fn consume(&self, run: &Run) {
        let goes_on = || run.is_draining.load(Ordering::Relaxed);
        self.keep_running("consumer", goes_on, |mut client| {
            client.resume(self.name, &format!("{}.>", self.name))?;
            let mut last = Instant::now();
            while goes_on() {
                let message = client.poll(POLL_TIMEOUT)?;
                if run.is_overloading() {
                    let mut longest = self.longest_gap.lock();
                    *longest = last.elapsed().max(*longest);
                }
                if let Some(message) = message {
                    last = Instant::now();
                    self.ledger
                        .lock()
                        .settle(self.name, message.body.trim_end_matches('.'));
                }
            }
            Ok(())
        });
    }

    pub fn is_drained(&self) -> bool {
        !self.is_publishing.load(Ordering::Relaxed) && self.ledger.lock().open_count() == 0
    }

    pub fn verdict(&self) -> Result<()> {
        let ledger = self.ledger.lock();
        let longest_gap = *self.longest_gap.lock();
        println!("{ledger}longest gap: {longest_gap:.1?}");
        let findings = ledger.findings();
        ensure!(findings.is_empty(), "{}", findings.join("\n"));
        ensure!(longest_gap < PATIENCE, "no delivery for {longest_gap:.0?}");
        Ok(())
    }
}

/// Starts producers whose messages together exceed the request budget. Each ends with its first error.
pub fn start_large_senders<'scope>(
    scope: &'scope Scope<'scope, '_>,
    run: &'scope Run,
) -> Vec<ScopedJoinHandle<'scope, Result<()>>> {
    let sizes = [
        (Protocol::Nats, 1_000_000),
        (Protocol::Mqtt, 2_000_000),
        (Protocol::Stomp, 4_000_000),
        (Protocol::Amqp, 8_000_000),
        (Protocol::Amqp10, 8_000_000),
    ];
    let start = |(node, (protocol, bytes)): (usize, (Protocol, usize))| {
        scope.spawn(move || {
            let mut client = run.endpoint(node).connect(protocol)?;
            let message = Message::new("x".repeat(bytes));
            while run.is_overloading() {
                client.publish("large.a", &message).context(protocol)?;
                pause(LARGE_INTERVAL);
            }
            Ok(())
        })
    };
    sizes
        .repeat(SENDERS_PER_PROTOCOL)
        .into_iter()
        .enumerate()
        .map(start)
        .collect()
}
