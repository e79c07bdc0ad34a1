//! Checks the JSON Schema that validates the Helm chart's values against the key table, from which it is generated.

use std::path::Path;

use serde_json::{Map, Number, Value, json};

use crate::default_entries;
use crate::kind::Kind;
use crate::schema::{Content, Entry};

const SIZE: &str = "^(0|[0-9.]+ *([bB]|[kKmMgGtTpPeE]([iI]|[iI]?[bB])))$";
const DURATION: &str = "^(0|([0-9.]+ *(ns|us|µs|ms|s|m|h|d) *)+)$";

#[test]
fn the_schema_of_the_chart_is_current() {
    let manifest_dir = std::env::var("CARGO_MANIFEST_DIR").unwrap();
    let path = Path::new(&manifest_dir).join("../../deploy/chart/values.schema.json");
    let mut schema: Value = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
    let current = section_schema(&default_entries());
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        schema["definitions"]["config"] = current.clone();
        std::fs::write(&path, format!("{schema:#}\n")).unwrap();
    }
    assert!(
        schema["definitions"]["config"] == current,
        "values.schema.json is not what the table says: UPDATE_REFERENCE=1 cargo test -p mainstem-config the_schema_of_the_chart"
    );
}

fn section_schema(entries: &[Entry]) -> Value {
    let property = |entry: &Entry| {
        let mut schema = match &entry.content {
            Content::Leaf { kind, unset, .. } => leaf_schema(kind, unset.is_some()),
            Content::Section { entries, .. } => section_schema(entries),
            Content::Records { sample, .. } => json!({"type": "array", "items": section_schema(sample)}),
        };
        schema["description"] = entry.doc.into();
        (entry.name.to_owned(), schema)
    };
    let properties: Map<String, Value> = entries.iter().map(property).collect();
    json!({"type": "object", "additionalProperties": false, "properties": properties})
}

/// Returns the schema of a leaf key. Validation of string contents is left to the broker.
fn leaf_schema(kind: &Kind, is_optional: bool) -> Value {
    let number = |min: u64, max: u64| json!({"type": "integer", "minimum": min, "maximum": max});
    // Without quotes, Helm reads `0`, `1001` and `1.3` as numbers, and `off` as false. Secrets need quotes: `007` would become 7.
    let text = |pattern: &str| json!({"type": ["string", "integer"], "pattern": pattern, "minimum": 0, "maximum": 0});
    let name = json!({"type": ["string", "integer"], "minLength": 1});
    let words = |words: &[&str]| {
        let numbers: Vec<Number> = words.iter().filter_map(|word| word.parse().ok()).collect();
        if numbers.is_empty() {
            json!({"enum": words})
        } else {
            // Helm 4 treats "1.3" and 1.3 in one enum as duplicates.
            json!({"anyOf": [{"enum": words}, {"enum": numbers}]})
        }
    };
    let allowed = match kind {
        Kind::Switch => json!({"type": "boolean"}),
        Kind::Text(_) => name,
        Kind::Secret => json!({"type": "string", "minLength": 1}),
        Kind::Texts(_) => json!({"type": "array", "items": name}),
        Kind::Choice(choices) => words(choices),
        Kind::Port | Kind::ProtocolPort => number(0, u16::MAX.into()),
        Kind::Count { min, max } => number(*min, *max),
        Kind::Fraction => json!({"type": "number", "minimum": 0, "maximum": 1}),
        Kind::Percentage => json!({"anyOf": [number(0, 100), text("^[0-9]+%?$")]}),
        Kind::Size { .. } => text(SIZE),
        Kind::Duration { .. } => text(DURATION),
        Kind::Seconds { max } => json!({"anyOf": [number(0, *max), text(DURATION)]}),
        Kind::ChoiceOrDuration { words: choices, .. } => json!({"anyOf": [words(choices), text(DURATION)]}),
    };
    match (is_optional, kind.unset_word()) {
        (false, _) if matches!(kind, Kind::Port) => json!({"anyOf": [allowed, {"enum": ["off", false]}]}),
        (false, _) => allowed,
        (true, word) if word == "off" || matches!(kind, Kind::ProtocolPort) => {
            json!({"anyOf": [allowed, {"enum": ["off", false, null]}]})
        }
        (true, _) => json!({"anyOf": [allowed, {"type": "null"}]}),
    }
}
