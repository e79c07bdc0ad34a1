use proptest::prelude::*;
use serde_json::{Value, json};

use super::{assert_compatibility, dependency, framed, on_large_stack, seeded_config};
use crate::{Error, Format, Schema};

pub fn parse(schema: &Value) -> Schema {
    Schema::parse(Format::Avro, &schema.to_string(), &[]).unwrap()
}

pub fn record(name: &str, fields: Value) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

#[test]
fn canonical_text_omits_redundant_notation() {
    let inner = json!({"type": "fixed", "name": "F", "namespace": "a", "size": 1});
    let schema = record(
        "a.R",
        json!([{"name": "f", "type": inner}, {"name": "g", "type": ["a.F", {"type": "int"}]}]),
    );
    assert_eq!(
        parse(&schema).text(),
        r#"{"type":"record","name":"R","namespace":"a","fields":[{"name":"f","type":{"type":"fixed","name":"F","size":1}},{"name":"g","type":["F","int"]}]}"#
    );
}

#[test]
fn invalid_schemas_are_rejected() {
    let field = json!({"name": "a", "type": "int"});
    for schema in [
        json!("R"),
        json!(["int", "int"]),
        json!([["int"]]),
        record("R", json!([field, field])),
        record("int", json!([])),
    ] {
        Schema::parse(Format::Avro, &schema.to_string(), &[]).unwrap_err();
    }
    parse(&record("a-b.R", json!([]))).check_new().unwrap_err();
    Schema::parse(Format::Avro, "\"R\"", &[dependency("R", record("R", json!([])))]).unwrap();
}

#[test]
fn resolution_follows_the_specification() {
    let with = |field| record("R", json!([field]));
    let old = with(json!({"name": "a", "type": "int"}));
    let symbols = |symbols: &[&str], default: Option<&str>| json!({"type": "enum", "name": "E", "symbols": symbols, "default": default});
    for (reader, writer, expected) in [
        (json!("double"), &json!(["int", "float"]), ""),
        (json!("int"), &json!("long"), "TYPE_MISMATCH"),
        (json!(["null", "int"]), &json!("string"), "MISSING_UNION_BRANCH"),
        (
            with(json!({"name": "b", "type": "int"})),
            &old,
            "READER_FIELD_MISSING_DEFAULT_VALUE",
        ),
        (with(json!({"name": "b", "type": "int", "default": 0})), &old, ""),
        (
            with(json!({"name": "b", "type": "long", "aliases": ["a"]})),
            &old,
            "",
        ),
        (record("S", json!([])), &old, "NAME_MISMATCH"),
        (
            record(
                "R",
                json!([{"name": "a", "type": "int"}, {"name": "b", "type": "int", "aliases": ["a"]}]),
            ),
            &old,
            "READER_FIELD_MISSING_DEFAULT_VALUE",
        ),
        (
            json!([
                record("n.R", json!([])),
                with(json!({"name": "a", "type": "string"}))
            ]),
            &old,
            "TYPE_MISMATCH",
        ),
        (
            symbols(&["A"], None),
            &symbols(&["A", "B"], None),
            "MISSING_ENUM_SYMBOLS",
        ),
        (symbols(&["A"], Some("A")), &symbols(&["A", "B"], None), ""),
    ] {
        assert_compatibility(&parse(&reader), &parse(writer), expected);
    }
}

#[test]
fn encoding_follows_the_specification() {
    let schema = parse(&record(
        "R",
        json!([{"name": "a", "type": "long", "default": 27}, {"name": "b", "type": ["null", "string"]}]),
    ));
    for value in [json!({"a": 27, "b": {"string": "foo"}}), json!({"b": "foo"})] {
        assert_eq!(schema.encode(7, &value).unwrap(), framed(b"\x36\x02\x06foo"));
    }
    for (value, reason) in [
        (json!({"a": 1}), "missing field at /b"),
        (json!({"b": null, "c": 1}), "unknown field at /c"),
    ] {
        assert_eq!(
            schema.encode_message(7, None, &value),
            Err(Error::InvalidData(reason.into()))
        );
    }
    let array = parse(&json!({"type": "array", "items": "long"}));
    assert_eq!(array.decode(&framed(&[3, 4, 6, 0x36, 0])), Ok(json!([3, 27])));
}

#[test]
fn expansion_is_bounded() {
    on_large_stack(|| {
        let endless = record("R", json!([{"name": "a", "type": "R", "default": {}}]));
        let doubling = (1..35).fold(record("R0", json!([])), |inner, level| {
            let again = json!({"name": "b", "type": inner["name"], "default": {}});
            record(
                &format!("R{level}"),
                json!([{"name": "a", "type": inner, "default": {}}, again]),
            )
        });
        for schema in [parse(&endless), parse(&doubling)] {
            assert_compatibility(&schema, &schema, "");
            assert_eq!(schema.decode(&framed(b"")), Err(Error::TooComplex));
            assert_eq!(schema.encode(7, &json!({})), Err(Error::TooComplex));
        }
        let nulls = parse(&json!({"type": "array", "items": "null"}));
        assert_eq!(
            nulls.decode(&framed(b"\xfe\xff\xff\xff\xff\x7f")),
            Err(Error::TooComplex)
        );
    });
}

/// Generates a schema and a value that matches it.
fn typed_value() -> impl Strategy<Value = (Value, Value)> {
    let leaf = prop_oneof![
        any::<bool>().prop_map(|value| (json!("boolean"), json!(value))),
        any::<i32>().prop_map(|value| (json!("int"), json!(value))),
        any::<i64>().prop_map(|value| (json!("long"), json!(value))),
        any::<i16>().prop_map(|value| (json!("float"), json!(f64::from(value) / 10.0))),
        prop::num::f64::NORMAL.prop_map(|value| (json!("double"), json!(value))),
        ".{0,9}".prop_map(|value| (json!("string"), json!(value))),
        "[\\x00-\\xff]{0,9}".prop_map(|value| (json!("bytes"), json!(value))),
    ];
    leaf.prop_recursive(4, 32, 2, |inner| {
        (inner.clone(), inner, 0..4_usize, "R[a-z]{12}").prop_map(|((a, first), (b, second), count, name)| {
            let fields = json!([
                {"name": "z", "type": {"type": "array", "items": a}},
                {"name": "a", "type": ["null", {"type": "map", "values": b}]},
            ]);
            let optional = (count != 1).then(|| json!({"map": {"key": second}}));
            (
                record(&name, fields),
                json!({"z": vec![first; count], "a": optional}),
            )
        })
    })
}

proptest! {
    #![proptest_config(seeded_config())]

    #[test]
    fn values_round_trip((schema, value) in typed_value()) {
        let schema = parse(&schema);
        prop_assert_eq!(schema.decode(&schema.encode(7, &value).unwrap()), Ok(value));
    }
}
