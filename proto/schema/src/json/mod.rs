//! JSON Schema, drafts 4 to 2020-12, as a graph that both validation and comparison walk under a work limit.

mod compare;
mod parse;
mod pattern;
mod resolve;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

pub use self::compare::compare;
pub use self::parse::parse;
use self::pattern::Pattern;
use crate::budget::{Budget, OBJECT_COST, Outcome, STEP_COST, mismatch};

/// An index into [`Schema::nodes`].
type NodeId = usize;
/// ID of the first node of every schema, which is [`Node::Any`].
const ANY_NODE: NodeId = 0;

/// A bit set of JSON types.
type Types = u8;
const NULL: Types = 1;
const BOOLEAN: Types = 2;
const INTEGER: Types = 4;
const FRACTION: Types = 8;
const NUMBER: Types = INTEGER | FRACTION;
const STRING: Types = 16;
const ARRAY: Types = 32;
const OBJECT: Types = 64;
const ALL_TYPES: Types = 127;
const TYPE_NAMES: [(&str, Types); 7] = [
    ("null", NULL),
    ("boolean", BOOLEAN),
    ("number", NUMBER),
    ("integer", INTEGER),
    ("string", STRING),
    ("array", ARRAY),
    ("object", OBJECT),
];

#[derive(Debug)]
pub struct Schema {
    nodes: Vec<Node>,
    root: NodeId,
    /// The schema uses `unevaluatedItems` or `unevaluatedProperties`, so validation must track which members were evaluated.
    has_unevaluated: bool,
    /// A pattern that the regex engine cannot evaluate. If set, all validation fails.
    unsupported_pattern: Option<String>,
    pub title: Option<String>,
    pub memory_bytes: usize,
}

#[derive(Debug)]
enum Node {
    Any,
    Never,
    /// `allOf` or `$ref`.
    All(Vec<NodeId>),
    /// Keywords of different kinds in one object. [`Node::TypeConstraints`] comes last, and sees what the others evaluated.
    Siblings(Vec<NodeId>),
    AnyOf(Vec<NodeId>),
    OneOf(Vec<NodeId>),
    Not(NodeId),
    /// `if`, `then` and `else`.
    Conditional([NodeId; 3]),
    /// `enum` or `const`, as [`canonical`] texts.
    Values(BTreeSet<String>),
    TypeConstraints(Box<TypeConstraints>),
}

/// `type`, and the keywords that apply to one type.
#[derive(Debug, Default)]
struct TypeConstraints {
    types: Types,
    /// The types that comparison assumes: `type` or, without it, the types that the other keywords apply to.
    intended_types: Types,
    bounds: Vec<Bound>,
    multiple_of: Option<f64>,
    pattern: Option<Arc<Pattern>>,
    prefix_items: Vec<NodeId>,
    items: Option<NodeId>,
    unevaluated_items: Option<NodeId>,
    unique_items: bool,
    contains: Option<NodeId>,
    min_contains: Option<f64>,
    max_contains: Option<f64>,
    properties: BTreeMap<String, NodeId>,
    pattern_properties: Vec<(Arc<Pattern>, NodeId)>,
    additional_properties: Option<NodeId>,
    unevaluated_properties: Option<NodeId>,
    property_names: Option<NodeId>,
    required: BTreeSet<String>,
    /// The properties that have a default.
    defaults: BTreeSet<String>,
    dependent_required: BTreeSet<(String, String)>,
    dependent_schemas: BTreeMap<String, NodeId>,
}

/// A limit on a number, or on the length of a string, array or object.
#[derive(Debug)]
struct Bound {
    keyword: &'static str,
    types: Types,
    limit: f64,
    is_upper: bool,
    is_exclusive: bool,
}

impl Bound {
    fn admits(&self, measure: f64) -> bool {
        if measure == self.limit {
            !self.is_exclusive
        } else {
            (measure < self.limit) == self.is_upper
        }
    }
}

/// Whether `number` is a multiple of `factor`, tolerating the rounding of decimal fractions: 0.3 is a multiple of 0.1.
fn is_multiple(number: f64, factor: f64) -> bool {
    let quotient = number / factor;
    number % factor == 0.0
        || (factor.fract() != 0.0
            && (quotient - quotient.round()).abs() <= quotient.abs() * 2.0 * f64::EPSILON)
}

/// Returns a canonical text that is the same for equal values, such as 1 and 1.0.
fn canonical(value: &Value) -> String {
    match value {
        Value::Number(number) if number.is_f64() => match number.as_f64() {
            // Only whole numbers below 1e20 can equal a 64-bit integer. Larger ones keep their exponent: 1e308 would have 309
            // digits.
            Some(whole) if whole.fract() == 0.0 && whole.abs() < 1e20 => (whole + 0.0).to_string(),
            _ => number.to_string(),
        },
        Value::Array(items) => {
            items
                .iter()
                .fold("[".to_owned(), |text, item| text + &canonical(item) + ",")
                + "]"
        }
        Value::Object(map) => {
            map.iter().fold("{".to_owned(), |text, (key, item)| {
                text + &format!("{key:?}{}", canonical(item))
            }) + "}"
        }
        _ => value.to_string(),
    }
}

/// Removes whitespace from valid JSON and keeps the order of keys.
pub fn minify(text: &str) -> String {
    let mut in_string = false;
    let mut is_escaped = false;
    let is_significant = |c: &char| {
        in_string ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        in_string || !c.is_ascii_whitespace()
    };
    text.chars().filter(is_significant).collect()
}

pub fn encode(schema: &Schema, value: &Value, budget: &Budget, out: &mut Vec<u8>) -> Outcome {
    validate::validate(schema, value, budget)?;
    serde_json::to_writer(out, value).map_err(mismatch)
}

/// Parses JSON data. Like Confluent's deserializer, it does not validate against the schema.
pub fn decode(body: &[u8], budget: &Budget) -> Outcome<Value> {
    let cost = |byte: &u8| match byte {
        b'{' => OBJECT_COST,
        b'[' | b',' => 2 * STEP_COST,
        _ => 1,
    };
    budget.spend(body.iter().map(cost).sum())?;
    serde_json::from_slice(body).map_err(mismatch)
}
