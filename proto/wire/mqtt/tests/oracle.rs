//! Differential tests against another MQTT codec (the oracle): each codec must decode what the other encodes to the same packet.

#![allow(clippy::unwrap_used)]

mod convert;

use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::{Pid, Protocol, QoS, QosPid, TopicFilter, TopicName, v3, v5};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use wire_mqtt::encode::{self, ConnAck};
use wire_mqtt::{Packet, Parsed, ReasonCode, Version, parse};

/// Parses `wire`, which must hold exactly one packet.
fn parse_one(wire: &[u8], version: Option<Version>) -> Packet<'_> {
    match parse(wire, version, usize::MAX) {
        Ok(Parsed::Packet(packet, len)) if len == wire.len() => packet,
        other => panic!("{wire:x?} is {other:?}"),
    }
}

fn oracle_decode(write: impl FnOnce(&mut Vec<u8>)) -> v5::Packet {
    let mut out = Vec::new();
    write(&mut out);
    v5::Packet::decode(&out).unwrap().unwrap()
}

fn oracle_decode_v3(write: impl FnOnce(&mut Vec<u8>)) -> v3::Packet {
    let mut out = Vec::new();
    write(&mut out);
    v3::Packet::decode(&out).unwrap().unwrap()
}

fn text() -> impl Strategy<Value = Arc<str>> {
    "[^\0]{0,12}".prop_map(Arc::from)
}

fn topic() -> impl Strategy<Value = TopicName> {
    "[^\0+#]{1,200}".prop_map(|name| TopicName::try_from(name.as_str()).unwrap())
}

fn filter() -> impl Strategy<Value = TopicFilter> {
    let levels = vec(prop_oneof!["[^\0+#/]{0,5}", Just("+".to_owned())], 1..5);
    (any::<bool>(), levels, any::<bool>()).prop_map(|(is_shared, levels, has_rest)| {
        let group = if is_shared { "$share/g/" } else { "" };
        let rest = if has_rest { "/#" } else { "" };
        // The leading `a` keeps the filter non-empty.
        TopicFilter::try_from(format!("{group}a/{}{rest}", levels.join("/")).as_str()).unwrap()
    })
}

fn data() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..200).prop_map(Bytes::from)
}

fn pid() -> impl Strategy<Value = Pid> {
    (1..=u16::MAX).prop_map(|id| Pid::try_from(id).unwrap())
}

fn qos() -> impl Strategy<Value = QoS> {
    (0..3_u8).prop_map(|qos| QoS::from_u8(qos).unwrap())
}

fn qos_pid() -> impl Strategy<Value = QosPid> {
    prop_oneof![
        Just(QosPid::Level0),
        pid().prop_map(QosPid::Level1),
        pid().prop_map(QosPid::Level2)
    ]
}

fn user() -> impl Strategy<Value = Vec<v5::UserProperty>> {
    let property = (text(), text()).prop_map(|(name, value)| v5::UserProperty { name, value });
    vec(property, 0..4)
}

prop_compose! {
    fn message_properties()(
        payload_is_utf8 in option::of(Just(false)),
        message_expiry_interval in option::of(any::<u32>()),
        topic_alias in option::of(1..=u16::MAX),
        response_topic in option::of(topic()),
        correlation_data in option::of(data()),
        user_properties in user(),
        content_type in option::of(text()),
    ) -> v5::PublishProperties {
        v5::PublishProperties {
            payload_is_utf8, message_expiry_interval, topic_alias, response_topic, correlation_data,
            user_properties, content_type, subscription_id: None,
        }
    }
}

prop_compose! {
    fn will()(
        qos in qos(), retain: bool, topic_name in topic(), payload in data(),
        delay in option::of(1..=u32::MAX), properties in message_properties(),
    ) -> v5::LastWill {
        v5::LastWill { qos, retain, topic_name, payload, properties: convert::will_properties(properties, delay) }
    }
}

prop_compose! {
    /// Generates only non-default values, because our parser does not distinguish a default from an absent property.
    fn connect_properties()(
        session_expiry_interval in option::of(1..=u32::MAX),
        receive_max in option::of(1..u16::MAX),
        max_packet_size in option::of(1..u32::MAX),
        topic_alias_max in option::of(1..=u16::MAX),
        request_response_info in option::of(Just(true)),
        request_problem_info in option::of(Just(false)),
        user_properties in user(),
        auth in option::of((text(), option::of(data()))),
    ) -> v5::ConnectProperties {
        let (auth_method, auth_data) = auth.map_or((None, None), |(method, data)| (Some(method), data));
        v5::ConnectProperties {
            session_expiry_interval, receive_max, max_packet_size, topic_alias_max, request_response_info,
            request_problem_info, user_properties, auth_method, auth_data,
        }
    }
}

prop_compose! {
    fn connect()(
        clean_start: bool, keep_alive: u16, properties in connect_properties(), client_id in text(),
        last_will in option::of(will()), username in option::of(text()), password in option::of(data()),
    ) -> v5::Connect {
        let protocol = Protocol::V500;
        v5::Connect { protocol, clean_start, keep_alive, properties, client_id, last_will, username, password }
    }
}

proptest! {
    #[test]
    fn connects(connect in connect()) {
        let wire = v5::Packet::Connect(connect.clone()).encode().unwrap();
        let Packet::Connect(ours) = parse_one(wire.as_ref(), None) else { panic!() };
        prop_assert_eq!(convert::connect(&ours), connect);
    }

    #[test]
    fn connects_of_3_x(
        is_old: bool, clean_session: bool, keep_alive: u16, client_id in "[^\0]{1,30}", will in option::of(will()),
        login in option::of((text(), option::of(data()))),
    ) {
        let (username, password) = login.map_or((None, None), |(name, password)| (Some(name), password));
        let connect = v3::Connect {
            protocol: if is_old { Protocol::V310 } else { Protocol::V311 },
            clean_session, keep_alive, client_id: Arc::from(client_id), username, password,
            last_will: will.map(|will| v3::LastWill {
                qos: will.qos, retain: will.retain, topic_name: will.topic_name, message: will.payload,
            }),
        };
        let wire = v3::Packet::Connect(connect.clone()).encode().unwrap();
        let Packet::Connect(ours) = parse_one(wire.as_ref(), None) else { panic!() };
        prop_assert_eq!(convert::connect_v3(&ours), connect);
    }

    /// Round trip: the oracle encodes, we parse and re-encode, and the oracle decodes.
    #[test]
    fn publishes(
        dup: bool, retain: bool, qos_pid in qos_pid(), topic_name in topic(), payload in data(),
        properties in message_properties(),
    ) {
        let dup = dup && qos_pid != QosPid::Level0;
        let message = v5::Publish { dup, retain, qos_pid, topic_name, payload, properties };
        let wire = v5::Packet::Publish(message.clone()).encode().unwrap();
        let Packet::Publish(ours) = parse_one(wire.as_ref(), Some(Version::V5)) else { panic!() };
        prop_assert_eq!(oracle_decode(|out| convert::publish(out, Version::V5, &ours)), v5::Packet::Publish(message));
    }

    #[test]
    fn publishes_of_3_x(
        dup: bool, retain: bool, qos_pid in qos_pid(), topic_name in topic(), payload in data(),
    ) {
        let dup = dup && qos_pid != QosPid::Level0;
        let message = v3::Publish { dup, retain, qos_pid, topic_name, payload };
        let wire = v3::Packet::Publish(message.clone()).encode().unwrap();
        let Packet::Publish(ours) = parse_one(wire.as_ref(), Some(Version::V3_1_1)) else { panic!() };
        let back = oracle_decode_v3(|out| convert::publish(out, Version::V3_1_1, &ours));
        prop_assert_eq!(back, v3::Packet::Publish(message));
    }

    #[test]
    fn subscriptions(
        pid in pid(), id in option::of(1..268_435_456_u32), user_properties in user(),
        topics in vec((filter(), qos(), any::<bool>(), any::<bool>(), 0..3_u8), 1..5),
    ) {
        let topics: Vec<_> = topics.into_iter().map(|(filter, max_qos, no_local, retain_as_published, handling)| {
            let options = v5::SubscriptionOptions {
                max_qos,
                no_local: no_local && !filter.is_shared(),
                retain_as_published,
                retain_handling: v5::RetainHandling::from_u8(handling).unwrap(),
            };
            (filter, options)
        }).collect();
        let filters = topics.iter().map(|(filter, _)| filter.clone()).collect::<Vec<_>>();

        let subscription_id = id.map(|id| v5::VarByteInt::try_from(id).unwrap());
        let properties = v5::SubscribeProperties { subscription_id, user_properties: user_properties.clone() };
        let subscribe = v5::Subscribe { pid, properties, topics };
        let wire = v5::Packet::Subscribe(subscribe.clone()).encode().unwrap();
        let Packet::Subscribe(ours) = parse_one(wire.as_ref(), Some(Version::V5)) else { panic!() };
        prop_assert_eq!(convert::subscribe(&ours), subscribe);

        let mut unsubscribe = v5::Unsubscribe::new(pid, filters);
        unsubscribe.properties.user_properties = user_properties;
        let wire = v5::Packet::Unsubscribe(unsubscribe.clone()).encode().unwrap();
        let Packet::Unsubscribe(ours) = parse_one(wire.as_ref(), Some(Version::V5)) else { panic!() };
        prop_assert_eq!(convert::unsubscribe(&ours), unsubscribe);
    }

    #[test]
    fn subscriptions_of_3_x(pid in pid(), topics in vec((filter(), qos()), 1..5)) {
        let wire = v3::Packet::Subscribe(v3::Subscribe::new(pid, topics.clone())).encode().unwrap();
        let Packet::Subscribe(ours) = parse_one(wire.as_ref(), Some(Version::V3_1_1)) else { panic!() };
        let expected: Vec<_> = topics.iter().map(|(filter, qos)| (&**filter, *qos as u8)).collect();
        let filters: Vec<_> = ours.filters().map(|filter| (filter.filter, filter.qos as u8)).collect();
        prop_assert_eq!(filters, expected);
    }

    #[test]
    fn connacks(
        session_present: bool, session_expiry_s in option::of(any::<u32>()), receive_maximum in option::of(1..=u16::MAX),
        retain_available in option::of(any::<bool>()), max_packet_bytes in option::of(1..=u32::MAX),
        assigned_client_id in option::of(text()), topic_alias_maximum: u16, reason in text(),
        server_keep_alive_s in option::of(any::<u16>()), server_reference in option::of(text()),
        authentication in option::of((text(), data())),
    ) {
        let connack = ConnAck {
            session_expiry_s, receive_maximum, maximum_qos: Some(1), retain_available, max_packet_bytes,
            assigned_client_id: assigned_client_id.as_deref(), topic_alias_maximum, reason: &reason,
            server_keep_alive_s, response_information: assigned_client_id.as_deref(),
            server_reference: server_reference.as_deref(),
            authentication_method: authentication.as_ref().map(|(method, _)| &**method),
            authentication_data: authentication.as_ref().map(|(_, data)| &**data),
        };
        let theirs = oracle_decode(|out| {
            encode::connack(out, Version::V5, session_present, ReasonCode::SUCCESS, &connack);
        });
        let mut expected = v5::Connack::new(session_present, v5::ConnectReasonCode::Success);
        expected.properties = convert::connack_properties(&connack);
        prop_assert_eq!(theirs, v5::Packet::Connack(expected));
    }
}

type Encode = fn(&mut Vec<u8>, Version, u16, ReasonCode);

/// Tests both directions, because clients and servers use the same acknowledgement packets.
#[test]
fn acknowledgements() {
    let pid = Pid::try_from(0x1234).unwrap();
    for code in (0..=u8::MAX).filter_map(ReasonCode::from_u8) {
        let value = code as u8;
        let mut expected = Vec::new();
        if let Some(code) = v5::PubackReasonCode::from_u8(value) {
            expected.push(v5::Packet::Puback(v5::Puback::new(pid, code)));
        }
        if let Some(code) = v5::PubrecReasonCode::from_u8(value) {
            expected.push(v5::Packet::Pubrec(v5::Pubrec::new(pid, code)));
        }
        if let Some(code) = v5::PubrelReasonCode::from_u8(value) {
            expected.push(v5::Packet::Pubrel(v5::Pubrel::new(pid, code)));
        }
        if let Some(code) = v5::PubcompReasonCode::from_u8(value) {
            expected.push(v5::Packet::Pubcomp(v5::Pubcomp::new(pid, code)));
        }
        for packet in expected {
            let wire = packet.encode().unwrap();
            let (ack, encode): (_, Encode) = match parse_one(wire.as_ref(), Some(Version::V5)) {
                Packet::PubAck(ack) => (ack, encode::puback),
                Packet::PubRec(ack) => (ack, encode::pubrec),
                Packet::PubRel(ack) => (ack, encode::pubrel),
                Packet::PubComp(ack) => (ack, encode::pubcomp),
                other => panic!("{other:?}"),
            };
            assert_eq!((ack.id, ack.code), (0x1234, code));
            assert_eq!(
                oracle_decode(|out| encode(out, Version::V5, ack.id, ack.code)),
                packet
            );
        }
    }
}

#[test]
fn other_server_packets() {
    let pid = Pid::try_from(7).unwrap();
    let codes = [ReasonCode::GRANTED_QOS_2, ReasonCode::QUOTA_EXCEEDED];
    let theirs = vec![
        v5::SubscribeReasonCode::GrantedQoS2,
        v5::SubscribeReasonCode::QuotaExceeded,
    ];
    assert_eq!(
        oracle_decode(|out| encode::suback(out, Version::V5, 7, &codes)),
        v5::Packet::Suback(v5::Suback::new(pid, theirs))
    );
    let codes = [ReasonCode::SUCCESS, ReasonCode::NO_SUBSCRIPTION_EXISTED];
    let theirs = vec![
        v5::UnsubscribeReasonCode::Success,
        v5::UnsubscribeReasonCode::NoSubscriptionExisted,
    ];
    assert_eq!(
        oracle_decode(|out| encode::unsuback(out, Version::V5, 7, &codes)),
        v5::Packet::Unsuback(v5::Unsuback::new(pid, theirs))
    );
    assert_eq!(oracle_decode(encode::pingresp), v5::Packet::Pingresp);

    let mut disconnect = v5::Disconnect::new(v5::DisconnectReasonCode::ServerMoved);
    disconnect.properties.reason_string = Some(Arc::from("moved"));
    disconnect.properties.server_reference = Some(Arc::from("b:1883"));
    assert_eq!(
        oracle_decode(|out| encode::disconnect(out, ReasonCode::SERVER_MOVED, "moved", Some("b:1883"))),
        v5::Packet::Disconnect(disconnect)
    );

    let mut auth = v5::Auth::new(v5::AuthReasonCode::ContinueAuthentication);
    auth.properties.auth_method = Some(Arc::from("SCRAM-SHA-256"));
    auth.properties.auth_data = Some(Bytes::from_static(b"r=1"));
    let theirs = v5::Packet::Auth(auth);
    let wire = theirs.encode().unwrap();
    let Packet::Auth(ours) = parse_one(wire.as_ref(), Some(Version::V5)) else {
        panic!()
    };
    assert_eq!(
        oracle_decode(|out| encode::auth(out, ours.code, ours.method, ours.data)),
        theirs
    );
}
