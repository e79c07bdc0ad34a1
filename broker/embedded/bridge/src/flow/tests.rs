use bytes::BytesMut;

use super::*;
use crate::config::Version;
use crate::wire::{Packet, Publish, read};

struct Both {
    flow: Flow,
    from: Pen,
    to: Pen,
}

impl Both {
    fn new(limits: Limits, begins_anew: bool) -> Self {
        Self {
            flow: Flow::new(
                "the peer",
                limits,
                begins_anew,
                Arc::default(),
                Suspects::default(),
            ),
            from: Pen::new(Version::V5),
            to: Pen::new(Version::V5),
        }
    }

    fn publish(&mut self, id: u16, qos: QoS) {
        let mut message = Publish::new("a", qos, "m", None);
        message.pkid = id;
        self.flow
            .publish(Item::new(message, Instant::now()), &mut self.from, &mut self.to);
    }

    fn answer(&mut self, step: Step, id: u16) {
        self.flow.answer(step.of(id), &mut self.from, &mut self.to);
    }

    /// Drains and describes the packets written to the sender and to the receiver.
    fn said(&mut self) -> (Vec<String>, Vec<String>) {
        (said(&mut self.from.out), said(&mut self.to.out))
    }
}

fn said(out: &mut BytesMut) -> Vec<String> {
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
fn the_sender_is_answered_when_the_receiver_has_answered() {
    let mut both = Both::new(Limits::default(), false);
    both.publish(7, QoS::AtLeastOnce);
    assert_eq!(both.said(), (vec![], vec!["publish 7 1".into()]));
    both.answer(Step::Ack, 7);
    assert_eq!(both.said(), (vec!["Ack 7".into()], vec![]));
}

#[test]
fn the_receivers_window_is_kept() {
    let limits = Limits {
        window: 1,
        ..Limits::default()
    };
    let mut both = Both::new(limits, false);
    both.publish(1, QoS::ExactlyOnce);
    both.publish(2, QoS::AtLeastOnce);
    assert_eq!(both.said().1, ["publish 1 2"]);
    both.answer(Step::Rec, 1);
    assert!(both.said().1.is_empty());
    both.flow.release(1, &mut both.from, &mut both.to);
    both.answer(Step::Comp, 1);
    assert_eq!(
        both.said(),
        (vec!["Comp 1".into()], vec!["Rel 1".into(), "publish 2 1".into()])
    );
}

#[test]
fn a_receiver_without_qos_2_gets_qos_1() {
    let limits = Limits {
        qos: QoS::AtLeastOnce,
        ..Limits::default()
    };
    let mut both = Both::new(limits, false);
    both.publish(1, QoS::ExactlyOnce);
    both.answer(Step::Ack, 1);
    both.flow.release(1, &mut both.from, &mut both.to);
    assert_eq!(
        both.said(),
        (vec!["Rec 1".into(), "Comp 1".into()], vec!["publish 1 1".into()])
    );
}

#[test]
fn an_id_of_a_forgotten_session_is_another_messages() {
    let mut both = Both::new(Limits::default(), true);
    both.publish(1, QoS::ExactlyOnce);
    both.answer(Step::Comp, 1);
    assert_eq!(both.said(), (vec![], vec!["Rel 1".into(), "publish 1 2".into()]));
    both.answer(Step::Rec, 1);
    both.answer(Step::Comp, 1);
    assert_eq!(both.said().0, ["Rec 1", "Comp 1"]);
    both.publish(1, QoS::ExactlyOnce);
    assert_eq!(both.said().1, ["publish 1 2"]);
}

#[test]
fn what_is_too_long_does_not_come_again() {
    let limits = Limits {
        packet_bytes: 5,
        ..Limits::default()
    };
    let mut both = Both::new(limits, false);
    both.publish(1, QoS::AtLeastOnce);
    assert_eq!(both.said(), (vec![], vec![]));
    let (item, _) = both.flow.rejected.pop().unwrap();
    both.flow.acknowledge(&item, &mut both.from);
    assert_eq!(both.said(), (vec!["Ack 1".into()], vec![]));
}

#[test]
fn a_full_receiver_is_retried_in_order_with_one_message() {
    let mut both = Both::new(Limits::default(), false);
    both.publish(1, QoS::AtLeastOnce);
    both.publish(2, QoS::AtLeastOnce);
    both.said();
    for id in [1, 2] {
        both.flow.answer(
            Ack {
                code: 0x97,
                ..Step::Ack.of(id)
            },
            &mut both.from,
            &mut both.to,
        );
    }
    both.publish(3, QoS::AtLeastOnce);
    assert_eq!(both.said(), (vec![], vec![]));
    both.flow.retry_at = None;
    both.flow.pump(&mut both.from, &mut both.to);
    assert_eq!(both.said().1, ["publish 1 1"]);
    both.answer(Step::Ack, 1);
    assert_eq!(both.said().1, ["publish 2 1", "publish 3 1"]);
}

#[test]
fn a_release_from_an_earlier_connection_occupies_the_window() {
    let mut both = Both::new(
        Limits {
            window: 1,
            ..Limits::default()
        },
        false,
    );
    both.flow.release(1, &mut both.from, &mut both.to);
    both.publish(2, QoS::ExactlyOnce);
    assert_eq!(both.said().1, ["Rel 1"]);
    both.answer(Step::Comp, 1);
    assert_eq!(both.said().1, ["publish 2 2"]);
}

#[test]
fn a_retained_value_does_not_overtake_an_unreleased_one() {
    let mut both = Both::new(Limits::default(), false);
    for (pkid, qos) in [(1, QoS::ExactlyOnce), (0, QoS::AtMostOnce)] {
        let message = Publish {
            pkid,
            retain: true,
            ..Publish::new("a", qos, "m", None)
        };
        both.flow
            .publish(Item::new(message, Instant::now()), &mut both.from, &mut both.to);
    }
    both.answer(Step::Rec, 1);
    assert_eq!(both.said().1, ["publish 1 2"]);
    both.answer(Step::Comp, 1);
    assert_eq!(both.said().1, ["publish 0 0"]);
}

#[test]
fn time_in_the_bridge_counts_towards_expiry() {
    let mut both = Both::new(Limits::default(), false);
    let mut message = Publish {
        pkid: 1,
        ..Publish::new("a", QoS::AtLeastOnce, "m", None)
    };
    message.properties.get_or_insert_default().message_expiry_interval = Some(2);
    let item = Item::new(
        message,
        Instant::now().checked_sub(Duration::from_secs(3)).unwrap(),
    );
    both.flow.publish(item, &mut both.from, &mut both.to);
    assert_eq!(both.said(), (vec!["Ack 1".into()], vec![]));
}

#[test]
fn incoming_messages_do_not_wait_for_the_peers_releases() {
    let mut both = Both::new(Limits::default(), false);
    (both.flow.receiver, both.flow.limits.window) = (crate::connect::HOME, 1);
    both.publish(1, QoS::ExactlyOnce);
    both.publish(2, QoS::ExactlyOnce);
    both.answer(Step::Rec, 1);
    assert_eq!(both.said().1, ["publish 1 2", "publish 2 2"]);
}
