//! Differential tests against another AMQP codec (the oracle). Both must parse generated methods, content headers and tables
//! completely, use the same field names, and re-encode the same bytes.

use amq_protocol::frame::{AMQPFrame, WriteContext, gen_frame, parse_frame};
use amq_protocol::protocol::BasicProperties;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use crate::method::ALL;
use crate::{Expected, Method, Parsed, Part, encode, parse};

type Bytes = BoxedStrategy<Vec<u8>>;

fn short_string() -> Bytes {
    "[^\0]{0,10}"
        .prop_map(|text| [&[text.len() as u8], text.as_bytes()].concat())
        .boxed()
}

fn long_string() -> Bytes {
    vec(any::<u8>(), 0..10).prop_map(with_length).boxed()
}

fn with_length(bytes: Vec<u8>) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()
}

fn random_bytes(len: usize) -> Bytes {
    vec(any::<u8>(), len).boxed()
}

/// Generates a field value with its type tag.
fn value() -> Bytes {
    let typed = |kind: u8, value: Bytes| {
        value
            .prop_map(move |value| [&[kind], &value[..]].concat())
            .boxed()
    };
    let leaf = prop_oneof![
        typed(b't', (0..2_u8).prop_map(|bit| vec![bit]).boxed()),
        typed(b'b', random_bytes(1)),
        typed(b'B', random_bytes(1)),
        typed(b's', random_bytes(2)),
        typed(b'u', random_bytes(2)),
        typed(b'I', random_bytes(4)),
        typed(b'i', random_bytes(4)),
        typed(b'l', random_bytes(8)),
        typed(
            b'f',
            any::<f32>()
                .prop_map(|number| number.to_be_bytes().into())
                .boxed()
        ),
        typed(
            b'd',
            any::<f64>()
                .prop_map(|number| number.to_be_bytes().into())
                .boxed()
        ),
        typed(b'D', random_bytes(5)),
        typed(b'T', random_bytes(8)),
        typed(b'S', long_string()),
        typed(b'x', long_string()),
        typed(b'V', random_bytes(0)),
    ];
    leaf.prop_recursive(4, 20, 4, move |inner| {
        let array = vec(inner.clone(), 0..4).prop_map(|values| with_length(values.concat()));
        prop_oneof![
            typed(b'A', array.boxed()),
            typed(b'F', field_table(inner.boxed()))
        ]
    })
    .boxed()
}

/// Generates a field table, sorted by name because the oracle sorts it.
fn field_table(value: Bytes) -> Bytes {
    proptest::collection::btree_map("[a-z]{1,5}", value, 0..4)
        .prop_map(|fields| {
            let field =
                |(name, value): (String, Vec<u8>)| [&[name.len() as u8], name.as_bytes(), &value].concat();
            with_length(fields.into_iter().flat_map(field).collect())
        })
        .boxed()
}

/// Obsolete fields, which the oracle discards.
const OBSOLETE_FIELDS: [&str; 8] = [
    "ticket",
    "capabilities",
    "insist",
    "known_hosts",
    "out_of_band",
    "channel_id",
    "prefetch_size",
    "cluster_id",
];

/// Generates a method payload; `field_strategy` generates each field from its name and type. Consecutive booleans share a byte.
fn payload(
    (class, method, _, fields): &(u16, u16, &str, &[(&str, &str)]),
    field_strategy: fn(&str, &str) -> Bytes,
) -> Bytes {
    let mut parts = vec![Just([class.to_be_bytes(), method.to_be_bytes()].concat()).boxed()];
    for bits_or_field in fields.chunk_by(|(_, kind), (_, next)| (*kind, *next) == ("bool", "bool")) {
        let (name, kind) = bits_or_field[0];
        if kind == "bool" {
            let bits = (0..).zip(bits_or_field);
            let mask = bits.fold(0, |mask, (at, (name, _))| {
                mask | u8::from(!OBSOLETE_FIELDS.contains(name)) << at
            });
            parts.push(any::<u8>().prop_map(move |byte| vec![byte & mask]).boxed());
        } else {
            parts.push(field_strategy(name, &kind.replace(' ', "")));
        }
    }
    parts.prop_map(|parts| parts.concat()).boxed()
}

fn any_field(name: &str, kind: &str) -> Bytes {
    match kind {
        _ if OBSOLETE_FIELDS.contains(&name) => zeroed_field(name, kind),
        "u8" => random_bytes(1),
        "u16" => random_bytes(2),
        "u32" => random_bytes(4),
        "u64" => random_bytes(8),
        "&'astr" | "ShortBytes<'a>" => short_string(),
        "&'a[u8]" => long_string(),
        "Table<'a>" => field_table(value()),
        _ => panic!("a field is {kind}"),
    }
}

/// Generates zero bytes, which decode as 0, an empty string or an empty table.
fn zeroed_field(_: &str, kind: &str) -> Bytes {
    random_bytes(match kind {
        "u8" | "&'astr" | "ShortBytes<'a>" => 1,
        "u16" => 2,
        "u64" => 8,
        _ => 4,
    })
    .prop_map(|bytes| vec![0; bytes.len()])
    .boxed()
}

/// The channel for a method's or a content header's payload. The oracle requires the connection class on channel 0.
fn channel_of(payload: &[u8]) -> u8 {
    const CONNECTION_CLASS: [u8; 2] = [0, 10];
    if payload.starts_with(&CONNECTION_CLASS) {
        0
    } else {
        7
    }
}

fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    [
        &[kind, 0, channel_of(payload)],
        &with_length(payload.to_vec())[..],
        encode::END,
    ]
    .concat()
}

fn oracle_parse(wire: &[u8]) -> AMQPFrame {
    let (rest, frame) = parse_frame(wire).unwrap();
    assert!(rest.is_empty());
    frame
}

fn oracle_encode(frame: &AMQPFrame) -> Vec<u8> {
    gen_frame(frame)(WriteContext::from(Vec::new()))
        .unwrap()
        .into_inner()
        .0
}

/// Extracts the field names from the `Debug` output of a method whose strings are all empty.
fn field_names(debug: &str) -> Vec<String> {
    let words = debug
        .split([' ', '{', '('])
        .filter_map(|word| word.strip_suffix(':'));
    words
        .filter(|name| !OBSOLETE_FIELDS.contains(name))
        .map(|name| name.replace('_', ""))
        .collect()
}

#[test]
fn there_are_66_methods_and_their_fields_have_the_same_names() {
    let mut runner = TestRunner::deterministic();
    for spec in ALL {
        let payload = payload(spec, zeroed_field)
            .new_tree(&mut runner)
            .unwrap()
            .current();
        let ours = Method::parse(&payload).unwrap();
        let theirs = oracle_parse(&frame(1, &payload));
        assert_eq!(
            field_names(&format!("{ours:?}")),
            field_names(&format!("{theirs:?}")),
            "{}",
            spec.2
        );
        assert_eq!(ours.name(), spec.2);
    }
    assert_eq!(ALL.len(), 66);
}

#[test]
fn properties_have_the_same_names() {
    let ours = field_names(&format!("{:?}", crate::Properties::default()));
    assert_eq!(ours, field_names(&format!("{:?}", BasicProperties::default())));
    assert_eq!(ours.len(), 13, "all but cluster_id");
}

proptest! {
    #[test]
    fn methods((spec, payload) in prop::sample::select(ALL).prop_flat_map(|spec| (Just(spec), payload(&spec, any_field)))) {
        let ours = Method::parse(&payload).unwrap();
        let mut wire = Vec::new();
        encode::method(&mut wire, channel_of(&payload).into(), ours);
        prop_assert_eq!(&wire, &frame(1, &payload));
        let theirs = oracle_parse(&wire);
        // The oracle always writes a ticket of 1 in this method.
        if spec.2 != "access.request-ok" {
            prop_assert_eq!(oracle_encode(&theirs), wire, "{}", spec.2);
        }
    }

    #[test]
    fn headers(
        properties in vec(any::<bool>(), 14).prop_flat_map(|there| {
            let flags = there.iter().fold(0_u16, |flags, is_there| flags << 1 | u16::from(*is_there)) << 2;
            let field = |(at, is_there): (usize, &bool)| match at {
                _ if !is_there => random_bytes(0),
                2 => field_table(value()),
                3 | 4 => random_bytes(1),
                9 => random_bytes(8),
                _ => short_string(),
            };
            let fields: Vec<_> = there.iter().enumerate().map(field).collect();
            (Just(flags), fields).prop_map(|(flags, fields)| [&flags.to_be_bytes()[..], &fields.concat()].concat())
        }),
        body_bytes: u64,
    ) {
        let payload = [&[0, 60, 0, 0], &body_bytes.to_be_bytes()[..], &properties].concat();
        let wire = frame(2, &payload);
        prop_assert_eq!(oracle_encode(&oracle_parse(&wire)), &wire[..]);

        let Ok(Parsed::Frame(parsed, _)) = parse(&wire, usize::MAX) else { panic!() };
        let publish = crate::MethodId { class: 60, method: 40 };
        let Ok(Part::Header(header)) = Expected::Header(publish).read(&parsed) else { panic!() };
        prop_assert_eq!(header.body_bytes, body_bytes);
        let mut written = Vec::new();
        encode::properties(&mut written, &header.properties);
        prop_assert_eq!(written, properties);
    }
}
