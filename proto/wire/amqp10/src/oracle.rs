//! Compares this codec with `fe2o3-amqp-types`, an independent implementation.

use fe2o3_amqp_types::definitions::{self, AmqpError, Handle};
use fe2o3_amqp_types::messaging::message::__private::Serializable;
use fe2o3_amqp_types::{messaging, performatives};
use proptest::prelude::*;
use serde_amqp::Value as Theirs;
use serde_amqp::described::Described as TheirDescribed;
use serde_amqp::descriptor::Descriptor as TheirDescriptor;

use crate::*;

/// Converts a value by visiting everything in it.
fn to_theirs(value: Value<'_>) -> Theirs {
    match value {
        Value::Null => Theirs::Null,
        Value::Bool(flag) => flag.into(),
        Value::UByte(number) => number.into(),
        Value::UShort(number) => number.into(),
        Value::UInt(number) => number.into(),
        Value::ULong(number) => number.into(),
        Value::Byte(number) => number.into(),
        Value::Short(number) => number.into(),
        Value::Int(number) => number.into(),
        Value::Long(number) => number.into(),
        Value::Float(number) => number.into(),
        Value::Double(number) => number.into(),
        Value::Decimal(bytes) => Theirs::Decimal64(<[u8; 8]>::try_from(bytes).unwrap().into()),
        Value::Char(character) => character.into(),
        Value::Timestamp(time_ms) => Theirs::Timestamp(time_ms.into()),
        Value::Uuid(bytes) => Theirs::Uuid(bytes.into()),
        Value::Binary(bytes) => Theirs::Binary(bytes.to_vec().into()),
        Value::String(text) => text.into(),
        Value::Symbol(text) => Theirs::Symbol(text.into()),
        Value::List(list) => Theirs::List(list.iter().map(to_theirs).collect()),
        Value::Array(_) => Theirs::Array(value.multiple().map(to_theirs).collect()),
        Value::Map(map) => Theirs::Map(
            map.iter()
                .map(|(key, value)| (to_theirs(key), to_theirs(value)))
                .collect(),
        ),
        Value::Described(described) => described_value(
            u64::decode(described.descriptor()).unwrap(),
            to_theirs(described.value()),
        ),
    }
}

fn described_value(code: u64, value: Theirs) -> Theirs {
    let descriptor = TheirDescriptor::Code(code);
    Theirs::Described(Box::new(TheirDescribed { descriptor, value }))
}

/// Encodes a value by rebuilding its lists and maps.
fn rebuild(value: Value<'_>) -> Encoded {
    match value {
        Value::List(list) => {
            let elements: Vec<_> = list.iter().map(rebuild).collect();
            Encoded::list(elements.iter().map(Encoded::value))
        }
        Value::Map(map) => {
            let entries: Vec<_> = map.iter().map(|(key, value)| (key, rebuild(value))).collect();
            Encoded::map(entries.iter().map(|(key, value)| (*key, value.value())))
        }
        other => Encoded::new(&other),
    }
}

/// Text whose size is often near the limit of the short encodings.
fn text() -> impl Strategy<Value = String> {
    prop_oneof!["\\PC{0,8}", "[a-z]{245,260}"]
}

fn values() -> impl Strategy<Value = Theirs> {
    let small = || -130..260_i32;
    let leaf = prop_oneof![
        Just(Theirs::Null),
        any::<bool>().prop_map(Theirs::from),
        any::<u8>().prop_map(Theirs::from),
        any::<u16>().prop_map(Theirs::from),
        any::<i8>().prop_map(Theirs::from),
        any::<i16>().prop_map(Theirs::from),
        small().prop_map(Theirs::from),
        small().prop_map(|number| Theirs::from(number as u32)),
        small().prop_map(|number| Theirs::from(number as u64)),
        small().prop_map(|number| Theirs::from(i64::from(number))),
        any::<f32>().prop_map(Theirs::from),
        any::<f64>().prop_map(Theirs::from),
        any::<char>().prop_map(Theirs::from),
        any::<[u8; 8]>().prop_map(|bytes| Theirs::Decimal64(bytes.into())),
        any::<i64>().prop_map(|time_ms| Theirs::Timestamp(time_ms.into())),
        any::<[u8; 16]>().prop_map(|bytes| Theirs::Uuid(bytes.into())),
        text().prop_map(|text| Theirs::Binary(text.into_bytes().into())),
        text().prop_map(Theirs::from),
        "[a-z]{0,8}".prop_map(|text| Theirs::Symbol(text.into())),
        prop::collection::vec(any::<i32>().prop_map(Theirs::from), 1..70)
            .prop_map(|numbers| Theirs::Array(numbers.into())),
    ];
    leaf.prop_recursive(4, 32, 5, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(Theirs::List),
            prop::collection::vec((text().prop_map(Theirs::from), inner.clone()), 0..5)
                .prop_map(|entries| Theirs::Map(entries.into_iter().collect())),
            (0x100..u64::MAX, inner).prop_map(|(code, value)| described_value(code, value)),
        ]
    })
}

/// Decodes a performative of theirs, and checks that they decode our encoding of it to the same one.
fn exchange(theirs: &performatives::Performative, check: impl FnOnce(Performative<'_>)) {
    let bytes = serde_amqp::to_vec(theirs).unwrap();
    let ours = Performative::parse(&mut &*bytes).unwrap();
    check(ours);
    let again: performatives::Performative = serde_amqp::from_slice(Encoded::new(&ours).as_bytes()).unwrap();
    assert_eq!(format!("{again:?}"), format!("{theirs:?}"));
}

proptest! {
    #[test]
    fn values_agree_in_both_directions(theirs in values()) {
        let bytes = serde_amqp::to_vec(&theirs).unwrap();
        let mut rest = &*bytes;
        let ours = Value::parse(&mut rest).unwrap();
        prop_assert!(rest.is_empty());
        prop_assert_eq!(&to_theirs(ours), &theirs);
        prop_assert_eq!(serde_amqp::from_slice::<Theirs>(rebuild(ours).as_bytes()).unwrap(), theirs);
        prop_assert!(Value::parse(&mut &bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn arrays_are_readable(texts in prop::collection::vec(text(), 0..4)) {
        let ours = Encoded::array(texts.iter().map(|text| Value::String(text)));
        let theirs = Theirs::Array(texts.iter().map(|text| Theirs::from(&**text)).collect());
        prop_assert_eq!(&to_theirs(Value::parse(&mut ours.as_bytes()).unwrap()), &theirs);
        prop_assert_eq!(serde_amqp::from_slice::<Theirs>(ours.as_bytes()).unwrap(), theirs);
    }

    #[test]
    fn attaches_agree(name in text(), handle: u32, address in prop::option::of(text()), dynamic: bool, size: Option<u64>) {
        let source = messaging::Source {
            address: address.clone(),
            dynamic,
            capabilities: Some(vec!["queue".into(), "shared".into()].into()),
            ..Default::default()
        };
        let attach = performatives::Attach {
            name: name.clone(),
            handle: Handle(handle),
            role: definitions::Role::Receiver,
            snd_settle_mode: definitions::SenderSettleMode::Settled,
            rcv_settle_mode: definitions::ReceiverSettleMode::Second,
            source: Some(Box::new(source)),
            target: Some(Box::new(messaging::Target::default().into())),
            unsettled: None,
            incomplete_unsettled: false,
            initial_delivery_count: Some(7),
            max_message_size: size,
            offered_capabilities: None,
            desired_capabilities: None,
            properties: None,
        };
        exchange(&performatives::Performative::Attach(attach), |ours| {
            let Performative::Attach(ours) = ours else { panic!("{ours:?}") };
            let source = ours.source.unwrap();
            assert_eq!((ours.name, ours.handle, ours.role), (&*name, handle, Role::Receiver));
            assert_eq!((ours.snd_settle_mode, ours.rcv_settle_mode), (SenderSettleMode::Settled, Some(1)));
            assert_eq!((ours.initial_delivery_count, ours.max_message_size), (Some(7), size));
            assert_eq!((source.address, source.dynamic), (address.as_deref(), dynamic));
            assert!(source.capabilities.contains("shared"));
        });
    }

    #[test]
    fn flows_agree(windows: [u32; 3], counts: [Option<u32>; 5], drain: bool, echo: bool) {
        let [incoming_window, next_outgoing_id, outgoing_window] = windows;
        let [next_incoming_id, handle, delivery_count, link_credit, available] = counts;
        let flow = performatives::Flow {
            next_incoming_id, incoming_window, next_outgoing_id, outgoing_window, handle: handle.map(Handle),
            delivery_count, link_credit, available, drain, echo, properties: None,
        };
        let expected = Flow {
            next_incoming_id, incoming_window, next_outgoing_id, outgoing_window, handle,
            delivery_count, link_credit, available, drain, echo, properties: Map::default(),
        };
        exchange(&performatives::Performative::Flow(flow), |ours| assert_eq!(ours, Performative::Flow(expected)));
    }

    #[test]
    fn transfers_agree(handle: u32, delivery_id: Option<u32>, tag: [u8; 4], settled: Option<bool>, flags: [bool; 3]) {
        let [more, resume, aborted] = flags;
        let transfer = performatives::Transfer {
            handle: Handle(handle), delivery_id, delivery_tag: Some(tag.to_vec().into()), message_format: Some(0),
            settled, more, rcv_settle_mode: None, state: None, resume, aborted, batchable: false,
        };
        let expected = Transfer {
            handle, delivery_id, delivery_tag: Some(&tag), message_format: Some(0),
            settled, more, rcv_settle_mode: None, state: None, resume, aborted,
        };
        exchange(&performatives::Performative::Transfer(transfer), |ours| {
            assert_eq!(ours, Performative::Transfer(expected));
        });
    }

    #[test]
    fn dispositions_agree(first: u32, last: Option<u32>, settled: bool, description in text()) {
        let error = Some(definitions::Error::new(AmqpError::NotFound, description.clone(), None));
        let state = Some(messaging::DeliveryState::Rejected(messaging::Rejected { error }));
        let role = definitions::Role::Sender;
        let disposition = performatives::Disposition { role, first, last, settled, state, batchable: false };
        let error = Some(Error { condition: Symbol(condition::NOT_FOUND), description: Some(&description), info: Map::default() });
        let state = Some(DeliveryState::Rejected(Rejected { error }));
        let expected = Disposition { role: Role::Sender, first, last, settled, state };
        exchange(&performatives::Performative::Disposition(disposition), |ours| {
            assert_eq!(ours, Performative::Disposition(expected));
        });
    }

    #[test]
    fn messages_agree(body in values(), subject in text(), ttl: Option<u32>, number: i64) {
        let theirs = messaging::Message::builder()
            .header(messaging::Header::builder().durable(true).ttl(ttl).build())
            .properties(messaging::Properties::builder().subject(&subject).group_sequence(5).build())
            .application_properties(messaging::ApplicationProperties::builder().insert("n", number).build())
            .value(body.clone())
            .build();
        let bytes = serde_amqp::to_vec(&Serializable(theirs)).unwrap();
        let ours = Message::parse(&bytes).unwrap();
        prop_assert_eq!((ours.header.durable, ours.header.ttl), (true, ttl));
        prop_assert_eq!((ours.properties.subject, ours.properties.group_sequence), (Some(&*subject), Some(5)));
        prop_assert_eq!(ours.application_properties.get("n"), Value::Long(number));
        match (ours.body, &body) {
            (Body::Plain { bytes, .. }, Theirs::String(text)) => prop_assert_eq!(bytes, text.as_bytes()),
            (other, _) => prop_assert_eq!(&to_theirs(other.value().unwrap()), &body),
        }
        let mut bare = ours.encoded_properties.to_vec();
        ours.body.write(&mut bare);
        prop_assert!(bytes.ends_with(&bare));
    }
}
