use serde_json::{Map, Value, json};

use super::{SAMPLES, assert_compatibility, dependency, on_large_stack};
use crate::{Error, Format, Policy, Schema};

fn parse(schema: &Value) -> Schema {
    Schema::parse(Format::Json, &schema.to_string(), &[]).unwrap()
}

#[test]
fn validation_errors_name_the_reason_and_path() {
    let schema = Schema::parse(Format::Json, SAMPLES[1].1, &[]).unwrap();
    let valid = json!({"id": "1", "price": 0.3, "currency": "EUR", "tags": [1.0, 2], "next": {"id": "2"}});
    assert_eq!(schema.decode(&schema.encode(7, &valid).unwrap()), Ok(valid));
    for (value, reason) in [
        (
            json!({"id": "1", "next": {}}),
            "missing required property at /next/id",
        ),
        (json!({"id": "\u{663}"}), "expected a match of ^\\d+$ at /id"),
        (
            json!({"id": "1", "currency": "EUR"}),
            "no value is allowed at /currency",
        ),
        (json!({"id": "1", "tags": [1, 1.0]}), "duplicate item at /tags/1"),
        (
            json!({"id": "1", "price": -1}),
            "value matches 0 schemas of oneOf at /price",
        ),
    ] {
        assert_eq!(schema.encode(7, &value), Err(Error::InvalidData(reason.into())));
    }
}

#[test]
fn references_resolve_only_to_dependencies() {
    let file = concat!("file://", env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/schema/json");
    for name in [file, "id.json", "../types/id.json"] {
        let text = json!({"$id": "urn:shop/orders/v1", "items": {"$ref": format!("{name}#/$defs/price")}})
            .to_string();
        Schema::parse(Format::Json, &text, &[]).unwrap_err();
        let schema = Schema::parse(Format::Json, &text, &[dependency(name, SAMPLES[1].1)]).unwrap();
        assert!(schema.encode(7, &json!([1])).is_ok() && schema.encode(7, &json!(["1"])).is_err());
    }
}

#[test]
fn property_changes_depend_on_the_content_model() {
    let object = |properties, is_open: bool| {
        parse(&json!({"properties": properties, "additionalProperties": is_open}))
    };
    let [open, closed] = [true, false]
        .map(|is_open| [json!({}), json!({"a": {"type": "string"}})].map(|known| object(known, is_open)));
    assert_compatibility(&open[1], &open[0], "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL");
    assert_compatibility(&open[0], &open[1], "");
    assert_compatibility(&closed[1], &closed[0], "");
    assert_compatibility(
        &closed[0],
        &closed[1],
        "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
    );
    assert_eq!(open[1].incompatibility(&open[0], Policy::Lenient), Ok(None));
}

#[test]
fn reference_chains_are_bounded() {
    on_large_stack(|| {
        let chain = |length: usize, width| {
            let link = |to: usize| json!({"allOf": vec![json!({"$ref": format!("#/$defs/{to}")}); width]});
            let mut links: Map<_, _> = (0..length).map(|at| (at.to_string(), link(at + 1))).collect();
            links.insert(length.to_string(), json!({"type": "null"}));
            parse(&json!({"$ref": "#/$defs/0", "$defs": links}))
        };
        let doubling = chain(60, 2);
        let long = chain(2000, 1);
        assert_compatibility(&doubling, &doubling, "");
        assert_eq!(
            long.incompatibility(&long, Policy::Strict),
            Err(Error::TooComplex)
        );
        for schema in [doubling, long, parse(&json!({"not": {"$ref": "#"}}))] {
            assert_eq!(schema.encode(7, &Value::Null), Err(Error::TooComplex));
        }
    });
}

#[test]
fn deep_comparisons_fit_the_stack() {
    on_large_stack(|| {
        let chain = |length: usize, leaf: &str| {
            let link = |at: usize| {
                let next = json!({"$ref": format!("#/$defs/{}", (at + 1) % length)});
                let object = json!({"type": "object", "properties": {at.to_string(): next}});
                (at.to_string(), json!({"oneOf": [object, {"type": leaf}]}))
            };
            parse(&json!({"$ref": "#/$defs/0", "$defs": Map::from_iter((0..length).map(link))}))
        };
        let verdict =
            |length| chain(length, "number").incompatibility(&chain(length, "integer"), Policy::Strict);
        assert_eq!([verdict(300), verdict(1000)], [Ok(None), Err(Error::TooComplex)]);
    });
}

#[test]
fn exponents_are_not_expanded() {
    for number in [1e308_f64, 1e-300] {
        let numbers = Value::from(vec![number; 1000]);
        let schema = parse(&json!({"const": numbers}));
        assert!(schema.memory_bytes() < 50_000);
        schema.encode(7, &numbers).unwrap();
    }
}
