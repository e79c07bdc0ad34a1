//! MQTT subscribers for QoS 1 and 2.

use anyhow::Result;

use crate::counters::RunCounters;
use crate::flow_runner::receive_all;
use crate::mqtt::Client;
use crate::mqtt::packets::{self, AckKind, Packet, Qos};
use crate::receive::ReceiverCounts;

/// Acknowledges and counts deliveries until everything has arrived or deliveries stall. The result counts messages per
/// subscriber.
///
/// # Errors
/// The broker closed a connection.
pub fn acknowledge(
    subscribers: &mut [Client],
    window: u16,
    counters: &RunCounters,
) -> Result<ReceiverCounts> {
    let mut out = Vec::new();
    receive_all(
        subscribers,
        ("subscriber", window.into()),
        counters,
        |subscriber| &subscriber.stream,
        |subscriber| read_and_ack(subscriber, &mut out),
    )
}

/// Reads once and sends all acknowledgements in one write. A QoS 2 message is counted at its PUBREL.
fn read_and_ack(subscriber: &mut Client, out: &mut Vec<u8>) -> Result<u64> {
    let mut messages = 0;
    subscriber.read(|packet| {
        let (kind, id, is_complete) = match packet {
            Packet::Publish(Qos::AtLeastOnce, id) => (AckKind::Ack, id, true),
            Packet::Publish(Qos::ExactlyOnce, id) => (AckKind::Rec, id, false),
            Packet::PubRel(id) => (AckKind::Comp, id, true),
            _ => return Ok(()),
        };
        messages += u64::from(is_complete);
        out.extend_from_slice(&packets::ack(kind, id));
        Ok(())
    })?;
    subscriber.write(out)?;
    out.clear();
    Ok(messages)
}
