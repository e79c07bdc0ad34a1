//! Tests of printing values in human-readable form, and of encoding that form again.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{dependency, framed, seeded_config};
use crate::{Error, Format, Schema};

fn avro(schema: &Value) -> Schema {
    Schema::parse(Format::Avro, &schema.to_string(), &[]).unwrap()
}

fn logical(underlying: &str, name: &str) -> Value {
    json!({"type": underlying, "logicalType": name})
}

fn decimal(precision: u32, scale: u32) -> Value {
    json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale})
}

fn fixed(size: usize, name: &str, precision: u32) -> Value {
    json!({"type": "fixed", "name": "F", "size": size, "logicalType": name, "precision": precision, "scale": 2})
}

fn publish(schema: &Schema, text: &str) -> Result<Vec<u8>, Error> {
    schema.encode_readable(7, &text.parse().unwrap(), text.as_bytes())
}

#[test]
fn logical_types_are_shown_and_read_back() {
    let cases = [
        (decimal(8, 2), json!("\u{1}\u{e2}@"), "1234.56"),
        (decimal(8, 3), json!("\u{fb}"), "-0.005"),
        (decimal(8, 2), json!("\0"), "0.00"),
        (
            decimal(30, 1),
            json!("\u{1}\0\0\0\0\0\0\0\0\u{1}"),
            "472236648286964521369.7",
        ),
        (decimal(u32::MAX, 2_000_000_000), json!("\u{7}"), "7e-2000000000"),
        (fixed(3, "decimal", 6), json!("\u{ff}\u{ff}\u{9c}"), "-1.00"),
        (logical("bytes", "big-decimal"), json!("\u{2}x\u{4}"), "1.20"),
        (logical("int", "date"), json!(-1), r#""1969-12-31""#),
        (logical("int", "date"), json!(2_932_896), r#""9999-12-31""#),
        (logical("int", "time-millis"), json!(1500), r#""00:00:01.500""#),
        (
            logical("long", "time-micros"),
            json!(10_000_000),
            r#""00:00:10.000000""#,
        ),
        (
            logical("long", "timestamp-millis"),
            json!(253_402_300_799_999_i64),
            r#""9999-12-31T23:59:59.999Z""#,
        ),
        (
            logical("long", "timestamp-micros"),
            json!(-1),
            r#""1969-12-31T23:59:59.999999Z""#,
        ),
        (
            logical("long", "timestamp-nanos"),
            json!(i64::MAX),
            r#""2262-04-11T23:47:16.854775807Z""#,
        ),
        (
            logical("long", "local-timestamp-millis"),
            json!(0),
            r#""1970-01-01T00:00:00.000""#,
        ),
        (
            fixed(12, "duration", 0),
            json!("\u{1}\0\0\0\u{2}\0\0\0\0\u{1}\0\0"),
            r#"{"months":1,"days":2,"milliseconds":256}"#,
        ),
        (
            fixed(16, "uuid", 0),
            json!("0123456789:;<=>?"),
            r#""30313233-3435-3637-3839-3a3b3c3d3e3f""#,
        ),
        // Invalid logical types, and values outside a valid one.
        (decimal(2, 3), json!("a"), r#""a""#),
        (decimal(0, 0), json!("a"), r#""a""#),
        (fixed(3, "decimal", 7), json!("abc"), r#""abc""#),
        (fixed(3, "uuid", 0), json!("abc"), r#""abc""#),
        (logical("long", "date"), json!(1), "1"),
        (decimal(8, 2), json!(""), r#""""#),
        (logical("int", "time-millis"), json!(86_400_000), "86400000"),
        (
            logical("long", "timestamp-millis"),
            json!(i64::MIN),
            "-9223372036854775808",
        ),
    ];
    for (items, underlying, shown) in cases {
        let schema = avro(&json!({"type": "array", "items": items}));
        let underlying = json!([underlying]);
        let bytes = schema.encode(7, &underlying).unwrap();
        let shown = format!("[{shown}]");
        assert_eq!(schema.decode_readable(&bytes).unwrap(), shown);
        assert_eq!(schema.decode(&bytes).unwrap(), underlying);
        assert_eq!(publish(&schema, &shown).unwrap(), bytes, "{shown}");
        assert_eq!(publish(&schema, &underlying.to_string()).unwrap(), bytes);
    }
}

#[test]
fn nothing_is_rounded_or_dropped() {
    for (schema, text) in [
        (decimal(8, 2), "0.001"),
        (decimal(8, 2), "1000000"),
        (decimal(u32::MAX, 2_000_000_000), "1"),
        (logical("int", "date"), r#""2026-01-31T12:00:00""#),
        (logical("int", "time-millis"), r#""12:00:00.0001""#),
        (logical("long", "timestamp-millis"), r#""2026-01-31T12:00:00""#),
        (logical("long", "timestamp-millis"), r#""2016-12-31T23:59:60Z""#),
        (logical("long", "timestamp-nanos"), r#""2300-01-01T00:00:00Z""#),
        (
            logical("long", "local-timestamp-millis"),
            r#""2026-01-31T12:00:00+02:00""#,
        ),
        (
            fixed(12, "duration", 0),
            r#"{"months":1,"days":2,"milliseconds":3,"years":4}"#,
        ),
    ] {
        let outcome = publish(&avro(&schema), text);
        assert!(
            matches!(outcome, Err(Error::InvalidData(_))),
            "{text}: {outcome:?}"
        );
    }
}

#[test]
fn a_bare_union_value_prefers_an_underlying_type() {
    let schema = avro(&json!([decimal(8, 2), logical("int", "date"), "double"]));
    for (text, shown) in [
        ("1.5", r#"{"double":1.5}"#),
        (r#"{"bytes":1.5}"#, r#"{"bytes":1.50}"#),
        (r#"{"int":"2026-01-31"}"#, r#"{"int":"2026-01-31"}"#),
    ] {
        assert_eq!(
            schema.decode_readable(&publish(&schema, text).unwrap()).unwrap(),
            shown
        );
    }
    // The REST proxy and fixtures take only Avro's JSON encoding.
    schema.encode(7, &json!({"bytes": 1.5})).unwrap_err();
}

#[test]
fn a_shown_union_value_returns_to_its_branch() {
    let map = |values: Value| json!({"type": "map", "values": values});
    let date = logical("int", "date");
    let record = |field: &str, of: Value| json!({"type": "record", "name": "R", "fields": [{"name": field, "type": of}]});
    for (union, value, shown) in [
        (
            json!([date, map(json!("long"))]),
            json!({"int": 0}),
            r#"{"int":"1970-01-01"}"#,
        ),
        (
            json!(["null", map(date.clone())]),
            json!({"map": {"a": 0}}),
            r#"{"map":{"a":"1970-01-01"}}"#,
        ),
        // These values keep their underlying type, because the readable form would be encoded as the union's other branch.
        (
            json!([date, map(json!("string"))]),
            json!({"int": 0}),
            r#"{"int":0}"#,
        ),
        (
            json!([date, record("int", json!("string"))]),
            json!({"int": 0}),
            r#"{"int":0}"#,
        ),
        (
            json!([decimal(2, 1), map(json!("double"))]),
            json!({"bytes": "a"}),
            r#"{"bytes":"a"}"#,
        ),
        (
            json!([decimal(2, 1), map(json!("double"))]),
            json!({"bytes": "abc"}),
            r#"{"bytes":"abc"}"#,
        ),
        (
            json!([record("a", date.clone()), map(map(json!("string")))]),
            json!({"R": {"a": 0}}),
            r#"{"R":{"a":0}}"#,
        ),
    ] {
        let schema = avro(&union);
        let bytes = schema.encode(7, &value).unwrap();
        assert_eq!(schema.decode_readable(&bytes).unwrap(), shown);
        assert_eq!(publish(&schema, shown).unwrap(), bytes, "{shown}");
    }

    let schema = avro(&json!([date, map(json!("string"))]));
    assert_eq!(
        publish(&schema, r#"{"int":"1970-01-01"}"#).unwrap(),
        schema.encode(7, &json!({"map": {"int": "1970-01-01"}})).unwrap()
    );
    let schema = avro(&json!([decimal(2, 1), map(decimal(8, 1))]));
    publish(&schema, r#"{"bytes":1234.5}"#).unwrap_err();
}

#[test]
fn fields_keep_the_order_of_the_schema() {
    let money = json!({"type": "record", "name": "Money", "fields": [
        {"name": "value", "type": decimal(8, 2)}, {"name": "note", "type": "string"}]});
    let order = json!({"type": "record", "name": "Order", "fields": [
        {"name": "z", "type": {"type": "map", "values": ["null", "Money"]}}, {"name": "a", "type": "bytes"}]});
    let avro = Schema::parse(Format::Avro, &order.to_string(), &[dependency("Money", money)]);
    let protobuf = "syntax = \"proto3\"; message M { map<string, N> z = 2; repeated N a = 1; } message N { bool y = 9; bool b = 1; }";
    for (schema, text) in [
        (
            avro,
            r#"{"z":{"k":{"Money":{"value":1.10,"note":"\"-1\\"}},"l":null},"a":"1"}"#,
        ),
        (
            Schema::parse(Format::Protobuf, protobuf, &[]),
            r#"{"z":{"k":{"y":true,"b":false}},"a":[{"y":false,"b":true}]}"#,
        ),
    ] {
        let schema = schema.unwrap();
        assert_eq!(
            schema.decode_readable(&publish(&schema, text).unwrap()).unwrap(),
            text
        );
    }
}

proptest! {
    #![proptest_config(seeded_config())]

    #[test]
    fn any_decimal_returns_to_its_bytes(bytes: [u8; 32], scale in 0..=76_u32) {
        let mut bytes = bytes;
        // Stay within the precision, with either sign.
        bytes[0] = (bytes[0] as i8 >> 4) as u8;
        let mut schema = fixed(32, "decimal", 76);
        schema["scale"] = scale.into();
        let schema = avro(&schema);
        let shown = schema.decode_readable(&framed(&bytes)).unwrap();
        prop_assert!(!shown.starts_with('"'));
        prop_assert_eq!(publish(&schema, &shown).unwrap(), framed(&bytes));
    }
}
