//! Conversions between protocols.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use wire_amqp::{Properties, ShortBytes, Table, Value};
use wire_mqtt::{Property, QoS};

use crate::amqp::DecodedMessage;
use crate::deaths::{Death, Deaths};
use crate::mqtt::Envelope;
use crate::reply::CorrelatedReply;
use crate::*;

const RESERVED_HEADERS: [(&str, &str); 11] = [
    ("MQTT-QoS", "1"),
    ("MQTT-Retain", "1"),
    ("MQTT-Publisher", "7"),
    ("AMQP-Exchange", "payments"),
    ("AMQP-Routing-Key", "approved"),
    // user_id = "admin"
    ("AMQP-Properties", "ABAFYWRtaW4"),
    ("AMQP-Due", "1"),
    ("user-id", "admin"),
    (
        "x-death",
        r#"[{"count":9,"reason":"expired","queue":"q","time":1,"exchange":"","routing-keys":[]}]"#,
    ),
    ("expiration", "2027"),
    ("priority", "9"),
];

fn from_nats(name: &str, value: &str) -> Vec<u8> {
    nats::encode(format!("NATS/1.0\r\n{name}: {value}\r\n\r\n").as_bytes())
}

fn from_mqtt(properties: &[Property<'_>]) -> Vec<u8> {
    mqtt::encode(Envelope::default(), properties.iter().copied())
}

fn from_amqp(properties: Properties<'_>) -> Vec<u8> {
    let mut raw = Vec::new();
    wire_amqp::encode::properties(&mut raw, &properties);
    amqp::encode(None, &raw)
}

fn from_stomp(headers: &[(&str, &str)]) -> Vec<u8> {
    stomp::encode(
        headers.iter().map(|&(name, value)| (name.into(), value.into())),
        "guest",
    )
}

/// Returns one header block for each protocol that can send `name` and `value` as a user header.
fn blocks_from_all_protocols(name: &str, value: &str) -> Vec<Vec<u8>> {
    let mut buffer = Vec::new();
    let headers = Some(Table::build(&mut buffer, [(name, Value::Text(value.as_bytes()))]));
    let mut blocks = vec![
        from_mqtt(&[Property::User(name, value)]),
        from_amqp(Properties {
            headers,
            ..Properties::default()
        }),
        kafka::encode(None, [(name.as_bytes(), Some(value.as_bytes()))].into_iter()),
    ];
    blocks.extend((!matches!(name, "expiration" | "priority")).then(|| from_stomp(&[(name, value)])));
    blocks.extend(fits_nats(name, value).then(|| from_nats(name, value)));
    blocks
}

fn fits_nats(name: &str, value: &str) -> bool {
    !name.contains([' ', ':', '\r', '\n']) && !value.contains(['\r', '\n']) && value.trim() == value
}

fn mqtt_bytes(properties: &[Property<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    properties
        .iter()
        .for_each(|property| wire_mqtt::encode::property(&mut out, property));
    out
}

fn mqtt_has(block: &[u8], property: Property<'_>) -> bool {
    memchr::memmem::find(&mqtt::decode(block, b"").properties, &mqtt_bytes(&[property])).is_some()
}

fn nats_has(block: &[u8], name: &str, value: &str) -> bool {
    std::str::from_utf8(&nats::decode(block))
        .unwrap()
        .contains(&format!("\r\n{name}: {value}\r\n"))
}

fn kafka_has(block: &[u8], name: &str, value: &[u8]) -> bool {
    kafka::decode(block)
        .headers
        .contains(&(name.as_bytes().into(), value.into()))
}

fn stomp_header(block: &[u8], name: &str) -> Option<String> {
    Some(
        stomp::decode(block, b"")
            .into_iter()
            .find(|header| header.0 == name)?
            .1
            .into_owned(),
    )
}

fn assert_sets_no_protected_property(block: &[u8]) {
    let mqtt = mqtt::decode(block, b"");
    let amqp = DecodedMessage::read(block, "q");
    let properties = Properties::parse(&amqp.properties).unwrap();
    assert!(!is_stored_for_sessions(block));
    assert_eq!((mqtt.envelope, mqtt.expiry_s), (Envelope::default(), None));
    assert_eq!(
        (priority(block), ttl_ms(block), due_ms(block), route(block)),
        (None, None, None, None)
    );
    assert_eq!(
        (properties.user_id, properties.expiration, properties.priority),
        (None, None, None)
    );
    assert_eq!(Deaths::read(block), Deaths::default());
}

fn assert_unchanged(name: &str, value: &str) {
    for block in blocks_from_all_protocols(name, value) {
        assert_sets_no_protected_property(&block);
        assert_eq!(
            mqtt::decode(&block, b"").properties,
            mqtt_bytes(&[Property::User(name, value)])
        );
        assert_eq!(stomp::decode(&block, b""), [(name.into(), value.into())]);
        assert!(kafka_has(&block, name, value.as_bytes()));
        assert_eq!(nats_has(&block, name, value), fits_nats(name, value));
        let stored = DecodedMessage::read(&with_route(&block, "x", b"k"), "q");
        let table = Properties::parse(&stored.properties).unwrap().headers.unwrap();
        assert!(
            table
                .iter()
                .eq([(ShortBytes(name.as_bytes()), Value::Text(value.as_bytes()))])
        );
    }
}

#[test]
fn reserved_names_are_data_in_user_headers() {
    RESERVED_HEADERS
        .iter()
        .for_each(|(name, value)| assert_unchanged(name, value));
}

#[test]
fn reply_addresses_are_converted() {
    let amqp = |key: &'static [u8]| {
        from_amqp(Properties {
            reply_to: Some(ShortBytes(key)),
            ..Properties::default()
        })
    };
    let key = "amq.rabbitmq.reply-to.subject.a.b";
    let queue = |destination| ["$QUEUE.a%2Eb", "$QUEUE/a.b", "a.b", destination];
    let direct = "amq.rabbitmq.reply-to.1.2.3";
    for (block, [subject, topic, key, destination]) in [
        (
            from_mqtt(&[Property::ResponseTopic("a/b")]),
            ["a.b", "a/b", key, "/reply-queue/a.b"],
        ),
        (
            with_reply(b"", b"a.b").into_owned(),
            ["a.b", "a/b", key, "/reply-queue/a.b"],
        ),
        (
            from_nats("reply-to", "/topic/a.b"),
            ["a.b", "a/b", key, "/topic/a.b"],
        ),
        (
            from_stomp(&[("reply-to", "/topic/a.b")]),
            ["a.b", "a/b", key, "/topic/a.b"],
        ),
        (from_stomp(&[("reply-to", "/queue/a.b")]), queue("/queue/a.b")),
        (amqp(b"a.b"), queue("/amq/queue/a.b")),
        (
            amqp(direct.as_bytes()),
            [
                "_INBOX.amqp.1.2.3",
                "_INBOX/amqp/1/2/3",
                direct,
                "/reply-queue/_INBOX.amqp.1.2.3",
            ],
        ),
    ] {
        assert_eq!(reply::subject(&block).unwrap(), subject.as_bytes());
        assert!(mqtt_has(&block, Property::ResponseTopic(topic)), "{topic}");
        assert_eq!(stomp_header(&block, "reply-to").unwrap(), destination);
        let stored = DecodedMessage::read(&block, "q");
        assert_eq!(
            Properties::parse(&stored.properties).unwrap().reply_to,
            Some(ShortBytes(key.as_bytes()))
        );
    }
    assert_eq!(reply::topic_key(key.as_bytes()).unwrap(), b"a.b");
}

#[test]
fn system_subjects_are_not_reply_addresses() {
    for subject in [
        "$JS.ACK.s.c.1",
        "$JS.API.STREAM.DELETE.s",
        "$MQTT.sess.a",
        "$QUEUE.q.topic.a",
        "_GR_.a",
    ] {
        assert_eq!(
            reply::subject(&from_stomp(&[("reply-to", &format!("/topic/{subject}"))])),
            None
        );
        assert!(mqtt::decode(b"", subject.as_bytes()).properties.is_empty());
        assert_eq!(
            CorrelatedReply::from_subject(format!("_CORRELATED.YQ.{subject}").as_bytes()),
            None
        );
    }
    assert_eq!(reply::subject(&from_nats("reply-to", "ann@example.com")), None);
}

#[test]
fn expiry_is_converted_and_ends_with_dead_lettering() {
    let amqp = Properties {
        expiration: Some(ShortBytes(b"5000")),
        ..Properties::default()
    };
    for block in [
        from_mqtt(&[Property::ExpiryS(5)]),
        from_stomp(&[("expiration", "5000")]),
        from_amqp(amqp),
    ] {
        assert_eq!(
            (ttl_ms(&block), mqtt::decode(&block, b"").expiry_s),
            (Some(5000), Some(5))
        );
        assert_eq!(
            Properties::parse(&DecodedMessage::read(&block, "q").properties),
            Ok(amqp)
        );
        assert!(nats_has(&block, "expiration", "5000") && kafka_has(&block, "expiration", b"5000"));
        assert_eq!(ttl_ms(&nats::encode(&nats::decode(&block))), None);
        let dead = Deaths(vec![Death::new(&block, "expired", "q", 1)]).write(&block, ("", "q"));
        assert_eq!((ttl_ms(&dead), mqtt::decode(&dead, b"").expiry_s), (None, None));
    }
}

#[test]
fn message_ids_are_converted() {
    for block in [
        from_nats("Nats-Msg-Id", "m"),
        from_nats("message-id", "m"),
        from_stomp(&[("amqp-message-id", "m")]),
    ] {
        let stored = DecodedMessage::read(&block, "q");
        assert_eq!(
            Properties::parse(&stored.properties).unwrap().message_id,
            Some(ShortBytes(b"m"))
        );
        assert_eq!(stomp_header(&block, "amqp-message-id").unwrap(), "m");
    }
}

#[test]
fn mqtt_properties_are_never_repeated() {
    let block = nats::encode(
        b"NATS/1.0\r\nMQTT-Content-Type: a\r\nMQTT-Content-Type: b\r\nMQTT-Response-Topic: old\r\n\r\n",
    );
    let expected = [Property::ResponseTopic("new"), Property::ContentType("a")];
    assert_eq!(mqtt::decode(&block, b"new").properties, mqtt_bytes(&expected));
}

#[test]
fn only_mqtt_sessions_see_the_stored_mark() {
    for block in [
        Vec::new(),
        from_nats("MQTT-QoS", "2"),
        from_nats("content-type", "a"),
    ] {
        let marked = with_qos(&block, 1);
        assert!(is_stored_for_sessions(&marked) && marked.starts_with(b"NATS/1.0\r\nMQTT-QoS: "));
        assert_eq!(mqtt::decode(&marked, b"").envelope.qos, QoS::AtLeastOnce);
        assert_eq!(
            mqtt::decode(&marked, b"").properties,
            mqtt::decode(&block, b"").properties
        );
        assert_eq!(nats::decode(&marked), nats::decode(&block));
        assert_eq!(kafka::decode(&marked), kafka::decode(&block));
    }
}

#[test]
fn untagged_mqtt_messages_read_as_before() {
    let block = b"NATS/1.0\r\nMQTT-QoS: 2\r\nMQTT-Retain: 1\r\nMQTT-Correlation-Data: %00\xff\r\nMQTT-Response-Topic: a/b\r\n\
        %4DQTT-QoS: 0\r\nexpiration: 2027\r\ncontent-type: mine\r\nreply-to: /topic/x\r\nurl: a%2520b%2F\r\n\r\n";
    let expected = mqtt::Decoded {
        envelope: Envelope {
            qos: QoS::ExactlyOnce,
            retain: true,
            publisher: None,
        },
        expiry_s: None,
        properties: mqtt_bytes(&[
            Property::CorrelationData(b"\0\xff"),
            Property::ResponseTopic("a/b"),
            Property::User("MQTT-QoS", "0"),
            Property::User("expiration", "2027"),
            Property::User("content-type", "mine"),
            Property::User("reply-to", "/topic/x"),
            Property::User("url", "a%20b%2F"),
        ]),
    };
    assert_eq!(mqtt::decode(block, b""), expected);
    assert_eq!(*nats::decode(block), *block);
}

#[test]
fn untagged_queue_messages_read_as_before() {
    let block = b"NATS/1.0\r\nreply-to: /topic/x\r\nexpiration: 50\r\nuser-id: ann\r\npriority: 3\r\n\
        AMQP-Exchange: shop\r\nAMQP-Routing-Key: %20a\r\n\r\n";
    let expected = Properties {
        reply_to: Some(ShortBytes(b"/topic/x")),
        expiration: Some(ShortBytes(b"50")),
        user_id: Some(ShortBytes(b"ann")),
        priority: Some(3),
        ..Properties::default()
    };
    assert_eq!(
        Properties::parse(&DecodedMessage::read(block, "q").properties),
        Ok(expected)
    );
    assert_eq!(
        (ttl_ms(block), priority(block), route(block)),
        (Some(50), Some(3), Some(("shop".into(), b" a".into())))
    );
    let block = b"NATS/1.0\r\nMQTT-QoS: 1\r\nMQTT-Expiry: 1\r\nMQTT-Content-Type: text/plain\r\na%3A%20b: %20x%0D%0A\r\n\r\n";
    let expected = [
        ("content-type".into(), "text/plain".into()),
        ("a: b".into(), " x\r\n".into()),
    ];
    assert_eq!(
        (stomp::decode(block, b""), ttl_ms(block)),
        (expected.to_vec(), None)
    );
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1024, ..ProptestConfig::default() })]

    #[test]
    fn user_headers_arrive_unchanged(
        name in "(MQTT-|AMQP-|%4DQTT-)?(%20|%25|%FF|[a%é :\r\n]){1,3}",
        value in "(%20|%25|%4D|%FF|[a%é :\r\n]){0,5}",
    ) {
        assert_unchanged(&name, &value);
    }

    #[test]
    fn any_nats_block_round_trips_and_is_inert(
        first in select(&["NATS/1.0\r\n", "NATS/1.0 503\r\n", "\r\n", ""][..]),
        lines in vec((select(&RESERVED_HEADERS[..]), "( |%20|\r\n)?", ":? {0,6}", "(\r\n|\r|\n){0,2}"), 0..4),
    ) {
        let mut sent = first.to_owned();
        for ((name, value), before, colon, end) in &lines {
            sent.extend([&**before, *name, &**colon, *value, &**end]);
        }
        let block = nats::encode(sent.as_bytes());
        prop_assert_eq!(nats::needs_encoding(sent.as_bytes()), block != sent.as_bytes());
        prop_assert_eq!(&*nats::decode(&block), sent.as_bytes());
        assert_sets_no_protected_property(&block);
        assert_sets_no_protected_property(&with_offset(&block, 1));
        assert_sets_no_protected_property(&mainstem_record::headers::without_status(&block).unwrap_or_default());
    }

    #[test]
    fn native_fields_reach_every_protocol(kind in "(%20|[a-z/]){1,6}", id in vec(any::<u8>(), 1..20)) {
        let amqp = Properties {
            content_type: Some(ShortBytes(kind.as_bytes())),
            correlation_id: Some(ShortBytes(&id)),
            ..Properties::default()
        };
        let mqtt = [Property::ContentType(&kind), Property::CorrelationData(&id)];
        let kafka = [(&b"content-type"[..], Some(kind.as_bytes())), (b"correlation-id", Some(&id[..]))];
        for block in [from_amqp(amqp), from_mqtt(&mqtt), kafka::encode(None, kafka.into_iter())] {
            let stored = DecodedMessage::read(&block, "q");
            prop_assert_eq!(Properties::parse(&stored.properties), Ok(amqp));
            prop_assert!(mqtt.iter().all(|property| mqtt_has(&block, *property)));
            prop_assert!(kafka_has(&block, "correlation-id", &id) && nats_has(&block, "content-type", &kind));
            prop_assert_eq!(stomp_header(&block, "content-type"), Some(kind.clone()));
            let keyed = with_key(&block, &id);
            prop_assert_eq!(kafka::decode(&keyed).key, Some(id[..].into()));
        }
    }

    #[test]
    fn text_protocols_return_any_correlation_id(id in vec(select(&b"%20F a\0\n\xff"[..]), 1..8)) {
        let request = from_mqtt(&[Property::ResponseTopic("a.b/c"), Property::CorrelationData(&id)]);
        let copied = nats::encode(&nats::decode(&request));
        let target = CorrelatedReply::from_subject(&reply::correlate(&request, b"a%2Eb.c").unwrap()).unwrap();
        prop_assert_eq!(&target.subject, b"a%2Eb.c");
        let mut echoed = from_stomp(&[("correlation-id", &stomp_header(&request, "correlation-id").unwrap())]);
        if let Some(of_stomp) = CorrelatedReply::from_destination(&stomp_header(&request, "reply-to").unwrap()) {
            prop_assert_eq!(&of_stomp, &target);
            echoed = of_stomp.apply(&echoed);
        }
        for response in [target.apply(b""), target.apply(&copied), copied, echoed] {
            prop_assert!(mqtt_has(&response, Property::CorrelationData(&id)));
        }
    }
}

#[test]
fn padding_that_an_earlier_release_stored_is_kept() {
    let stored = b"NATS/1.0\r\nA:  x%41%2F\r\nB:   y\r\nC:     z\r\n\r\n";
    assert_eq!(*nats::decode(stored), *stored);
}
