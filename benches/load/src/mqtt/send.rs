//! MQTT publishers.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::batch::MAX_BATCH_BYTES;
use crate::counters::{RunCounters, STALL_TIMEOUT};
use crate::mqtt::packets::{self, AckKind, Packet};
use crate::mqtt::poll_delay::AckPollDelay;
use crate::mqtt::{Client, Flow};
use crate::poll::sleep;
use crate::publish::Stop;

/// A client that publishes the same message repeatedly.
#[derive(Debug)]
pub struct Sender {
    client: Client,
    message: Vec<u8>,
    /// Offset of the packet ID in `message`; `None` at QoS 0.
    packet_id_offset: Option<usize>,
    window: u64,
    /// Maximum messages per write.
    batch_messages: u64,
    sent: u64,
    acknowledged: u64,
}

/// Minimum number of writes that a full window is split into, so that several are in flight.
const BATCHES_PER_WINDOW: u64 = 4;

impl Sender {
    #[must_use]
    pub fn new(client: Client, flow: &Flow, topic: &str) -> Self {
        let (message, id_at) = packets::publish(topic, flow.payload_bytes, flow.qos);
        let fitting = MAX_BATCH_BYTES / message.len();
        let batch_messages = match id_at {
            None => flow.max_outstanding() / flow.fanout() / BATCHES_PER_WINDOW,
            Some(_) => flow.window.into(),
        };
        Self {
            client,
            message,
            packet_id_offset: id_at,
            window: flow.window.into(),
            batch_messages: batch_messages.clamp(1, fitting.max(1) as u64),
            sent: 0,
            acknowledged: 0,
        }
    }

    /// Publishes until `stop` and returns the number of messages sent. At QoS 0 the broker may not have read them all yet, so
    /// keep the sender alive until they are delivered.
    ///
    /// # Errors
    /// The broker closes the connection, or stops acknowledging or delivering.
    pub fn run(&mut self, stop: Stop, counters: &RunCounters) -> Result<u64> {
        let (limit, time) = match stop {
            Stop::AfterMessages(limit) => (limit, Duration::MAX),
            Stop::After(time) => (u64::MAX, time),
        };
        match self.packet_id_offset {
            None => self.publish_qos_0(limit, time, counters),
            Some(id_at) => self.publish_acknowledged(limit, time, counters, id_at),
        }
        .context("publishing")?;
        Ok(self.sent)
    }

    /// Publishes at QoS 0.
    fn publish_qos_0(&mut self, limit: u64, time: Duration, counters: &RunCounters) -> Result<()> {
        let started = Instant::now();
        let len = self.message.len();
        let batch_messages = self.message.repeat(usize::try_from(self.batch_messages)?);
        while self.sent < limit && started.elapsed() < time && !counters.is_aborted() {
            counters.await_capacity()?;
            let count = self.batch_messages.min(limit - self.sent);
            self.client
                .write(&batch_messages[..usize::try_from(count)? * len])?;
            self.sent += count;
            counters.add_published(count);
        }
        Ok(())
    }

    /// Publishes at QoS 1 or 2, with at most `window` messages unacknowledged. Freed slots are refilled immediately, which also
    /// sends the TCP ACK that a broker without `TCP_NODELAY` waits for before its next packets.
    fn publish_acknowledged(
        &mut self,
        limit: u64,
        time: Duration,
        counters: &RunCounters,
        id_at: usize,
    ) -> Result<()> {
        self.client.stream.set_read_timeout(Some(STALL_TIMEOUT))?;
        let started = Instant::now();
        let mut out = Vec::with_capacity(MAX_BATCH_BYTES);
        let mut delay = AckPollDelay::for_sockets(1);
        while !counters.is_aborted() {
            let is_over = self.sent >= limit || started.elapsed() >= time;
            if !is_over && !counters.is_window_full() {
                counters.add_published(self.append(limit, id_at, &mut out));
            }
            self.client.write(&out)?;
            out.clear();
            match self.sent - self.acknowledged {
                0 if is_over => return Ok(()),
                0 => counters.await_capacity()?,
                in_flight if in_flight < self.window && !is_over && !counters.is_window_full() => {}
                _ => {
                    sleep(delay.time);
                    let before = self.acknowledged;
                    self.read_acks(&mut out)?;
                    delay.adapt(self.acknowledged - before, 1, self.window);
                }
            }
        }
        Ok(())
    }

    /// Appends as many messages as the window and one batch allow, and returns their number.
    fn append(&mut self, limit: u64, id_at: usize, out: &mut Vec<u8>) -> u64 {
        let free_slots = self.window - (self.sent - self.acknowledged);
        let count = free_slots.min(self.batch_messages).min(limit - self.sent);
        for number in self.sent..self.sent + count {
            let start = out.len() + id_at;
            out.extend_from_slice(&self.message);
            out[start..start + 2].copy_from_slice(&packet_id(number).to_be_bytes());
        }
        self.sent += count;
        count
    }

    /// Processes the available acknowledgements, blocking until data arrives. Appends PUBRELs to `out`.
    fn read_acks(&mut self, out: &mut Vec<u8>) -> Result<()> {
        let acknowledged = &mut self.acknowledged;
        self.client.read(|packet| {
            match packet {
                Packet::PubAck(_) | Packet::PubComp(_) => *acknowledged += 1,
                Packet::PubRec(id) => out.extend_from_slice(&packets::ack(AckKind::Rel, id)),
                _ => {}
            }
            Ok(())
        })?;
        ensure!(
            self.acknowledged <= self.sent,
            "the broker acknowledged more messages than were sent"
        );
        Ok(())
    }
}

/// Packet IDs cycle from 1 to 65,535. No window is larger, so in-flight IDs are unique.
fn packet_id(number: u64) -> u16 {
    // The result is at most 65,535, so it fits a `u16`.
    #[allow(clippy::cast_possible_truncation)]
    let id = (number % u64::from(u16::MAX) + 1) as u16;
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_packet_id_is_zero() {
        assert_eq!([0, 65_533, 65_534, 65_535].map(packet_id), [1, 65_534, 65_535, 1]);
    }
}
