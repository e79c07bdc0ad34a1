//! Converts this codec's packets to those of the reference codec (the oracle).

use std::sync::Arc;

use bytes::Bytes;
use mqtt_proto::{Pid, Protocol, QoS, TopicFilter, TopicName, v3, v5};
use wire_mqtt::encode::{self, ConnAck, Head};
use wire_mqtt::{Connect, Properties, Property, Publish, Subscribe, Unsubscribe, Version, Will};

fn topic(name: &str) -> TopicName {
    TopicName::try_from(name).unwrap()
}

fn qos(qos: wire_mqtt::QoS) -> QoS {
    QoS::from_u8(qos as u8).unwrap()
}

fn properties(properties: &Properties<'_>) -> v5::PublishProperties {
    let mut theirs = v5::PublishProperties::default();
    for property in properties.iter() {
        match property {
            Property::PayloadIsText(is_text) => theirs.payload_is_utf8 = Some(is_text),
            Property::ExpiryS(seconds) => theirs.message_expiry_interval = Some(seconds),
            Property::ContentType(name) => theirs.content_type = Some(Arc::from(name)),
            Property::ResponseTopic(name) => theirs.response_topic = Some(topic(name)),
            Property::CorrelationData(data) => theirs.correlation_data = Some(Bytes::copy_from_slice(data)),
            Property::User(name, value) => theirs.user_properties.push(v5::UserProperty {
                name: Arc::from(name),
                value: Arc::from(value),
            }),
        }
    }
    theirs
}

pub fn will_properties(properties: v5::PublishProperties, delay_interval: Option<u32>) -> v5::WillProperties {
    v5::WillProperties {
        delay_interval,
        payload_is_utf8: properties.payload_is_utf8,
        message_expiry_interval: properties.message_expiry_interval,
        content_type: properties.content_type,
        response_topic: properties.response_topic,
        correlation_data: properties.correlation_data,
        user_properties: properties.user_properties,
    }
}

fn will(will: &Will<'_>) -> v5::LastWill {
    let delay_s = (will.delay_s > 0).then_some(will.delay_s);
    v5::LastWill {
        qos: qos(will.qos),
        retain: will.retain,
        topic_name: topic(will.topic),
        payload: Bytes::copy_from_slice(will.payload),
        properties: will_properties(properties(&will.properties), delay_s),
    }
}

pub fn connect(connect: &Connect<'_>) -> v5::Connect {
    v5::Connect {
        protocol: Protocol::V500,
        clean_start: connect.clean_start,
        keep_alive: connect.keep_alive_s,
        properties: v5::ConnectProperties {
            session_expiry_interval: (connect.session_expiry_s > 0).then_some(connect.session_expiry_s),
            receive_max: (connect.receive_maximum < u16::MAX).then_some(connect.receive_maximum),
            max_packet_size: (connect.max_packet_bytes < u32::MAX).then_some(connect.max_packet_bytes),
            topic_alias_max: (connect.topic_alias_maximum > 0).then_some(connect.topic_alias_maximum),
            request_response_info: connect.request_response_information.then_some(true),
            request_problem_info: (!connect.request_problem_information).then_some(false),
            user_properties: properties(&connect.user_properties).user_properties,
            auth_method: connect.authentication_method.map(Arc::from),
            auth_data: connect.authentication_data.map(Bytes::copy_from_slice),
        },
        client_id: Arc::from(connect.client_id),
        last_will: connect.will.as_ref().map(will),
        username: connect.username.map(Arc::from),
        password: connect.password.map(Bytes::copy_from_slice),
    }
}

pub fn connect_v3(ours: &Connect<'_>) -> v3::Connect {
    let connect = connect(ours);
    v3::Connect {
        protocol: match ours.version {
            Version::V3_1 => Protocol::V310,
            Version::V3_1_1 => Protocol::V311,
            Version::V5 => Protocol::V500,
        },
        clean_session: connect.clean_start,
        keep_alive: connect.keep_alive,
        client_id: connect.client_id,
        last_will: connect.last_will.map(|will| v3::LastWill {
            qos: will.qos,
            retain: will.retain,
            topic_name: will.topic_name,
            message: will.payload,
        }),
        username: connect.username,
        password: connect.password,
    }
}

/// Re-encodes a parsed PUBLISH.
pub fn publish(out: &mut Vec<u8>, version: Version, publish: &Publish<'_>) {
    let mut properties = Vec::new();
    if publish.topic_alias > 0 {
        encode::topic_alias(&mut properties, publish.topic_alias);
    }
    for property in publish.properties.iter() {
        encode::property(&mut properties, &property);
    }
    let topic = publish.topic.as_bytes();
    let payload = publish.payload;
    let head = Head {
        dup: publish.dup,
        qos: publish.qos,
        retain: publish.retain,
        topic,
        id: 0,
    };
    let id_at = encode::publish_head(out, version, &head, &properties, payload.len());
    if id_at > 0 {
        out[id_at..id_at + 2].copy_from_slice(&publish.id.to_be_bytes());
    }
    out.extend_from_slice(payload);
    let len = encode::publish_len(version, publish.qos, topic.len(), properties.len(), payload.len());
    assert_eq!(out.len(), len);
}

pub fn subscribe(subscribe: &Subscribe<'_>) -> v5::Subscribe {
    let id = (subscribe.subscription_id > 0).then_some(subscribe.subscription_id);
    v5::Subscribe {
        pid: Pid::try_from(subscribe.id).unwrap(),
        properties: v5::SubscribeProperties {
            subscription_id: id.map(|id| v5::VarByteInt::try_from(id).unwrap()),
            user_properties: properties(&subscribe.user_properties).user_properties,
        },
        topics: subscribe
            .filters()
            .map(|filter| {
                let options = v5::SubscriptionOptions {
                    max_qos: qos(filter.qos),
                    no_local: filter.no_local,
                    retain_as_published: filter.retain_as_published,
                    retain_handling: v5::RetainHandling::from_u8(filter.retain_handling as u8).unwrap(),
                };
                (TopicFilter::try_from(filter.filter).unwrap(), options)
            })
            .collect(),
    }
}

pub fn unsubscribe(unsubscribe: &Unsubscribe<'_>) -> v5::Unsubscribe {
    let filters = unsubscribe
        .filters()
        .map(|filter| TopicFilter::try_from(filter).unwrap());
    let mut theirs = v5::Unsubscribe::new(Pid::try_from(unsubscribe.id).unwrap(), filters.collect());
    theirs.properties.user_properties = properties(&unsubscribe.user_properties).user_properties;
    theirs
}

pub fn connack_properties(connack: &ConnAck<'_>) -> v5::ConnackProperties {
    v5::ConnackProperties {
        session_expiry_interval: connack.session_expiry_s,
        receive_max: connack.receive_maximum,
        max_qos: connack.maximum_qos.map(|qos| QoS::from_u8(qos).unwrap()),
        retain_available: connack.retain_available,
        max_packet_size: connack.max_packet_bytes,
        assigned_client_id: connack.assigned_client_id.map(Arc::from),
        topic_alias_max: (connack.topic_alias_maximum > 0).then_some(connack.topic_alias_maximum),
        reason_string: (!connack.reason.is_empty()).then(|| Arc::from(connack.reason)),
        server_keep_alive: connack.server_keep_alive_s,
        response_info: connack.response_information.map(Arc::from),
        server_reference: connack.server_reference.map(Arc::from),
        auth_method: connack.authentication_method.map(Arc::from),
        auth_data: connack.authentication_data.map(Bytes::copy_from_slice),
        ..v5::ConnackProperties::default()
    }
}
