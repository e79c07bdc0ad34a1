//! AMQP publishers.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use wire_amqp::{BasicPublish, ConfirmSelect, Method, Properties, ShortBytes, encode};

use crate::address::Address;
use crate::amqp::client::{CHANNEL, Client, MAX_FRAME_BYTES};
use crate::amqp::{Flow, QueueSpec};
use crate::batch::MAX_BATCH_BYTES;
use crate::counters::RunCounters;
use crate::mqtt::poll_delay::AckPollDelay;
use crate::poll::sleep;
use crate::publish::Stop;

/// A client that publishes the same message repeatedly.
#[derive(Debug)]
pub struct Sender {
    client: Client,
    message_len: usize,
    /// Prebuilt messages for the largest single write.
    batch: Vec<u8>,
    /// Maximum unconfirmed messages; 0 disables confirms.
    window: u64,
    sent: u64,
    unconfirmed: Unconfirmed,
}

impl Sender {
    /// # Errors
    /// The broker cannot be reached, or refuses.
    pub fn connect(address: &Address, flow: &Flow, index: usize) -> Result<Self> {
        let mut client = Client::open(address)?;
        if flow.window > 0 {
            confirm(&mut client)?;
        }
        let (exchange, key) = if flow.is_fanout {
            (flow.spec.exchange_name(), String::new())
        } else {
            (String::new(), flow.spec.queue_name(index))
        };
        let message = encode_message(&flow.spec, &exchange, &key, flow.payload_bytes);
        let max_in_flight = match flow.window {
            0 => flow.max_outstanding() / flow.fanout(),
            window => window.into(),
        };
        // Write only part of the window at once, so that several batches are in flight.
        let count = usize::try_from(max_in_flight / BATCHES_PER_WINDOW)?
            .clamp(1, (MAX_BATCH_BYTES / message.len()).max(1));
        Ok(Self {
            client,
            message_len: message.len(),
            batch: message.repeat(count),
            window: flow.window.into(),
            sent: 0,
            unconfirmed: Unconfirmed::default(),
        })
    }

    /// Publishes until `stop`, waits for any outstanding confirms, and returns the number of messages sent. Without confirms the
    /// broker may not have read them all yet, so keep the sender alive until they are delivered.
    ///
    /// # Errors
    /// The broker closes the connection, rejects a message, or stops confirming or delivering.
    pub fn run(&mut self, stop: Stop, counters: &RunCounters) -> Result<u64> {
        let (limit, time) = match stop {
            Stop::AfterMessages(limit) => (limit, Duration::MAX),
            Stop::After(time) => (u64::MAX, time),
        };
        let started = Instant::now();
        let mut delay = AckPollDelay::for_sockets(1);
        while !counters.is_aborted() {
            let is_over = self.sent >= limit || started.elapsed() >= time;
            let can_publish = !is_over && !counters.is_window_full() && self.free_window() > 0;
            if can_publish {
                counters.add_published(self.publish(limit).context("publishing")?);
            }
            match self.unconfirmed.count {
                0 if is_over => break,
                0 => counters.await_capacity()?,
                _ if can_publish && self.free_window() > 0 => {}
                before => {
                    sleep(delay.time);
                    self.read_confirms().context("publishing")?;
                    delay.adapt(before - self.unconfirmed.count, 1, self.window);
                }
            }
        }
        Ok(self.sent)
    }

    fn free_window(&self) -> u64 {
        match self.window {
            0 => u64::MAX,
            window => window - self.unconfirmed.count,
        }
    }

    /// Writes one batch and returns its number of messages.
    fn publish(&mut self, limit: u64) -> Result<u64> {
        let batch_messages = (self.batch.len() / self.message_len) as u64;
        let count = batch_messages.min(limit - self.sent).min(self.free_window());
        self.client
            .write(&self.batch[..usize::try_from(count)? * self.message_len])?;
        self.sent += count;
        if self.window > 0 {
            self.unconfirmed.add_sent(count);
        }
        Ok(count)
    }

    /// Processes the available confirms, blocking until data arrives.
    fn read_confirms(&mut self) -> Result<()> {
        let unconfirmed = &mut self.unconfirmed;
        self.client.read(|method| match method {
            Method::BasicAck(ack) => unconfirmed.confirm(ack.delivery_tag, ack.multiple),
            Method::BasicNack(_) => bail!("the broker rejected a message (basic.nack)"),
            _ => Ok(()),
        })
    }
}

/// Minimum number of writes that a full window is split into.
pub(super) const BATCHES_PER_WINDOW: u64 = 4;

/// Enables publisher confirms on the channel.
pub fn confirm(client: &mut Client) -> Result<()> {
    client.call(ConfirmSelect { no_wait: false }, |method| {
        matches!(method, Method::ConfirmSelectOk(_))
    })
}

/// Encodes all frames of a message.
pub fn encode_message(spec: &QueueSpec, exchange: &str, key: &str, payload_bytes: usize) -> Vec<u8> {
    const PERSISTENT: u8 = 2;
    const TRANSIENT: u8 = 1;
    let publish = BasicPublish {
        ticket: 0,
        exchange: ShortBytes(exchange.as_bytes()),
        routing_key: ShortBytes(key.as_bytes()),
        mandatory: false,
        immediate: false,
    };
    let mut properties = Vec::new();
    let delivery_mode = if spec.is_transient { TRANSIENT } else { PERSISTENT };
    encode::properties(
        &mut properties,
        &Properties {
            delivery_mode: Some(delivery_mode),
            ..Properties::default()
        },
    );
    let mut out = Vec::new();
    encode::content(&mut out, CHANNEL, publish, &properties, payload_bytes);
    let payload = vec![b'x'; payload_bytes];
    for (head, piece) in encode::body(CHANNEL, &payload, MAX_FRAME_BYTES) {
        out.extend_from_slice(&head);
        out.extend_from_slice(piece);
        out.extend_from_slice(encode::END);
    }
    out
}

/// Tracks unconfirmed publishes. Confirms may arrive in any order.
#[derive(Debug, Default)]
struct Unconfirmed {
    /// Zero-based index of the oldest unconfirmed message.
    first: u64,
    /// Confirmation status of each message from `first` on.
    confirmed: VecDeque<bool>,
    count: u64,
}

impl Unconfirmed {
    fn add_sent(&mut self, count: u64) {
        self.count += count;
        self.confirmed.extend((0..count).map(|_| false));
    }

    /// Records a confirm. Delivery tags start at 1.
    fn confirm(&mut self, tag: u64, is_multiple: bool) -> Result<()> {
        let known = self.confirmed.len() as u64;
        let is_known = tag > self.first && tag - self.first <= known;
        ensure!(is_known, "the broker confirmed unknown delivery tag {tag}");
        let index = usize::try_from(tag - self.first)? - 1;
        if is_multiple {
            let missing = self.confirmed.drain(..=index).filter(|confirmed| !confirmed);
            self.count -= missing.count() as u64;
            self.first = tag;
        } else {
            ensure!(!self.confirmed[index], "the broker confirms message {tag} twice");
            self.confirmed[index] = true;
            self.count -= 1;
        }
        while self.confirmed.front() == Some(&true) {
            self.confirmed.pop_front();
            self.first += 1;
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn confirms_come_in_any_order() {
        let mut unconfirmed = Unconfirmed::default();
        unconfirmed.add_sent(5);
        unconfirmed.confirm(3, false).unwrap();
        assert_eq!((unconfirmed.count, unconfirmed.first), (4, 0));
        unconfirmed.confirm(2, true).unwrap();
        assert_eq!((unconfirmed.count, unconfirmed.first), (2, 3));
        unconfirmed.confirm(5, true).unwrap();
        assert_eq!((unconfirmed.count, unconfirmed.first), (0, 5));
    }

    #[test]
    fn unknown_and_duplicate_confirms_are_errors() {
        let mut unconfirmed = Unconfirmed::default();
        unconfirmed.add_sent(2);
        assert!(unconfirmed.confirm(0, false).is_err());
        assert!(unconfirmed.confirm(3, true).is_err());
        unconfirmed.confirm(2, false).unwrap();
        assert!(unconfirmed.confirm(2, false).is_err());
    }
}
