//! MQTT subscribers for QoS 1 and 2.

use anyhow::Result;

use crate::flowing::take_all;
use crate::gauge::Gauge;
use crate::mqtt::Client;
use crate::mqtt::packets::{self, Answer, Packet, Qos};
use crate::receive::Received;

/// Acknowledges and counts deliveries until everything has arrived or deliveries stall. The result counts messages per
/// subscriber.
///
/// # Errors
/// The broker closed a connection.
pub fn acknowledge(subscribers: &mut [Client], window: u16, gauge: &Gauge) -> Result<Received> {
    let mut out = Vec::new();
    take_all(
        subscribers,
        ("subscriber", window.into()),
        gauge,
        |subscriber| &subscriber.stream,
        |subscriber| take(subscriber, &mut out),
    )
}

/// Reads once and sends all acknowledgements in one write. A QoS 2 message is counted at its PUBREL.
fn take(subscriber: &mut Client, out: &mut Vec<u8>) -> Result<u64> {
    let mut messages = 0;
    subscriber.read(|packet| {
        let (kind, id, is_whole) = match packet {
            Packet::Publish(Qos::AtLeastOnce, id) => (Answer::Ack, id, true),
            Packet::Publish(Qos::ExactlyOnce, id) => (Answer::Rec, id, false),
            Packet::PubRel(id) => (Answer::Comp, id, true),
            _ => return Ok(()),
        };
        messages += u64::from(is_whole);
        out.extend_from_slice(&packets::answer(kind, id));
        Ok(())
    })?;
    subscriber.write(out)?;
    out.clear();
    Ok(messages)
}
