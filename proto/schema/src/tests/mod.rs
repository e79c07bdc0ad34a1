//! Tests of the public API, by format.

mod avro;
mod avro_java;
mod evolution;
mod json;
mod json_evolution;
mod json_values;
mod protobuf;
mod readable;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::{Dependency, Format, Policy, Schema};

fn seeded_config() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

fn dependency(name: &str, text: impl ToString) -> Dependency {
    Dependency {
        name: name.into(),
        text: text.to_string(),
    }
}

fn framed(body: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 0, 7], body].concat()
}

/// Asserts the compatibility result. `expected` is the start of the reason, or empty if the reader is compatible.
#[track_caller]
fn assert_compatibility(reader: &Schema, writer: &Schema, expected: &str) {
    let reason = reader
        .incompatibility(writer, Policy::Strict)
        .unwrap()
        .unwrap_or_default();
    assert_eq!(
        reason.split(':').next(),
        Some(expected),
        "{} reading {}: {reason}",
        reader.text(),
        writer.text()
    );
}

fn on_large_stack(test: fn()) {
    std::thread::Builder::new()
        .stack_size(crate::STACK_SIZE)
        .spawn(test)
        .unwrap()
        .join()
        .unwrap();
}

const SAMPLES: [(Format, &str); 3] = [
    (Format::Avro, include_str!("../../fuzz/corpus/schema/avro")),
    (Format::Json, include_str!("../../fuzz/corpus/schema/json")),
    (
        Format::Protobuf,
        include_str!("../../fuzz/corpus/schema/protobuf"),
    ),
];

#[test]
fn samples_parse_and_oversized_or_deep_texts_do_not() {
    for (format, text) in SAMPLES {
        Schema::parse(format, text, &[]).unwrap();
        assert_eq!(
            Schema::parse(format, &" ".repeat(2 << 20), &[]).unwrap_err(),
            crate::Error::TooLarge
        );
        for opening in ["[", "{\"items\":", "message A {"] {
            Schema::parse(format, &opening.repeat(50_000), &[]).unwrap_err();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..seeded_config() })]

    #[test]
    fn damaged_schemas_are_rejected_or_stable(
        (format, text) in prop::sample::select(&SAMPLES[..]),
        is_serialized: bool,
        at: prop::sample::Index,
        removed in 0..3_usize,
        inserted in "[ -~]?",
        data: Vec<u8>,
    ) {
        let mut text = if is_serialized { Schema::parse(format, text, &[]).unwrap().serialized() } else { text.to_owned() };
        let at = at.index(text.len() - removed);
        text.replace_range(at..at + removed, &inserted);
        if let Ok(schema) = Schema::parse(format, &text, &[]) {
            let again = Schema::parse(format, schema.text(), &[]).unwrap();
            prop_assert_eq!(again.text(), schema.text());
            assert_compatibility(&again, &schema, "");
            let _ = (schema.normalized(), schema.decode(&framed(&data)));
        }
    }
}
