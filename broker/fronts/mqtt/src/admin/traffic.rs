//! Per-worker traffic counters, kept in plain cells and summed on demand.

use std::cell::Cell;

use wire_mqtt::Packet;

/// Traffic totals since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counted {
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

fn add(to: &Cell<u64>, count: usize) {
    to.set(to.get() + count as u64);
}

impl Traffic {
    pub(crate) fn read(&self, bytes: usize) {
        add(&self.bytes_in, bytes);
    }

    #[inline]
    pub(crate) fn wrote(&self, bytes: usize) {
        add(&self.bytes_out, bytes);
    }

    /// Counts a run of incoming QoS 0 PUBLISH packets, which get no response.
    pub(crate) fn took_run(&self, count: usize) {
        add(&self.publishes_in, count);
    }

    /// Counts an incoming packet, and its response if it requires one.
    pub(crate) fn took(&self, packet: &Packet<'_>) {
        match packet {
            Packet::Publish(_) => add(&self.publishes_in, 1),
            _ => add(&self.others_in, 1),
        }
        let is_answered = match packet {
            Packet::Publish(message) => message.qos != wire_mqtt::QoS::AtMostOnce,
            Packet::PubAck(_) | Packet::PubComp(_) | Packet::Disconnect(_) | Packet::Auth(_) => false,
            _ => true,
        };
        add(&self.others_out, usize::from(is_answered));
    }

    /// Counts outgoing PUBLISH packets.
    #[inline]
    pub(crate) fn gave(&self, messages: usize) {
        add(&self.publishes_out, messages);
    }

    pub(crate) fn counted(&self) -> Counted {
        let (publishes_in, publishes_out) = (self.publishes_in.get(), self.publishes_out.get());
        Counted {
            bytes_in: self.bytes_in.get(),
            bytes_out: self.bytes_out.get(),
            packets_in: publishes_in + self.others_in.get(),
            packets_out: publishes_out + self.others_out.get(),
            publishes_in,
            publishes_out,
        }
    }
}

impl Counted {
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
    fn what_is_answered_counts_twice() {
        let traffic = Traffic::default();
        let ack = Ack {
            id: 1,
            code: ReasonCode::SUCCESS,
        };
        traffic.took(&Packet::PingReq);
        traffic.took(&Packet::PubAck(ack));
        traffic.took_run(3);
        traffic.gave(2);
        let counted = traffic.counted();
        assert_eq!((counted.packets_in, counted.publishes_in), (5, 3));
        assert_eq!((counted.packets_out, counted.publishes_out), (3, 2));
    }
}
