use bytes::BytesMut;

use super::*;
use crate::config::Version;
use crate::wire::{Packet, Publish, read};

struct Harness {
    flow: Flow,
    from: PacketWriter,
    to: PacketWriter,
}

impl Harness {
    fn new(limits: Limits, sender_lost_session: bool) -> Self {
        Self {
            flow: Flow::new(
                "the peer",
                limits,
                sender_lost_session,
                Arc::default(),
                PoisonSuspects::default(),
            ),
            from: PacketWriter::new(Version::V5),
            to: PacketWriter::new(Version::V5),
        }
    }

    fn publish(&mut self, id: u16, qos: QoS) {
        let mut message = Publish::new("a", qos, "m", None);
        message.pkid = id;
        self.flow.publish(
            FlowMessage::new(message, Instant::now()),
            &mut self.from,
            &mut self.to,
        );
    }

    fn ack(&mut self, step: AckKind, id: u16) {
        self.flow.on_ack(step.with_id(id), &mut self.from, &mut self.to);
    }

    /// Drains and describes the packets written to the sender and to the receiver.
    fn drain_written(&mut self) -> (Vec<String>, Vec<String>) {
        (drain_written(&mut self.from.out), drain_written(&mut self.to.out))
    }
}

fn drain_written(out: &mut BytesMut) -> Vec<String> {
    let mut all = Vec::new();
    while let Some(packet) = read(Version::V5, out).unwrap() {
        all.push(match packet {
            Packet::Publish(message) => format!("publish {} {}", message.pkid, message.qos as u8),
            Packet::Ack(ack) => format!("{:?} {}", ack.step, ack.id),
            other => panic!("{other:?}"),
        });
    }
    all
}

#[test]
fn sender_is_acknowledged_only_after_the_receiver() {
    let mut harness = Harness::new(Limits::default(), false);
    harness.publish(7, QoS::AtLeastOnce);
    assert_eq!(harness.drain_written(), (vec![], vec!["publish 7 1".into()]));
    harness.ack(AckKind::Ack, 7);
    assert_eq!(harness.drain_written(), (vec!["Ack 7".into()], vec![]));
}

#[test]
fn the_receivers_window_is_respected() {
    let limits = Limits {
        window: 1,
        ..Limits::default()
    };
    let mut harness = Harness::new(limits, false);
    harness.publish(1, QoS::ExactlyOnce);
    harness.publish(2, QoS::AtLeastOnce);
    assert_eq!(harness.drain_written().1, ["publish 1 2"]);
    harness.ack(AckKind::Rec, 1);
    assert!(harness.drain_written().1.is_empty());
    harness.flow.on_pubrel(1, &mut harness.from, &mut harness.to);
    harness.ack(AckKind::Comp, 1);
    assert_eq!(
        harness.drain_written(),
        (vec!["Comp 1".into()], vec!["Rel 1".into(), "publish 2 1".into()])
    );
}

#[test]
fn a_receiver_without_qos_2_gets_qos_1() {
    let limits = Limits {
        qos: QoS::AtLeastOnce,
        ..Limits::default()
    };
    let mut harness = Harness::new(limits, false);
    harness.publish(1, QoS::ExactlyOnce);
    harness.ack(AckKind::Ack, 1);
    harness.flow.on_pubrel(1, &mut harness.from, &mut harness.to);
    assert_eq!(
        harness.drain_written(),
        (vec!["Rec 1".into(), "Comp 1".into()], vec!["publish 1 1".into()])
    );
}

#[test]
fn packet_ids_of_a_lost_session_are_released_before_reuse() {
    let mut harness = Harness::new(Limits::default(), true);
    harness.publish(1, QoS::ExactlyOnce);
    harness.ack(AckKind::Comp, 1);
    assert_eq!(
        harness.drain_written(),
        (vec![], vec!["Rel 1".into(), "publish 1 2".into()])
    );
    harness.ack(AckKind::Rec, 1);
    harness.ack(AckKind::Comp, 1);
    assert_eq!(harness.drain_written().0, ["Rec 1", "Comp 1"]);
    harness.publish(1, QoS::ExactlyOnce);
    assert_eq!(harness.drain_written().1, ["publish 1 2"]);
}

#[test]
fn an_oversized_message_is_rejected_and_acknowledged() {
    let limits = Limits {
        packet_bytes: 5,
        ..Limits::default()
    };
    let mut harness = Harness::new(limits, false);
    harness.publish(1, QoS::AtLeastOnce);
    assert_eq!(harness.drain_written(), (vec![], vec![]));
    let (item, _) = harness.flow.rejected.pop().unwrap();
    harness.flow.acknowledge(&item, &mut harness.from);
    assert_eq!(harness.drain_written(), (vec!["Ack 1".into()], vec![]));
}

#[test]
fn a_full_receiver_is_retried_in_order_with_one_message() {
    let mut harness = Harness::new(Limits::default(), false);
    harness.publish(1, QoS::AtLeastOnce);
    harness.publish(2, QoS::AtLeastOnce);
    harness.drain_written();
    for id in [1, 2] {
        harness.flow.on_ack(
            Ack {
                code: 0x97,
                ..AckKind::Ack.with_id(id)
            },
            &mut harness.from,
            &mut harness.to,
        );
    }
    harness.publish(3, QoS::AtLeastOnce);
    assert_eq!(harness.drain_written(), (vec![], vec![]));
    harness.flow.retry_at = None;
    harness.flow.send_queued(&mut harness.from, &mut harness.to);
    assert_eq!(harness.drain_written().1, ["publish 1 1"]);
    harness.ack(AckKind::Ack, 1);
    assert_eq!(harness.drain_written().1, ["publish 2 1", "publish 3 1"]);
}

#[test]
fn a_release_from_an_earlier_connection_occupies_the_window() {
    let mut harness = Harness::new(
        Limits {
            window: 1,
            ..Limits::default()
        },
        false,
    );
    harness.flow.on_pubrel(1, &mut harness.from, &mut harness.to);
    harness.publish(2, QoS::ExactlyOnce);
    assert_eq!(harness.drain_written().1, ["Rel 1"]);
    harness.ack(AckKind::Comp, 1);
    assert_eq!(harness.drain_written().1, ["publish 2 2"]);
}

#[test]
fn a_retained_value_does_not_overtake_an_unreleased_one() {
    let mut harness = Harness::new(Limits::default(), false);
    for (pkid, qos) in [(1, QoS::ExactlyOnce), (0, QoS::AtMostOnce)] {
        let message = Publish {
            pkid,
            retain: true,
            ..Publish::new("a", qos, "m", None)
        };
        harness.flow.publish(
            FlowMessage::new(message, Instant::now()),
            &mut harness.from,
            &mut harness.to,
        );
    }
    harness.ack(AckKind::Rec, 1);
    assert_eq!(harness.drain_written().1, ["publish 1 2"]);
    harness.ack(AckKind::Comp, 1);
    assert_eq!(harness.drain_written().1, ["publish 0 0"]);
}

#[test]
fn time_in_the_bridge_counts_towards_expiry() {
    let mut harness = Harness::new(Limits::default(), false);
    let mut message = Publish {
        pkid: 1,
        ..Publish::new("a", QoS::AtLeastOnce, "m", None)
    };
    message.properties.get_or_insert_default().message_expiry_interval = Some(2);
    let item = FlowMessage::new(
        message,
        Instant::now().checked_sub(Duration::from_secs(3)).unwrap(),
    );
    harness.flow.publish(item, &mut harness.from, &mut harness.to);
    assert_eq!(harness.drain_written(), (vec!["Ack 1".into()], vec![]));
}

#[test]
fn incoming_messages_do_not_wait_for_the_peers_releases() {
    let mut harness = Harness::new(Limits::default(), false);
    (harness.flow.receiver, harness.flow.limits.window) = (crate::connect::LOCAL, 1);
    harness.publish(1, QoS::ExactlyOnce);
    harness.publish(2, QoS::ExactlyOnce);
    harness.ack(AckKind::Rec, 1);
    assert_eq!(harness.drain_written().1, ["publish 1 2", "publish 2 2"]);
}

#[test]
fn a_trace_context_is_dropped_only_if_the_message_then_fits() {
    for (packet_bytes, sent, kept) in [(200, true, 3), (50, true, 1), (5, false, 3)] {
        let limits = Limits {
            packet_bytes,
            ..Limits::default()
        };
        let mut harness = Harness::new(limits, false);
        let mut message = Publish::new("a", QoS::AtMostOnce, "m", None);
        message.properties.get_or_insert_default().user_properties =
            [("own", 1), ("traceparent", 55), ("tracestate", 20)]
                .map(|(name, bytes)| (name.to_owned(), "x".repeat(bytes)))
                .into();
        let item = FlowMessage::new(message, Instant::now());
        harness.flow.publish(item, &mut harness.from, &mut harness.to);
        assert_eq!(harness.flow.rejected.is_empty(), sent);
        let message = match read(Version::V5, &mut harness.to.out).unwrap() {
            Some(Packet::Publish(message)) => message,
            _ => harness.flow.rejected.pop().unwrap().0.message,
        };
        assert_eq!(message.properties.unwrap().user_properties.len(), kept);
    }
}
