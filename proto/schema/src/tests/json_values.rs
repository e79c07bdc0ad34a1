//! JSON Schema's numbers, patterns and formats.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{dependency, framed, on_large_stack, seeded_config};
use crate::{Error, Format, Schema};

fn parse(schema: impl ToString) -> Schema {
    Schema::parse(Format::Json, &schema.to_string(), &[]).unwrap()
}

#[track_caller]
fn assert_divides(schema: &Schema, valid: impl ToString, invalid: impl ToString) {
    let encode = |text: String| schema.encode_text(7, text.as_bytes());
    assert_eq!(
        encode(valid.to_string()),
        Ok(framed(valid.to_string().as_bytes())),
        "{}",
        schema.text()
    );
    let refused = encode(invalid.to_string());
    assert!(
        matches!(refused, Err(Error::InvalidData(_))),
        "{}: {refused:?}",
        schema.text()
    );
}

#[test]
fn numbers_are_compared_exactly() {
    for (schema, valid, invalid) in [
        (
            r#"{"maximum":9223372036854775807}"#,
            "9223372036854775807",
            "9223372036854775808",
        ),
        (
            r#"{"exclusiveMinimum":-0.1}"#,
            "-0.09999999999999999999999",
            "-1e-1",
        ),
        (r#"{"maximum":1e999999999}"#, "10e999999998", "1.1e999999999"),
        (r#"{"type":"integer"}"#, "1.5e999999999", "1.00000000000000000001"),
        (
            r#"{"const":[25000000000000000001]}"#,
            "[2.5000000000000000001e19]",
            "[25000000000000000002]",
        ),
        (r#"{"enum":[0]}"#, "-0.0", "1e-999999999"),
        (
            r#"{"uniqueItems":true}"#,
            "[25000000000000000001,25000000000000000002]",
            "[100,1e2]",
        ),
        (r#"{"multipleOf":0.01}"#, "19.99", "19.990000000000000001"),
        (r#"{"multipleOf":1024}"#, "1e999999999", "1e9"),
        (r#"{"multipleOf":3e-999999999}"#, "6e999999999", "1e999999999"),
    ] {
        assert_divides(&parse(schema), valid, invalid);
    }
    let digits = "7".repeat(400_000);
    let schema = parse(format!(r#"{{"multipleOf":{digits}}}"#));
    assert_eq!(schema.encode_text(7, digits.as_bytes()), Err(Error::TooComplex));
}

#[test]
fn an_object_cannot_pass_for_a_number() {
    let text = br#"{"$serde_json::private::RawValue":"123"}"#;
    for (format, schema) in [(Format::Json, r#"{"type":"number"}"#), (Format::Avro, r#""int""#)] {
        let schema = Schema::parse(format, schema, &[]).unwrap();
        schema.encode_text(7, text).unwrap_err();
    }
}

#[test]
fn data_and_normalized_schemas_keep_their_numbers() {
    let schema = parse(
        r#"{"properties": {"a": {"enum": [25000000000000000001, 1e2, 0.10, 1E999, 0.10000000000000000001]}}}"#,
    );
    assert_eq!(
        schema.normalized().unwrap(),
        r#"{"properties":{"a":{"enum":[25000000000000000001,100.0,0.1,1e999,0.10000000000000000001]}}}"#
    );
    let text = r#"{"b":"1\":","a":1.0e999}"#;
    assert_eq!(
        schema
            .decode_text(&schema.encode_text(7, text.as_bytes()).unwrap())
            .unwrap(),
        text
    );
    assert_eq!(
        schema.encode_text(7, br#"{"a":"unchecked","a":0.10}"#),
        Ok(framed(br#"{"a":0.10}"#))
    );
    for malformed in ["01", "1.", "-", "1 2", "[1e]"] {
        schema.encode_text(7, malformed.as_bytes()).unwrap_err();
    }
}

#[test]
fn patterns_follow_ecma_262_on_both_engines() {
    for (pattern, valid, invalid) in [
        (r"^[\p{L} ]{1,60}$", "Bad Tölz", "4"),
        (r"^(?!000)\d{3}$", "042", "000"),
        (r"(?<=a+)b(?<!cab)", "aab", "cab"),
        (r"^(?<q>['`])?x\k<q>\1$", "x", "'x`'"),
        (r"^\w\b.\B.$", "aéé", "abc"),
        (r"^\s.$", "\u{FEFF}\u{85}", " \r"),
        (r"^[\w-.[\b]+{$", "a-.[\u{8}{", "/{"),
        (r"^[^][^\D]\cJ\0\/$|[]", "\n1\n\0/", "\na\n\0/"),
        (r"^\uD83D\uDC32[^\uD800-\uDFFF]$", "🐲🐲", "🐲"),
        (r"^(a(?i)[b-c]d)e\Q.*\E\z", "aCDe.*", "aCDE.*"),
        (r"^a{2}{2,}?b{,1}$", "aaaab{,1}", "aaaaab{,1}"),
    ] {
        for prefix in ["", "(?=)"] {
            let schema = parse(json!({"pattern": format!("{prefix}{pattern}")}));
            schema.check_new().unwrap();
            assert_divides(&schema, json!(valid), json!(invalid));
        }
    }
    let long = "a".repeat(100_000);
    assert_divides(
        &parse(json!({"pattern": "^(?!b).*a$"})),
        json!(long),
        json!(long.clone() + "b"),
    );
}

#[test]
fn a_broken_pattern_parses_but_is_refused_in_a_new_schema() {
    for pattern in [
        "^(ab",
        "a)",
        "[a",
        "[b-a]",
        "*a",
        "a{2,1}",
        "\\",
        r"\1",
        r"\p{Nothing}",
        r"(?=\p{Nothing})",
        "(?~a)",
    ] {
        let schema = parse(json!({"patternProperties": {pattern: true}}));
        for error in [
            schema.check_new().unwrap_err(),
            schema.encode(7, &json!({})).unwrap_err(),
        ] {
            assert!(
                error.to_string().contains("invalid regular expression"),
                "{error}"
            );
        }
        let referrer = Schema::parse(
            Format::Json,
            r#"{"$ref": "old"}"#,
            &[dependency("old", schema.text())],
        );
        referrer.unwrap().check_new().unwrap();
    }
}

#[test]
fn hostile_patterns_exhaust_the_budget() {
    on_large_stack(|| {
        for (pattern, length) in [
            ("^(?=a)(a|aa)+b", 60),
            ("^(?:(?=(?:(?=.*$).)*).)*b", 1000),
            ("(?:(?:(?=a)){99999}){99999}", 1),
            ("(?<=a{9999})b", 9000),
            (r"^(a*)(a*)\1\2b", 1000),
        ] {
            let schema = parse(json!({"not": {"pattern": pattern}}));
            assert_eq!(
                schema.encode(7, &json!("a".repeat(length))),
                Err(Error::TooComplex),
                "{pattern}"
            );
        }
        let many = Vec::from_iter((0..5000).map(|at| json!({"pattern": format!("(?=a){at}")})));
        let schema = parse(json!({"anyOf": many}));
        assert!(schema.check_new().is_err() && schema.memory_bytes() < 80 << 20);
    });
}

#[test]
fn formats_are_checked_on_request_and_before_draft_2019() {
    for (format, valid, invalid) in [
        ("date-time", "1998-12-31t15:59:60.1-08:00", "2031-04-05T06:07:08"),
        ("date", "2032-02-29", "2031-02-29"),
        ("time", "06:07:08Z", "06:07:60Z"),
        ("email", "\"a b\"@[IPv6:::1]", "a..b@example.com"),
        ("idn-email", "zoë@köln.example", "zoë"),
        ("hostname", "a-1.example", "a_1.example"),
        ("idn-hostname", "köln.example", "-köln.example"),
        ("ipv4", "10.0.0.1", "10.0.0.01"),
        ("ipv6", "::ffff:10.0.0.1", "1::2::3"),
        ("uri", "ldap://u@[::1]:389/a%20b?c#d", "/a"),
        ("uri-reference", "../a:b", "//host:port"),
        ("iri", "urn:köln", "köln"),
        ("iri-reference", "köln", "a b"),
        ("uri-template", "/a{?b,c*}", "/a{b"),
        ("json-pointer", "/a~1b", "/a~2"),
        ("relative-json-pointer", "0#", "01/a"),
        ("regex", "(?<=a)b", "(a"),
    ] {
        let schema = parse(json!({"format": format}));
        assert!(schema.has_formats() && schema.encode(7, &json!(invalid)).is_ok());
        assert_divides(&schema.with_format_checks(), json!(valid), json!(invalid));
    }
    for (draft, format) in [
        ("draft/2020-12", "email"),
        ("draft-04", "date"),
        ("draft-07", "uuid"),
    ] {
        assert!(
            !parse(json!({"$schema": format!("https://json-schema.org/{draft}/schema"), "format": format}))
                .has_formats()
        );
    }
}

#[test]
fn dynamic_references_use_the_outermost_anchor() {
    let draft = "https://json-schema.org/draft/2020-12/schema";
    let list = json!({"$id": "list", "items": {"$dynamicRef": "#item"}, "$defs": {"any": {"$dynamicAnchor": "item"}}});
    let of = |name| json!({"$id": name, "$ref": "list", "$defs": {"item": {"$dynamicAnchor": "item", "type": name}}});
    let schema =
        parse(json!({"$schema": draft, "prefixItems": [of("string"), of("null")], "$defs": {"list": list}}));
    assert_divides(&schema, json!([["a"], [null]]), json!([["a"], ["a"]]));
}

proptest! {
    #![proptest_config(seeded_config())]

    /// Stored schema GUIDs depend on the normalized text, so it must not change.
    #[test]
    fn normalization_is_unchanged_where_it_loses_nothing(float: f64, integer: i64, key: String, short in "-?[0-9](\\.[0-9]{1,9})?([eE][+-]?[0-9]{1,2})?") {
        let text = format!(r#"{{"default": [{short}, {}]}}"#, json!([float, integer, {key: null}]));
        prop_assert_eq!(parse(&text).normalized().unwrap(), serde_json::from_str::<Value>(&text).unwrap().to_string());
    }

    #[test]
    fn bounds_and_multiples_agree_with_integers(number in -2000..2000_i64, limit in 1..200_i64, scale in 0..3_u32, exponent in -30..30_i32) {
        let text = format!("{number}e{}", exponent + scale as i32);
        let accepts = |keyword| parse(format!(r#"{{"{keyword}":{limit}.0e{exponent}}}"#)).encode_text(7, text.as_bytes()).is_ok();
        let scaled = number * 10_i64.pow(scale);
        prop_assert_eq!([accepts("maximum"), accepts("multipleOf")], [scaled <= limit, scaled % limit == 0]);
    }

    #[test]
    fn the_engines_agree(pattern in r"([ab.^$|*+?]|\\[bBdw]|\[\^?[ab]\]|\([ab|]{0,3}\)|\{[0-2],?\}){1,6}", text in "[ab é]{0,5}") {
        let verdict = |pattern: String| parse(json!({"pattern": pattern})).encode(7, &json!(text)).is_ok();
        prop_assert_eq!(verdict(pattern.clone()), verdict(format!("(?=)(?:{pattern})")));
    }
}
