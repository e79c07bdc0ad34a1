//! Tests of behavior defined by Avro's Java library, which Confluent uses. The expected results are from its version 1.12.1.

use serde_json::{Value, json};

use super::avro::{parse, record};
use super::{assert_compatibility, dependency, framed, on_large_stack};
use crate::{Error, Format, Schema, resolve_avro};

fn fixed(size: usize) -> Value {
    json!({"type": "fixed", "name": "F", "size": size})
}

fn pair(a: &Value, b: &Value) -> Value {
    record("R", json!([{"name": "a", "type": a}, {"name": "b", "type": b}]))
}

#[test]
fn a_default_counts_only_if_it_fits() {
    let symbols = json!({"type": "enum", "name": "E", "symbols": ["A"]});
    let inner = record("S", json!([{"name": "x", "type": ["null", "int"]}]));
    // Whether a new schema may have the default, and whether a reader can use it.
    for (kind, default, is_allowed, is_usable) in [
        (json!("string"), json!(null), false, false),
        (json!("int"), json!(1.0), false, false),
        (json!("int"), json!(3_000_000_000_u32), false, false),
        (json!("boolean"), json!("true"), false, false),
        (json!("double"), json!("abc"), false, false),
        (json!("double"), json!("1.5"), true, true),
        (json!("float"), json!("NaN"), true, true),
        (json!(["null", "int"]), json!(1), true, true),
        (json!(["null", "int"]), json!({"int": 1}), false, false),
        (
            json!({"type": "map", "values": "int"}),
            json!({"k": "v"}),
            false,
            false,
        ),
        (inner.clone(), json!({}), false, false),
        (inner, json!({"x": 1, "y": 2}), true, true),
        (symbols, json!("B"), true, false),
        (fixed(2), json!("x"), true, false),
    ] {
        let schema = record("R", json!([{"name": "a", "type": kind, "default": default}]));
        let reader = parse(&schema);
        assert_eq!(reader.check_new().is_ok(), is_allowed, "{schema}");
        let expected = if is_usable {
            ""
        } else {
            "READER_FIELD_MISSING_DEFAULT_VALUE"
        };
        assert_compatibility(&reader, &parse(&record("R", json!([]))), expected);
        assert_compatibility(&reader, &reader, "");
        let user = Schema::parse(Format::Avro, "\"R\"", &[dependency("R", schema)]);
        user.unwrap().check_new().unwrap();
    }
}

#[test]
fn comments_are_skipped_outside_strings() {
    let text = "/* a \" */ {\"type\": \"int\", // b\n \"url\": \"\\\"//x/*\"}";
    let schema = Schema::parse(Format::Avro, text, &[]).unwrap();
    assert_eq!(schema.text(), r#"{"type":"int","url":"\"//x/*"}"#);
    Schema::parse(Format::Avro, "\"int\" /*/", &[]).unwrap_err();
}

#[test]
fn a_type_is_defined_at_its_first_use() {
    let name = json!("F");
    let documented = json!({"type": "fixed", "name": "F", "size": 2, "doc": "x"});
    let expected = parse(&pair(&fixed(2), &name));
    for (a, b) in [
        (&fixed(2), &documented),
        (&name, &fixed(2)),
        (&json!({"type": "F"}), &fixed(2)),
    ] {
        assert_eq!(parse(&pair(a, b)).text(), expected.text());
    }
    let nested = record("n.S", json!([{"name": "f", "type": fixed(2)}]));
    let moved = parse(&pair(&json!("n.F"), &nested));
    assert!(
        moved.text().contains(r#""name":"F","namespace":"n""#),
        "{}",
        moved.text()
    );
    for refused in [
        pair(&fixed(2), &fixed(3)),
        json!([fixed(2), fixed(2)]),
        pair(&name, &name),
    ] {
        Schema::parse(Format::Avro, &refused.to_string(), &[]).unwrap_err();
    }
}

#[test]
fn chains_of_forward_references_and_defaults_are_bounded() {
    on_large_stack(|| {
        for length in [60, 10_000] {
            let link = |at| {
                record(
                    &format!("R{at}"),
                    json!([{"name": "a", "type": format!("R{}", (at + 1) % length)}]),
                )
            };
            let chain = Value::from_iter((0..length).map(link));
            Schema::parse(Format::Avro, &chain.to_string(), &[]).unwrap_err();
        }
        let endless = record("R", json!([{"name": "a", "type": "R", "default": {}}]));
        assert_eq!(parse(&endless).check_new(), Err(Error::TooComplex));
    });
}

#[test]
fn a_resolved_schema_stands_alone() {
    let inner = record("n.S", json!([{"name": "f", "type": "F"}]));
    let dependencies = [dependency("F", fixed(2)), dependency("n.S", inner)];
    let text = pair(&json!("n.S"), &json!("F")).to_string();
    let resolved = resolve_avro(&text, &dependencies).unwrap();
    let alone = Schema::parse(Format::Avro, &resolved, &[]).unwrap();
    assert_eq!(
        alone.encode(7, &json!({"a": {"f": "xy"}, "b": "zz"})),
        Ok(framed(b"xyzz"))
    );
}

#[test]
fn records_may_have_extra_members_and_whole_floats() {
    let inner = record("S", json!([{"name": "x", "type": "int", "default": 0}]));
    let schema = parse(&pair(
        &json!(["null", "int", "double"]),
        &json!(["null", inner, "long"]),
    ));
    for (value, expected) in [
        (
            json!({"a": {"int": 4.0}, "b": {"S": {"x": 1e0, "y": 2}}, "c": 3}),
            Some(&[2, 8, 2, 2][..]),
        ),
        (
            json!({"a": 2.0, "b": 2.0}),
            Some(&[4, 0, 0, 0, 0, 0, 0, 0, 64, 4, 4]),
        ),
        (json!({"a": {"int": 4.5}, "b": null}), None),
        (json!({"a": {"int": 3e9}, "b": null}), None),
        (json!({"a": null, "b": {"long": 9_007_199_254_740_992.0}}), None),
        (json!({"a": null, "b": {"misspelled": 1}}), None),
    ] {
        assert_eq!(schema.encode(7, &value).ok(), expected.map(framed), "{value}");
        schema.encode_message(7, None, &value).unwrap_err();
    }
}
