//! Per-worker traffic counters, kept in plain cells and summed on demand.

use std::cell::Cell;

use wire_mqtt::Packet;

/// Traffic totals since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TrafficTotals {
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    /// Packets of all types.
    pub(crate) packets_in: u64,
    pub(crate) packets_out: u64,
    pub(crate) publishes_in: u64,
    pub(crate) publishes_out: u64,
}

#[derive(Default)]
pub(crate) struct Traffic {
    bytes_in: Cell<u64>,
    bytes_out: Cell<u64>,
    publishes_in: Cell<u64>,
    publishes_out: Cell<u64>,
    others_in: Cell<u64>,
    others_out: Cell<u64>,
}

fn add(counter: &Cell<u64>, count: usize) {
    counter.set(counter.get() + count as u64);
}

impl Traffic {
    pub(crate) fn count_read(&self, bytes: usize) {
        add(&self.bytes_in, bytes);
    }

    #[inline]
    pub(crate) fn count_written(&self, bytes: usize) {
        add(&self.bytes_out, bytes);
    }

    /// Counts a run of incoming QoS 0 PUBLISH packets, which get no response.
    pub(crate) fn count_publish_run(&self, count: usize) {
        add(&self.publishes_in, count);
    }

    /// Counts an incoming packet, and its response if it requires one.
    pub(crate) fn count_incoming(&self, packet: &Packet<'_>) {
        match packet {
            Packet::Publish(_) => add(&self.publishes_in, 1),
            _ => add(&self.others_in, 1),
        }
        let has_response = match packet {
            Packet::Publish(message) => message.qos != wire_mqtt::QoS::AtMostOnce,
            Packet::PubAck(_) | Packet::PubComp(_) | Packet::Disconnect(_) | Packet::Auth(_) => false,
            _ => true,
        };
        add(&self.others_out, usize::from(has_response));
    }

    /// Counts outgoing PUBLISH packets.
    #[inline]
    pub(crate) fn count_deliveries(&self, messages: usize) {
        add(&self.publishes_out, messages);
    }

    pub(crate) fn totals(&self) -> TrafficTotals {
        let publishes_in = self.publishes_in.get();
        let publishes_out = self.publishes_out.get();
        TrafficTotals {
            bytes_in: self.bytes_in.get(),
            bytes_out: self.bytes_out.get(),
            packets_in: publishes_in + self.others_in.get(),
            packets_out: publishes_out + self.others_out.get(),
            publishes_in,
            publishes_out,
        }
    }
}

impl TrafficTotals {
    pub(crate) fn add(&mut self, other: &Self) {
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.packets_in += other.packets_in;
        self.packets_out += other.packets_out;
        self.publishes_in += other.publishes_in;
        self.publishes_out += other.publishes_out;
    }
}

#[cfg(test)]
mod tests {
    use wire_mqtt::{Ack, ReasonCode};

    use super::*;

    #[test]
    fn responses_count_as_outgoing_packets() {
        let traffic = Traffic::default();
        let ack = Ack {
            id: 1,
            code: ReasonCode::SUCCESS,
        };
        traffic.count_incoming(&Packet::PingReq);
        traffic.count_incoming(&Packet::PubAck(ack));
        traffic.count_publish_run(3);
        traffic.count_deliveries(2);
        let totals = traffic.totals();
        assert_eq!((totals.packets_in, totals.publishes_in), (5, 3));
        assert_eq!((totals.packets_out, totals.publishes_out), (3, 2));
    }
}
