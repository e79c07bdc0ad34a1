//! If two generated schemas are called compatible, the reader can read what the writer wrote.

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use serde_json::{Map, Value, json};

use super::avro::{parse, record};
use super::seeded_config;
use crate::{Format, Policy, Schema};

/// Generates a schema from a list of choices. Changing a few of them gives a related schema.
struct Choices<'a> {
    rest: std::iter::Cycle<std::slice::Iter<'a, u8>>,
    names: usize,
}

impl<'a> Choices<'a> {
    fn new(all: &'a [u8]) -> Self {
        Self {
            rest: all.iter().cycle(),
            names: 0,
        }
    }

    fn pick<T: Clone>(&mut self, options: &[T]) -> T {
        options[usize::from(*self.rest.next().unwrap()) % options.len()].clone()
    }

    fn name(&mut self) -> String {
        self.names += 1;
        format!("N{}", self.names)
    }

    fn avro(&mut self, depth: usize) -> Value {
        match self.pick(&[0, 0, 1, 2, 3, 4, 5, 6][..if depth == 0 { 4 } else { 8 }]) {
            0 => json!(self.pick(&["boolean", "int", "long", "float", "double", "string", "bytes"])),
            1 => json!({"type": "fixed", "name": self.name(), "size": self.pick(&[1, 2])}),
            2 => {
                let symbols = self.pick(&[json!(["A"]), json!(["A", "B"])]);
                json!({"type": "enum", "name": self.name(), "symbols": symbols, "default": self.pick(&[None, Some("A")])})
            }
            3 => json!({"type": "array", "items": self.avro(depth - 1)}),
            4 => json!({"type": "map", "values": self.avro(depth - 1)}),
            5 => json!([self.pick(&["null", "long", "string"]), self.avro(0)]),
            _ => self.record(depth - 1),
        }
    }

    fn record(&mut self, depth: usize) -> Value {
        let name = self.name();
        let fields = [["a", "a", "x"], ["b", "b", "y"], ["c", "c", "z"]].map(|names| {
            let mut field = json!({"name": self.pick(&names), "type": self.avro(depth)});
            field["aliases"] = json!(self.pick(&[&[][..], &[], &[], &[], &["a"], &["b"]]));
            let defaults = json!([null, 1, 1.5, true, "A", "B", "xy", [], [1], {}, {"a": 1}]);
            if let Some(default) = defaults.get(self.pick(&Vec::from_iter(0..13_usize))) {
                field["default"] = default.clone();
            }
            field
        });
        record(&name, json!(fields))
    }

    /// A value in Avro's JSON encoding.
    fn value(&mut self, schema: &Value) -> Value {
        match kind(schema) {
            "null" => Value::Null,
            "boolean" => json!(true),
            "int" => json!(self.pick(&[0, i32::MIN])),
            "long" => json!(self.pick(&[1, i64::MAX])),
            "float" | "double" => json!(0.5),
            "string" | "bytes" => json!("text"),
            "fixed" => json!("x".repeat(schema["size"].as_u64().unwrap() as usize)),
            "enum" => self.pick(list(&schema["symbols"])),
            "array" => json!([self.value(&schema["items"])]),
            "map" => json!({"key": self.value(&schema["values"])}),
            "union" => {
                let branch = self.pick(list(schema));
                wrap(&branch, self.value(&branch))
            }
            _ => {
                let fields = list(&schema["fields"]).iter();
                fields
                    .map(|field| (label(field), self.value(&field["type"])))
                    .collect()
            }
        }
    }

    fn protobuf(&mut self) -> (String, Value) {
        let mut text = "syntax = 'proto3'; message A {".to_owned();
        let mut value = Map::new();
        for number in 1..=3 {
            let (kind, sample) = self.pick(&[
                ("int32", json!(-1)),
                ("uint64", json!(u64::MAX)),
                ("bool", json!(true)),
                ("E", json!("ONE")),
                ("sint64", json!(-5)),
                ("fixed32", json!(7)),
                ("float", json!(0.5)),
                ("double", json!(0.5)),
                ("string", json!("text")),
                ("bytes", json!("dGV4dA==")),
                ("B", json!({"s": "text"})),
                ("map<string, int32>", json!({"k": 1})),
            ]);
            let labels = ["", "optional", "repeated"];
            let label = self.pick(&labels[..if kind.starts_with("map") { 1 } else { 3 }]);
            text += &format!("{label} {kind} f{number} = {};", number + self.pick(&[0, 0, 10]));
            value.insert(
                format!("f{number}"),
                if label == "repeated" {
                    json!([sample, sample])
                } else {
                    sample
                },
            );
        }
        (
            text + "} message B { string s = 1; } enum E { ZERO = 0; ONE = 1; }",
            value.into(),
        )
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap()
}

fn kind(schema: &Value) -> &str {
    schema.as_str().or(schema["type"].as_str()).unwrap_or("union")
}

fn label(schema: &Value) -> &str {
    schema["name"].as_str().unwrap_or(kind(schema))
}

fn wrap(branch: &Value, value: Value) -> Value {
    if branch == "null" {
        value
    } else {
        json!({label(branch): value})
    }
}

/// A model of schema resolution as the Avro specification defines it. The result must be valid for the reader's schema.
fn read(reader: &Value, writer: &Value, value: &Value) -> Option<Value> {
    Some(match (kind(reader), kind(writer)) {
        (_, "union") if value.is_null() => read(reader, &json!("null"), value)?,
        (_, "union") => {
            let (name, inner) = value.as_object()?.iter().next()?;
            read(
                reader,
                list(writer).iter().find(|branch| label(branch) == name)?,
                inner,
            )?
        }
        ("union", _) => {
            let attempt = |branch| Some(wrap(branch, read(branch, writer, value)?));
            list(reader).iter().find_map(attempt)?
        }
        ("long", "int") | ("float" | "double", "int" | "long" | "float") => value.clone(),
        ("string", "bytes") | ("bytes", "string") => value.clone(),
        _ if kind(reader) != kind(writer) || label(reader) != label(writer) => return None,
        ("enum", _) if !list(&reader["symbols"]).contains(value) => reader["default"].clone(),
        ("array", _) => json!([read(&reader["items"], &writer["items"], &value[0])?]),
        ("map", _) => json!({"key": read(&reader["values"], &writer["values"], &value["key"])?}),
        ("record", _) => {
            let fields = list(&reader["fields"]);
            let destination = |written: &Value| {
                let by_alias = fields
                    .iter()
                    .rfind(|field| list(&field["aliases"]).contains(&written["name"]));
                by_alias.unwrap_or(written)["name"].clone()
            };
            let member = |field: &Value| {
                let sources = list(&writer["fields"])
                    .iter()
                    .filter(|written| destination(written) == field["name"]);
                match sources.collect::<Vec<_>>()[..] {
                    [written] => read(&field["type"], &written["type"], &value[label(written)]),
                    [] => field.get("default").cloned(),
                    _ => None,
                }
            };
            let members = fields
                .iter()
                .map(|field| Some((label(field).to_owned(), member(field)?)));
            members.collect::<Option<Map<_, _>>>()?.into()
        }
        _ => value.clone(),
    })
}

/// Runs `is_compatible` on pairs of schema generator inputs that differ in one byte, and checks that both outcomes are common.
fn check_pairs(is_compatible: impl Fn(&[u8], &[u8]) -> bool) {
    let counts = std::cell::Cell::new([0; 2]);
    let pairs = (prop::collection::vec(any::<u8>(), 64), 0..20_usize, any::<u8>());
    let mut runner = TestRunner::new(ProptestConfig {
        cases: 2000,
        ..seeded_config()
    });
    let outcome = runner.run(&pairs, |(old, at, choice)| {
        let mut new = old.clone();
        new[at] = choice;
        let mut seen = counts.get();
        seen[usize::from(is_compatible(&new, &old))] += 1;
        counts.set(seen);
        Ok(())
    });
    outcome.unwrap();
    assert!(counts.get().iter().all(|count| *count > 200), "{counts:?}");
}

#[test]
fn a_compatible_avro_reader_reads_the_writers_data() {
    check_pairs(|new, old| {
        let [new_json, old_json] = [new, old].map(|choices| Choices::new(choices).record(1));
        // A generated union can repeat a branch.
        let [Ok(reader), Ok(_)] =
            [&new_json, &old_json].map(|json| Schema::parse(Format::Avro, &json.to_string(), &[]))
        else {
            return false;
        };
        let writer = parse(&old_json);
        if reader.incompatibility(&writer, Policy::Strict).unwrap().is_some() {
            return false;
        }
        let mut choices = Choices::new(old);
        for _ in 0..4 {
            let written = writer.encode_message(7, None, &choices.value(&old_json)).unwrap();
            let value = writer.decode(&written).unwrap();
            let outcome = read(&new_json, &old_json, &value).map(|read| reader.encode(7, &read));
            assert!(
                matches!(outcome, Some(Ok(_))),
                "{new_json} reading {value} of {old_json}: {outcome:?}"
            );
        }
        true
    });
}

#[test]
fn a_compatible_protobuf_reader_decodes_the_writers_data() {
    check_pairs(|new, old| {
        let [(new, _), (old, value)] = [new, old].map(|choices| Choices::new(choices).protobuf());
        let [reader, writer] = [&new, &old].map(|text| Schema::parse(Format::Protobuf, text, &[]).unwrap());
        let is_compatible = reader.incompatibility(&writer, Policy::Strict).unwrap().is_none();
        let decoded = reader.decode(&writer.encode(7, &value).unwrap());
        assert!(
            !is_compatible || decoded.is_ok(),
            "{new} reading {old}: {decoded:?}"
        );
        is_compatible
    });
}
