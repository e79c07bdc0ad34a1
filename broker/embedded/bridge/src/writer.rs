//! Encodes outgoing packets in the MQTT version of the other side, using rumqttc.

use bytes::{Bytes, BytesMut};
use rumqttc::mqttbytes::{self as v3, v4};
use rumqttc::v5::mqttbytes::{QoS, v5};

use crate::config::{Version, WillConfig};
use crate::topics::SHARE_PREFIX;
use crate::wire::{Ack, AckKind, MAX_PACKET_BYTES, Publish, qos};

/// Protocol level bit that marks an MQTT 3.1.1 client as a bridge. The broker then does not echo its messages, and preserves
/// retain flags.
const BRIDGE_BIT: u8 = 0x80;
/// Packet IDs of the bridge's SUBSCRIBE and UNSUBSCRIBE. Brokers assign IDs from 1 upwards, so these rarely collide with an
/// in-flight message.
const SUBSCRIBE_ID: u16 = u16::MAX;
const UNSUBSCRIBE_ID: u16 = u16::MAX - 1;

/// The fields of a CONNECT packet.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectOptions {
    pub(crate) client_id: String,
    pub(crate) login: Option<(String, String)>,
    pub(crate) clean_start: bool,
    pub(crate) expiry_s: u32,
    pub(crate) keep_alive_s: u16,
    pub(crate) window: u16,
    pub(crate) will: Option<WillConfig>,
    /// With MQTT 3.1.1, set [`BRIDGE_BIT`], which not every broker supports.
    pub(crate) has_bridge_flag: bool,
}

/// Encodes packets into one side's output buffer.
pub(crate) struct PacketWriter {
    version: Version,
    pub(crate) out: BytesMut,
}

impl PacketWriter {
    pub(crate) fn new(version: Version) -> Self {
        Self {
            version,
            out: BytesMut::new(),
        }
    }

    pub(crate) fn connect(&mut self, options: ConnectOptions) {
        let start = self.out.len();
        let login = options.login;
        match self.version {
            Version::V5 => {
                let properties = v5::ConnectProperties {
                    session_expiry_interval: Some(options.expiry_s),
                    receive_maximum: Some(options.window),
                    ..v5::ConnectProperties::default()
                };
                let connect = v5::Connect {
                    keep_alive: options.keep_alive_s,
                    client_id: options.client_id,
                    clean_start: options.clean_start,
                    properties: Some(properties),
                };
                let will = |will: WillConfig| {
                    v5::LastWill::new(will.topic, will.payload, qos(will.qos), will.retain, None)
                };
                let login = login.map(|(username, password)| v5::Login { username, password });
                self.write_v5(&v5::Packet::Connect(connect, options.will.map(will), login));
            }
            Version::V3_1_1 => {
                let will = |will: WillConfig| {
                    v4::LastWill::new(will.topic, will.payload, qos_v3(qos(will.qos)), will.retain)
                };
                let connect = v4::Connect {
                    protocol: rumqttc::Protocol::V4,
                    keep_alive: options.keep_alive_s,
                    client_id: options.client_id,
                    clean_session: options.clean_start,
                    last_will: options.will.map(will),
                    login: login.map(|(username, password)| v4::Login { username, password }),
                };
                self.write_v3(&v4::Packet::Connect(connect));
                // The protocol level follows the protocol name.
                let name = self.out[start..].windows(4).position(|part| part == b"MQTT");
                if let (Some(name), true) = (name, options.has_bridge_flag) {
                    self.out[start + name + 4] |= BRIDGE_BIT;
                }
            }
        }
    }

    pub(crate) fn publish(&mut self, message: Publish) {
        match self.version {
            Version::V5 => self.write_v5(&v5::Packet::Publish(message)),
            Version::V3_1_1 => self.write_v3(&v4::Packet::Publish(v4::Publish {
                dup: message.dup,
                qos: qos_v3(message.qos),
                retain: message.retain,
                topic: String::from_utf8_lossy(&message.topic).into_owned(),
                pkid: message.pkid,
                payload: message.payload,
            })),
        }
    }

    /// Publishes `text` at QoS 0.
    pub(crate) fn publish_text(&mut self, topic: &str, text: &'static str, retain: bool) {
        let mut message = Publish::new(topic, QoS::AtMostOnce, Bytes::from_static(text.as_bytes()), None);
        message.retain = retain;
        self.publish(message);
    }

    pub(crate) fn ack(&mut self, Ack { step, id, .. }: Ack) {
        let first = match step {
            AckKind::Ack => 0x40,
            AckKind::Rec => 0x50,
            AckKind::Rel => 0x62,
            AckKind::Comp => 0x70,
        };
        // Without a reason code, the encoding is the same in all versions.
        let [high, low] = id.to_be_bytes();
        self.out.extend_from_slice(&[first, 2, high, low]);
    }

    /// Subscribes with No Local and Retain As Published (MQTT 5), so that the bridge's own messages do not return and retain
    /// flags are preserved.
    pub(crate) fn subscribe(
        &mut self,
        filters: &[(String, u8)],
        retained: &v5::RetainForwardRule,
        id: Option<usize>,
    ) {
        match self.version {
            Version::V5 => {
                let filters = filters.iter().map(|(path, max_qos)| v5::Filter {
                    path: path.clone(),
                    qos: qos(*max_qos),
                    // No Local is a protocol error on a shared subscription [MQTT-3.8.3-4].
                    nolocal: !path.starts_with(SHARE_PREFIX),
                    preserve_retain: true,
                    retain_forward_rule: retained.clone(),
                });
                let properties = id.is_some().then(|| v5::SubscribeProperties {
                    id,
                    user_properties: Vec::new(),
                });
                let mut packet = v5::Subscribe::new_many(filters, properties);
                packet.pkid = SUBSCRIBE_ID;
                self.write_v5(&v5::Packet::Subscribe(packet));
            }
            Version::V3_1_1 => {
                let filters = filters.iter().map(|(path, max_qos)| v4::SubscribeFilter {
                    path: path.clone(),
                    qos: qos_v3(qos(*max_qos)),
                });
                let mut packet = v4::Subscribe::new_many(filters);
                packet.pkid = SUBSCRIBE_ID;
                self.write_v3(&v4::Packet::Subscribe(packet));
            }
        }
    }

    /// Subscribes at QoS 0 without Retain As Published, so that only stored messages have the retain flag.
    pub(crate) fn subscribe_stored(&mut self, filters: &[String]) {
        match self.version {
            Version::V5 => {
                let filters = filters
                    .iter()
                    .map(|filter| v5::Filter::new(filter, QoS::AtMostOnce));
                let mut packet = v5::Subscribe::new_many(filters, None);
                packet.pkid = SUBSCRIBE_ID;
                self.write_v5(&v5::Packet::Subscribe(packet));
            }
            Version::V3_1_1 => {
                let filters: Vec<_> = filters.iter().map(|filter| (filter.clone(), 0)).collect();
                self.subscribe(&filters, &v5::RetainForwardRule::OnEverySubscribe, None);
            }
        }
    }

    pub(crate) fn unsubscribe(&mut self, filters: Vec<String>) {
        match self.version {
            Version::V5 => self.write_v5(&v5::Packet::Unsubscribe(v5::Unsubscribe {
                pkid: UNSUBSCRIBE_ID,
                filters,
                properties: None,
            })),
            Version::V3_1_1 => self.write_v3(&v4::Packet::Unsubscribe(v4::Unsubscribe {
                pkid: UNSUBSCRIBE_ID,
                topics: filters,
            })),
        }
    }

    pub(crate) fn ping(&mut self) {
        self.out.extend_from_slice(&[0xC0, 0]);
    }

    pub(crate) fn disconnect(&mut self) {
        self.out.extend_from_slice(&[0xE0, 0]);
    }

    fn write_v5(&mut self, packet: &v5::Packet) {
        let before = self.out.len();
        if let Err(error) = packet.write(&mut self.out, None) {
            self.out.truncate(before);
            tracing::warn!("failed to encode a packet for a bridge peer: {error}");
        }
    }

    fn write_v3(&mut self, packet: &v4::Packet) {
        let before = self.out.len();
        if let Err(error) = packet.write(&mut self.out, MAX_PACKET_BYTES) {
            self.out.truncate(before);
            tracing::warn!("failed to encode a packet for a bridge peer: {error}");
        }
    }
}

fn qos_v3(qos: QoS) -> v3::QoS {
    match qos {
        QoS::AtMostOnce => v3::QoS::AtMostOnce,
        QoS::AtLeastOnce => v3::QoS::AtLeastOnce,
        QoS::ExactlyOnce => v3::QoS::ExactlyOnce,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridge_flag_sets_the_protocol_level_bit() {
        for (has_bridge_flag, level) in [(true, 0x84), (false, 4)] {
            let mut writer = PacketWriter::new(Version::V3_1_1);
            writer.connect(ConnectOptions {
                client_id: "MQTT".into(),
                has_bridge_flag,
                ..ConnectOptions::default()
            });
            assert_eq!(writer.out[8], level);
        }
    }
}
