//! JSON Schema compatibility: examples, and the property that a compatible reader accepts the writer's data.

use proptest::test_runner::Config;
use serde_json::{Map, Value, json};

use super::assert_compatibility;
use crate::{Format, Policy, Schema};

fn parse(schema: &Value) -> Schema {
    Schema::parse(Format::Json, &schema.to_string(), &[])
        .unwrap()
        .with_format_checks()
}

fn event(field: &str) -> Value {
    json!({"type": "object", "properties": {field: {"type": "string"}}, "required": [field]})
}

#[test]
fn breaking_changes_are_refused() {
    let base = json!({"type": "object", "properties": {"a": {"type": "string"}}});
    let numbers = json!([{"type": "integer"}, {"type": "number"}]);
    let events = json!([event("a"), event("b")]);
    for (old, new, reason) in [
        (
            json!({"allOf": [base]}),
            json!({"allOf": [base, {"required": ["a"]}]}),
            "REQUIRED_ATTRIBUTE_ADDED",
        ),
        (
            json!({"anyOf": [{"required": ["a"]}]}),
            json!({"anyOf": [{"required": ["a", "b"]}]}),
            "REQUIRED_ATTRIBUTE_ADDED",
        ),
        (
            json!({"anyOf": numbers}),
            json!({"oneOf": numbers}),
            "COMBINED_TYPE_CHANGED",
        ),
        (
            json!({"anyOf": events}),
            json!({"oneOf": events}),
            "COMBINED_TYPE_CHANGED",
        ),
        (
            json!({"type": "integer"}),
            json!({"oneOf": numbers}),
            "COMBINED_TYPE_CHANGED",
        ),
        (
            event("b"),
            json!({"oneOf": [event("b"), base]}),
            "COMBINED_TYPE_CHANGED",
        ),
        (
            json!({"if": event("a"), "then": base}),
            json!({"if": event("a"), "then": event("b")}),
            "REQUIRED_ATTRIBUTE_ADDED",
        ),
        (
            json!({"contains": {"type": "number"}}),
            json!({"contains": {"type": "integer"}}),
            "TYPE_NARROWED",
        ),
        (
            json!({"type": "object"}),
            json!({"propertyNames": {"maxLength": 2}}),
            "TYPE_NARROWED",
        ),
        (
            json!({"type": "object"}),
            json!({"patternProperties": {"^x": {"type": "null"}}}),
            "TYPE_CHANGED",
        ),
        (
            json!({"type": "string"}),
            json!({"type": "string", "format": "date"}),
            "TYPE_NARROWED",
        ),
        (
            json!({"maximum": 9007199254740993_u64}),
            json!({"maximum": 9007199254740992_u64}),
            "TYPE_NARROWED",
        ),
    ] {
        assert_compatibility(&parse(&new), &parse(&old), reason);
    }
}

#[test]
fn harmless_changes_and_leniencies_pass() {
    let kind =
        |name| json!({"type": "object", "properties": {"kind": {"const": name}}, "required": ["kind"]});
    let tag = |kinds| json!({"properties": {"kind": {"enum": kinds}}});
    let tagged = |kinds| json!({"required": ["kind"], "oneOf": [tag(json!(["a"])), tag(kinds)]});
    let closed =
        |properties| json!({"allOf": [event("a")], "properties": properties, "unevaluatedProperties": false});
    let patterns = |patterns| json!({"patternProperties": patterns, "additionalProperties": false});
    for (old, new) in [
        (
            json!({"anyOf": [kind("a"), kind("b")]}),
            json!({"oneOf": [kind("b"), kind("a")]}),
        ),
        (
            json!({"type": "string"}),
            json!({"oneOf": [{"type": "null"}, {"type": "string"}]}),
        ),
        (
            json!({"oneOf": [{"minimum": 0}, {"maximum": 5}]}),
            json!({"oneOf": [{"maximum": 5}, {"minimum": 0}]}),
        ),
        (
            json!({"allOf": [event("a"), event("b")]}),
            json!({"allOf": [event("b")]}),
        ),
        (
            json!({"if": kind("a"), "then": event("b")}),
            json!({"if": kind("a"), "then": {"required": ["b"]}}),
        ),
        (closed(json!({})), closed(json!({"b": {"type": "null"}}))),
        (
            patterns(json!({"^x-": {"type": "null"}})),
            patterns(json!({"^x-": {"type": "null"}, "^y-": {"type": "string"}})),
        ),
        (json!({"format": "uri"}), json!({"format": "uri-reference"})),
        (tagged(json!(["b"])), tagged(json!(["b", "c"]))),
        // Changes that are compatible only under Confluent's two lenient rules.
        (
            json!({"oneOf": [event("a"), event("b")]}),
            json!({"oneOf": [event("a"), event("b"), event("c")]}),
        ),
        (
            json!({"properties": {"a": {}}}),
            json!({"properties": {"a": {"default": 1}}, "required": ["a"]}),
        ),
    ] {
        assert_compatibility(&parse(&new), &parse(&old), "");
    }
}

const NAMES: [&str; 4] = ["a", "b", "ab", "c"];
const PATTERNS: [&str; 3] = ["^a", "b$", "^c"];
const TYPES: [&str; 7] = [
    "null", "boolean", "integer", "number", "string", "array", "object",
];

/// Generates schemas and data from a vocabulary so small that the data often matches the schemas.
struct Generator(u64);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        (self.0 >> 33) as usize % bound
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn several<T, C: FromIterator<T>>(&mut self, least: usize, mut one: impl FnMut(&mut Self) -> T) -> C {
        (0..least + self.below(3)).map(|_| one(self)).collect()
    }

    fn value(&mut self, depth: usize) -> Value {
        match self.below(if depth == 0 { 4 } else { 9 }) {
            0 => self.pick(&[json!(null), json!(true), json!("2031-04-05"), json!("")]),
            1 | 2 => self.pick(&[json!(0), json!(1), json!(1.5), json!(2), json!(3), json!(-1)]),
            3 => self.pick(&NAMES).into(),
            4 | 5 => Value::Array(self.several(0, |this| this.value(depth - 1))),
            _ => Value::Object(self.several(0, |this| (this.pick(&NAMES).to_owned(), this.value(depth - 1)))),
        }
    }

    fn schema(&mut self, depth: usize) -> Value {
        if self.below(8) == 0 {
            return (self.below(2) == 0).into();
        }
        let theme = self.below(5);
        let mut schema: Map<_, _> = self.several(1, |this| this.keyword(theme, depth));
        if theme < 3 && self.below(2) == 0 {
            schema.insert("type".into(), ["object", "object", "array"][theme].into());
        }
        schema.into()
    }

    /// Generates a keyword for objects (`theme` 0 or 1), arrays (2), scalars (3) or combinators (4). Sometimes ignores `theme`.
    fn keyword(&mut self, theme: usize, depth: usize) -> (String, Value) {
        let theme = if self.below(5) == 0 {
            3 + self.below(2)
        } else {
            theme
        };
        let keywords = match if depth == 0 { 3 } else { theme } {
            0 => "properties properties required required additionalProperties unevaluatedProperties",
            1 => {
                "properties patternProperties additionalProperties propertyNames dependentRequired dependentSchemas maxProperties"
            }
            2 => "items prefixItems unevaluatedItems contains minContains maxContains uniqueItems minItems",
            3 => {
                "type type type enum const minimum exclusiveMaximum multipleOf maxLength pattern format default required"
            }
            _ => "allOf anyOf oneOf oneOf not if then else",
        };
        let keyword = self.pick(&Vec::from_iter(keywords.split(' ')));
        let named = |this: &mut Self, names: &[&str]| {
            Value::Object(this.several(1, |this| (this.pick(names).to_owned(), this.member(depth - 1))))
        };
        let value = match keyword {
            "type" => Value::Array(self.several(1, |this| this.pick(&TYPES).into())),
            "enum" => Value::Array(self.several(1, |this| this.value(1))),
            "const" | "default" => self.value(0),
            "multipleOf" => self.pick(&[json!(0.5), json!(1), json!(2)]),
            "pattern" => self.pick(&PATTERNS).into(),
            "format" => self.pick(&["date", "hostname", "idn-hostname"]).into(),
            "uniqueItems" => true.into(),
            "required" => json!([self.pick(&NAMES)]),
            "dependentRequired" => json!({self.pick(&NAMES): [self.pick(&NAMES)]}),
            "dependentSchemas" => json!({self.pick(&NAMES): self.schema(depth - 1)}),
            "properties" => named(self, &NAMES),
            "patternProperties" => named(self, &PATTERNS),
            "prefixItems" | "allOf" | "anyOf" | "oneOf" => {
                Value::Array(self.several(1, |this| this.schema(depth - 1)))
            }
            "not" | "if" | "then" | "else" => self.schema(depth - 1),
            _ if keyword.starts_with(['m', 'e']) => self.below(3).into(),
            _ => self.member(depth - 1),
        };
        (keyword.to_owned(), value)
    }

    fn member(&mut self, depth: usize) -> Value {
        match self.below(8) {
            0 => json!({"$ref": "#/$defs/root"}),
            1 | 2 => false.into(),
            _ => self.schema(depth),
        }
    }

    /// Makes one change, at the root or in a subschema.
    fn mutate(&mut self, schema: &mut Value) {
        let mut inner = subschemas(schema, |_| true);
        if !inner.is_empty() && self.below(2) == 0 {
            let at = self.below(inner.len());
            return self.mutate(inner.swap_remove(at));
        }
        let other = self.schema(1);
        let kind = self.pick(&["anyOf", "oneOf", "allOf"]);
        let Some(object) = schema
            .as_object_mut()
            .filter(|object| !object.is_empty() && !object.contains_key("$ref"))
        else {
            return *schema = other;
        };
        let keyword = self.pick(&Vec::from_iter(object.keys().cloned()));
        let is_combination = matches!(&*keyword, "allOf" | "anyOf" | "oneOf");
        match (self.below(6), &mut object[&keyword]) {
            (0 | 1, Value::Array(branches)) if is_combination => branches.insert(0, other),
            (2 | 3, branches) if is_combination => {
                let branches = branches.take();
                object.remove(&keyword);
                object.insert(kind.into(), branches);
            }
            (0 | 1, Value::Object(members)) if keyword == "properties" => {
                drop(members.insert(self.pick(&NAMES).into(), other))
            }
            (0 | 2, _) => drop(object.remove(&keyword)),
            (5, _) => *schema = json!({kind: [schema.take(), other]}),
            _ => {
                let theme = self.below(5);
                object.extend([self.keyword(theme, 1)]);
            }
        }
    }
}

/// The direct subschemas under the selected keywords.
fn subschemas(schema: &mut Value, is_selected: fn(&str) -> bool) -> Vec<&mut Value> {
    let keywords = schema
        .as_object_mut()
        .into_iter()
        .flatten()
        .filter(|(keyword, _)| is_selected(keyword));
    let inner = keywords.flat_map(|(keyword, value)| match &**keyword {
        "properties" | "patternProperties" | "dependentSchemas" => {
            value.as_object_mut().unwrap().values_mut().collect()
        }
        "prefixItems" | "allOf" | "anyOf" | "oneOf" => value.as_array_mut().unwrap().iter_mut().collect(),
        "items" | "contains" | "propertyNames" | "not" | "if" | "then" | "else" => vec![value],
        "additionalProperties" | "unevaluatedProperties" | "unevaluatedItems" => vec![value],
        _ => Vec::new(),
    });
    inner.collect()
}

/// Widens a schema by Confluent's two leniencies, and by nothing else.
fn apply_leniencies(schema: &mut Value) {
    let Some(original) = schema.as_object().cloned() else {
        return;
    };
    if original.contains_key("$ref") {
        schema["$ref"] = "#/$defs/lenient".into();
    }
    subschemas(schema, |keyword| !matches!(keyword, "not" | "if" | "contains"))
        .into_iter()
        .for_each(apply_leniencies);
    // 1. A required property may be missing if it has a default, which the deserializer fills in.
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        let property = |name: &Value| original.get("properties")?.get(name.as_str()?);
        required.retain(|name| property(name).is_none_or(|property| property.get("default").is_none()));
    }
    // 2. An object, or a string with a pattern or format, may match several branches of a `oneOf`.
    if let Some(Value::Array(widened)) = schema.as_object_mut().and_then(|object| object.remove("oneOf")) {
        let text = original["oneOf"].to_string();
        let has_string_rules = text.contains("\"pattern\"") || text.contains("\"format\"");
        let ambiguous =
            json!({"type": if has_string_rules { json!(["object", "string"]) } else { json!("object") }});
        let branches = widened.into_iter().enumerate().map(|(at, branch)| {
            let mut others = original["oneOf"].clone();
            others[at] = false.into();
            json!({"allOf": [branch, {"anyOf": [ambiguous, {"not": {"anyOf": others}}]}]})
        });
        let mut parts = schema["allOf"].as_array().cloned().unwrap_or_default();
        parts.push(json!({"anyOf": Vec::from_iter(branches)}));
        schema["allOf"] = parts.into();
    }
}

fn document(root: &Value, is_lenient: bool) -> Schema {
    let mut definitions = json!({"root": root});
    if is_lenient {
        definitions["lenient"] = root.clone();
        apply_leniencies(&mut definitions["lenient"]);
    }
    parse(&json!({"$ref": if is_lenient { "#/$defs/lenient" } else { "#/$defs/root" }, "$defs": definitions}))
}

/// `PROPTEST_CASES` scales the number of schema pairs that are tested.
#[test]
fn a_compatible_reader_accepts_the_data_of_the_writer() {
    let pairs = 8 * Config::default().cases as usize;
    let mut generator = Generator(1);
    let mut compatible = 0;
    let mut valid = 0;
    let mut excused = 0;
    for _ in 0..pairs {
        let first = generator.schema(3);
        let mut second = first.clone();
        while second == first || generator.below(3) == 0 {
            generator.mutate(&mut second);
        }
        for (old, new) in [(&first, &second), (&second, &first)] {
            let writer = document(old, false);
            let reader = document(new, false);
            let verdict = reader.incompatibility(&writer, Policy::Strict);
            if verdict
                .unwrap_or_else(|error| panic!("{error}\nold {old}\nnew {new}"))
                .is_some()
            {
                continue;
            }
            compatible += 1;
            for _ in 0..60 {
                let value = generator.value(2);
                if writer.encode(7, &value).is_ok() {
                    valid += 1;
                    if reader.encode(7, &value).is_err() {
                        excused += 1;
                        assert!(
                            document(new, true).encode(7, &value).is_ok(),
                            "old {old}\nnew {new}\nvalue {value}"
                        );
                    }
                }
            }
        }
    }
    println!(
        "{compatible} of {} changes are compatible; {valid} valid values, {excused} need a leniency",
        2 * pairs
    );
    assert!(
        compatible > pairs / 2
            && compatible < pairs * 3 / 2
            && valid > 10 * compatible
            && excused < valid / 200
    );
}
