//! JSON Schema, drafts 4 to 2020-12, as a graph that both validation and comparison walk under a work limit.

mod compare;
mod decimal;
mod dynamic;
mod format;
mod numbers;
mod parse;
mod pattern;
mod resolve;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

pub use self::compare::compare;
use self::decimal::Decimal;
use self::format::StringFormat;
use self::numbers::Numbers;
pub use self::parse::parse;
use self::pattern::Pattern;
use crate::budget::{Budget, OBJECT_COST, Outcome, STEP_COST, mismatch};
use crate::{Error, invalid, parse_value};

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

#[derive(Debug, Default)]
pub struct Schema {
    nodes: Vec<Node>,
    root: NodeId,
    /// The schema uses `unevaluatedItems` or `unevaluatedProperties`, so validation must track which members were evaluated.
    has_unevaluated: bool,
    /// What is wrong with a pattern, here or in a dependency. If set, all validation fails.
    broken_pattern: Option<String>,
    /// The broken pattern is in the schema's own document.
    owns_broken_pattern: bool,
    /// The schema has a `format` that its draft checks.
    pub has_formats: bool,
    /// Validation checks those formats. Comparison does not depend on this.
    pub checks_formats: bool,
    pub title: Option<String>,
    pub memory_bytes: usize,
}

impl Schema {
    pub fn check_patterns(&self) -> Result<(), Error> {
        match &self.broken_pattern {
            Some(defect) if self.owns_broken_pattern => Err(invalid(defect)),
            _ => Ok(()),
        }
    }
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
    /// `enum` or `const`, as [canonical](Numbers::canonical) texts.
    Values(BTreeSet<String>),
    TypeConstraints(Box<TypeConstraints>),
}

/// `type`, and the keywords that apply to one type.
#[derive(Debug, Default)]
struct TypeConstraints {
    types: Types,
    /// With an `unevaluated` keyword, the other parts of the same [`Node::Siblings`].
    siblings: Vec<NodeId>,
    bounds: Vec<Bound>,
    multiple_of: Option<Decimal>,
    pattern: Option<Arc<Pattern>>,
    format: Option<&'static StringFormat>,
    prefix_items: Vec<NodeId>,
    items: Option<NodeId>,
    unevaluated_items: Option<NodeId>,
    unique_items: bool,
    contains: Option<NodeId>,
    min_contains: Option<Decimal>,
    max_contains: Option<Decimal>,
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
    limit: Decimal,
    is_upper: bool,
    is_exclusive: bool,
}

impl Bound {
    fn admits(&self, measure: &Decimal) -> bool {
        if *measure == self.limit {
            !self.is_exclusive
        } else {
            (*measure < self.limit) == self.is_upper
        }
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

/// Sorts keys, and writes numbers in a normal form without rounding them.
pub fn normalize(text: &str) -> Result<String, Error> {
    let mut numbers = Numbers::default();
    let document = numbers.parse(text).map_err(invalid)?;
    Ok(numbers.normalized(&document))
}

/// Validates JSON text and appends it to `out`.
pub fn encode(schema: &Schema, text: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    let mut numbers = Numbers::default();
    let budget = Budget::for_input(text.len());
    let value = budget.finish(
        str::from_utf8(text)
            .map_err(mismatch)
            .and_then(|text| numbers.parse(text).map_err(mismatch)),
    )?;
    // This limits the depth.
    Budget::for_value(&value)?;
    budget.finish(validate::validate(schema, &value, &numbers, &budget))?;
    if numbers.has_duplicate_keys {
        // Drop the members that were not validated, because a consumer might prefer them.
        out.extend(numbers.print(&value).as_bytes());
    } else {
        out.extend(text);
    }
    Ok(())
}

/// Parses JSON data, which rounds numbers to 64 bits. Like Confluent's deserializer, it does not validate against the schema.
pub fn decode(body: &[u8], budget: &Budget) -> Outcome<Value> {
    charge_parsing(body, budget)?;
    parse_value(body).map_err(mismatch)
}

/// Like [`decode`], but returns the data's own text.
pub fn decode_text(body: &[u8], budget: &Budget) -> Outcome<String> {
    charge_parsing(body, budget)?;
    let text = str::from_utf8(body).map_err(mismatch)?;
    Numbers::default().parse(text).map_err(mismatch)?;
    Ok(text.to_owned())
}

fn charge_parsing(text: &[u8], budget: &Budget) -> Outcome {
    let cost = |byte: &u8| match byte {
        b'{' => OBJECT_COST,
        b'[' | b',' => 2 * STEP_COST,
        _ => 1,
    };
    budget.spend(text.iter().map(cost).sum())
}
