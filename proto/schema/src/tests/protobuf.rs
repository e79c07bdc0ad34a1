use proptest::prelude::*;
use prost::Message;
use serde_json::json;

use super::{SAMPLES, assert_compatibility, dependency, framed, on_large_stack, seeded_config};
use crate::{Error, Format, Schema};

fn parse(text: &str) -> Schema {
    Schema::parse(Format::Protobuf, text, &[]).unwrap()
}

fn proto3(body: &str) -> Schema {
    parse(&format!("syntax = 'proto3'; {body}"))
}

#[test]
fn text_and_descriptor_normalize_alike() {
    let custom = proto3(
        "import public 'google/type/date.proto'; import 'confluent/meta.proto';
        message A { optional google.type.Date day_of = 2 [(confluent.field_meta) = {
            tags: ['PII', 'x'], params: [{key: 'b', value: '1'}, {key: 'a', value: '2'}] }]; int32 a = 1; }",
    );
    let normalized = custom.normalized().unwrap();
    assert!(
        normalized.contains("PII") && normalized.contains("public \"google"),
        "{normalized}"
    );
    for schema in [parse(SAMPLES[2].1), custom] {
        let normalized = schema.normalized().unwrap();
        for other in [parse(&schema.serialized()), parse(&normalized)] {
            assert_eq!(other.normalized().unwrap(), normalized);
            assert_compatibility(&other, &schema, "");
        }
    }
}

#[test]
fn undefined_options_stay_in_the_text() {
    let text = "syntax = \"proto3\";\n\nmessage A {\n  int32 a = 1 [(mine).x = -1.5, other = true];\n}\n";
    assert_eq!(parse(text).text(), text);
}

#[test]
fn message_indexes_survive_printing() {
    let schema = parse(&parse(SAMPLES[2].1).serialized());
    for (name, value, bytes) in [
        ("Line", json!({"count": 1}), &[4, 0, 0, 8, 2][..]),
        ("shop.Order.Note", json!({"t": ""}), &[4, 0, 4, 10, 0]),
    ] {
        assert_eq!(
            schema.encode_message(7, Some(name), &value).unwrap(),
            framed(bytes)
        );
        assert_eq!(schema.decode(&framed(bytes)), Ok(value));
    }
    assert_eq!(schema.encode(7, &json!({})).unwrap(), framed(&[0]));
    schema.encode_message(7, Some("Line"), &json!({})).unwrap_err();
}

#[test]
fn compatibility_follows_the_wire_encoding() {
    let message = |body: &str| proto3(&format!("message A {{ {body} }}"));
    for (reader, writer, expected) in [
        ("uint64 b = 1; string c = 3;", "int32 a = 1; bool d = 2;", ""),
        ("map<int64, bytes> b = 1;", "map<int32, string> a = 1;", ""),
        (
            "oneof o { int32 a = 1; int32 b = 2; }",
            "optional int32 a = 1;",
            "",
        ),
        ("sint32 a = 1;", "int32 a = 1;", "FIELD_SCALAR_KIND_CHANGED"),
        (
            "int32 a = 1;",
            "repeated int32 a = 1;",
            "FIELD_NUMERIC_LABEL_CHANGED",
        ),
        ("A a = 1;", "bytes a = 1;", "FIELD_KIND_CHANGED"),
        ("B a = 1; message B {}", "A a = 1;", "FIELD_NAMED_TYPE_CHANGED"),
        ("", "message B {}", "MESSAGE_REMOVED"),
        (
            "oneof o { int32 a = 1; }",
            "oneof o { int32 a = 1; int32 b = 2; }",
            "ONEOF_FIELD_REMOVED",
        ),
        (
            "oneof o { int32 a = 1; int32 b = 2; }",
            "int32 a = 1; int32 b = 2;",
            "FIELD_MOVED_TO_EXISTING_ONEOF",
        ),
    ] {
        assert_compatibility(&message(reader), &message(writer), expected);
    }
    assert_compatibility(&proto3("package a;"), &proto3("package b;"), "PACKAGE_CHANGED");
}

#[test]
fn imports_resolve_only_to_dependencies() {
    let text = "import 'fuzz/corpus/schema/protobuf'; message A { optional shop.Order order = 1; }";
    let error = parse(text).check_new().unwrap_err();
    assert!(error.to_string().contains("neither a reference"), "{error}");
    for name in ["fuzz/corpus/schema/protobuf", "misnamed.proto"] {
        Schema::parse(Format::Protobuf, text, &[dependency(name, SAMPLES[2].1)])
            .unwrap()
            .check_new()
            .unwrap();
    }
}

#[test]
fn imports_for_options_need_no_reference() {
    let schema = proto3(
        "import 'buf/validate/validate.proto'; import 'google/api/annotations.proto'; import 'confluent/meta.proto';
         message A { string s = 1 [(buf.validate.field).string.min_len = 3, (confluent.field_meta) = {doc: 'd'}]; }
         service S { rpc Get(A) returns (A) { option (google.api.http) = { get: '/v1/{s}' }; } }",
    );
    schema.check_new().unwrap();
    assert!(schema.text().contains("(buf.validate.field).string.min_len = 3"));
    assert_eq!(schema.encode(7, &json!({"s": "x"})), Ok(framed(b"\0\n\x01x")));
    parse(&schema.serialized()).check_new().unwrap();
    parse(&schema.normalized().unwrap()).check_new().unwrap();
}

#[test]
fn unlinked_files_parse_and_compare_but_are_not_new() {
    // Whether the file lacks only imports, so that it can convert data.
    for (body, converts) in [
        (
            "message A { int32 a = 1; map<string, google.type.Date> d = 2; google.protobuf.Duration w = 3; }",
            true,
        ),
        (
            "enum D { N = 0; } enum L { N = 0; } message A { int32 a = 1; optional D d = 2; }",
            false,
        ),
        (
            "message A { int32 a = 1; oneof o { common.Money m = 2; } map<int32, Money> n = 3; }",
            false,
        ),
        (
            "enum E { X = 1; } message A { int32 a = 1; reserved 2; E b_c = 2; E bC = 3; E again = 3; }",
            false,
        ),
        (
            "message A { int32 a = 1; } service S { rpc Get(Missing) returns (A); }",
            false,
        ),
    ] {
        let schema = proto3(body);
        schema.check_new().unwrap_err();
        assert_eq!(schema.encode(7, &json!({"a": 1})).is_ok(), converts, "{body}");
        assert_compatibility(&schema, &parse(schema.text()), "");
        assert_compatibility(
            &proto3("message A { string a = 1; }"),
            &schema,
            "FIELD_SCALAR_KIND_CHANGED",
        );
        assert_eq!(parse(&schema.serialized()).name(), Some("A"));
        assert_eq!(parse(&schema.normalized().unwrap()).name(), Some("A"));
        let user = "import 'a.proto'; message U { optional A a = 1; }";
        let user = Schema::parse(Format::Protobuf, user, &[dependency("a.proto", schema.text())]);
        user.unwrap().check_new().unwrap();
    }
}

#[test]
fn harmful_schemas_are_rejected() {
    let diamonds = (0..50).map(|at| {
        dependency(
            &format!("f{at}"),
            (0..at)
                .map(|to| format!("import public 'f{to}';"))
                .collect::<String>(),
        )
    });
    let dependencies: Vec<_> = diamonds.chain([dependency("loop", "import 'loop';")]).collect();
    for (text, reason) in [
        ("import 'loop';".to_owned(), "circular"),
        ("import 'f49';".to_owned(), "too complex"),
        ("message A { option map_entry = true; }".to_owned(), "map entry"),
        (format!("package {};", "a".repeat(1000)), "name exceeds"),
        (format!("option (a){} = 1;", ".b".repeat(1000)), "too complex"),
        (
            format!("option (a) = {{ {}", "b < /* > */".repeat(1000)),
            "too complex",
        ),
        (
            format!(
                "message A {{ extensions {}1 [a = '{}']; }}",
                "1,".repeat(9000),
                "a".repeat(9000)
            ),
            "too complex",
        ),
    ] {
        let error = Schema::parse(Format::Protobuf, &text, &dependencies).unwrap_err();
        assert!(error.to_string().contains(reason), "{text:.50}: {error}");
    }
}

#[test]
fn nested_any_and_tiny_messages_are_bounded() {
    on_large_stack(|| {
        let schema = proto3(
            "import 'google/protobuf/any.proto'; message A { google.protobuf.Any any = 1; repeated A all = 2; }",
        );
        let wrap = |value, _| {
            prost_types::Any {
                type_url: "type.googleapis.com/google.protobuf.Any".into(),
                value,
            }
            .encode_to_vec()
        };
        // A `Vec<u8>` encodes as a message with the bytes in field 1, which is `A.any` here.
        let nested = (0..1000).fold(Vec::new(), wrap).encode_to_vec();
        for body in [nested, [18, 0].repeat(1 << 20)] {
            assert_eq!(
                schema.decode(&[framed(&[0]), body].concat()),
                Err(Error::TooComplex)
            );
        }
    });
}

proptest! {
    #![proptest_config(seeded_config())]

    #[test]
    fn values_round_trip(id: i64, text: String, codes: Vec<i32>, tenths: i16) {
        let schema = proto3("message A { sint64 id = 1; map<string, string> user_tags = 2; repeated int32 codes = 3; float f = 4; }");
        let value = json!({"id": id.to_string(), "userTags": {&text: text}, "codes": codes, "f": f64::from(tenths) / 10.0});
        prop_assert_eq!(schema.decode(&schema.encode(7, &value).unwrap()), Ok(value));
    }
}
