//! Compiling JSON Schema documents. A work list replaces recursion, because `$ref` chains can have any length.

use std::collections::HashMap;
use std::ptr;
use std::sync::Arc;

use serde_json::Value;

use super::dynamic::{DynamicScopes, ScopeId};
use super::resolve::{Draft, Resolver};
use super::{
    ALL_TYPES, ANY_NODE, ARRAY, Bound, Decimal, NUMBER, Node, NodeId, Numbers, OBJECT, Pattern, STRING,
    Schema, TYPE_NAMES, TypeConstraints, Types, format,
};
use crate::budget::{OBJECT_COST, STEP_COST};
use crate::{Dependency, Error, invalid};

const MAX_MEMORY_BYTES: usize = 64 << 20;
/// The keywords for each type's lower and upper bound.
const BOUNDS: [(Types, [&str; 2]); 4] = [
    (NUMBER, ["minimum", "maximum"]),
    (STRING, ["minLength", "maxLength"]),
    (ARRAY, ["minItems", "maxItems"]),
    (OBJECT, ["minProperties", "maxProperties"]),
];
/// The keywords of [`TypeConstraints`] besides `type`, `format` and the bounds.
#[rustfmt::skip]
const TYPE_KEYWORDS: [&str; 16] = [
    "multipleOf", "pattern", "items", "prefixItems", "unevaluatedItems", "uniqueItems", "contains", "properties",
    "patternProperties", "additionalProperties", "unevaluatedProperties", "propertyNames", "required", "dependencies",
    "dependentRequired", "dependentSchemas",
];

struct Parser<'a> {
    schema: Schema,
    numbers: &'a Numbers<'a>,
    resolver: Resolver<'a>,
    dynamic_scopes: DynamicScopes<'a>,
    /// The dynamic scope of the node that is being compiled.
    scope: ScopeId,
    ids: HashMap<(*const Value, ScopeId), NodeId>,
    pending: Vec<(NodeId, &'a Value, ScopeId)>,
    patterns: HashMap<&'a str, Arc<Pattern>>,
    /// Patterns get the memory that is left, so that they never make parsing fail.
    pattern_bytes: usize,
    /// Only a root before draft 2019-09 checks formats, including those of its dependencies.
    reads_formats: bool,
}

pub fn parse(text: &str, dependencies: &[Dependency]) -> Result<Schema, Error> {
    let mut numbers = Numbers::default();
    let document = numbers.parse(text).map_err(invalid)?;
    let documents = dependencies
        .iter()
        .map(|dependency| numbers.parse(&dependency.text));
    let documents: Vec<_> = documents.collect::<Result<_, _>>().map_err(invalid)?;
    let mut resolver = Resolver::default();
    for (dependency, document) in dependencies.iter().zip(&documents) {
        resolver.add(&dependency.name, document)?;
    }
    resolver.add("", &document)?;
    let mut parser = Parser {
        schema: Schema {
            nodes: vec![Node::Any],
            title: document["title"].as_str().map(str::to_owned),
            ..Schema::default()
        },
        numbers: &numbers,
        reads_formats: resolver.draft(&document) != Draft::Modern,
        resolver,
        dynamic_scopes: DynamicScopes::new(),
        scope: 0,
        ids: HashMap::new(),
        pending: Vec::new(),
        patterns: HashMap::new(),
        pattern_bytes: 0,
    };
    parser.schema.root = parser.reserve_node(&document);
    while let Some((id, value, outer)) = parser.pending.pop() {
        let (scope, anchors) = parser.dynamic_scopes.enter(outer, value, &parser.resolver);
        parser.scope = scope;
        parser.charge_memory(OBJECT_COST + anchors * 2 * STEP_COST)?;
        if outer != 0 {
            // It may be one of many copies, so the size of the document does not bound its own keywords.
            parser.charge_memory(own_bytes(value, &numbers, 3))?;
        }
        parser.schema.nodes[id] = parser.compile_node(value)?;
    }
    parser.schema.memory_bytes += parser.pattern_bytes;
    Ok(parser.schema)
}

/// The size of the keys, strings and numbers in the first `levels` of a value.
fn own_bytes(value: &Value, numbers: &Numbers<'_>, levels: usize) -> usize {
    let inner = |value| STEP_COST + own_bytes(value, numbers, levels - 1);
    match value {
        Value::Array(items) if levels > 0 => items.iter().map(inner).sum(),
        Value::Object(object) if levels > 0 => {
            object.iter().map(|(key, member)| key.len() + inner(member)).sum()
        }
        _ => value.as_str().or(numbers.literal(value)).map_or(0, str::len),
    }
}

impl<'a> Parser<'a> {
    fn charge_memory(&mut self, bytes: usize) -> Result<(), Error> {
        self.schema.memory_bytes += bytes;
        if self.schema.memory_bytes > MAX_MEMORY_BYTES {
            Err(Error::TooComplex)
        } else {
            Ok(())
        }
    }

    fn add(&mut self, node: Node) -> NodeId {
        self.schema.nodes.push(node);
        self.schema.nodes.len() - 1
    }

    /// Reserves the node of a subschema, which is compiled later.
    fn reserve_node(&mut self, schema: &'a Value) -> NodeId {
        *self
            .ids
            .entry((ptr::from_ref(schema), self.scope))
            .or_insert_with(|| {
                self.pending.push((self.schema.nodes.len(), schema, self.scope));
                self.schema.nodes.push(Node::Any);
                self.schema.nodes.len() - 1
            })
    }

    fn child(&mut self, schema: &'a Value, keyword: &str) -> Option<NodeId> {
        schema.get(keyword).map(|child| self.reserve_node(child))
    }

    fn children(&mut self, schema: &'a Value, keyword: &str) -> Result<Option<Vec<NodeId>>, Error> {
        Ok(read_keyword(schema, keyword, Value::as_array)?
            .map(|children| children.iter().map(|child| self.reserve_node(child)).collect()))
    }

    fn compile_node(&mut self, schema: &'a Value) -> Result<Node, Error> {
        match schema {
            Value::Bool(true) => return Ok(Node::Any),
            Value::Bool(false) => return Ok(Node::Never),
            Value::Object(_) => {}
            _ => return Err(invalid("a schema must be an object or a boolean")),
        }
        let mut parts = Vec::new();
        for keyword in ["$ref", "$dynamicRef", "$recursiveRef"] {
            if let Some(reference) = read_keyword(schema, keyword, Value::as_str)? {
                let mut target = self.resolver.resolve(schema, reference)?;
                if keyword != "$ref" {
                    target = self.dynamic_scopes.target(self.scope, reference, target);
                }
                let target = Node::All(vec![self.reserve_node(target)]);
                if self.resolver.draft(schema) != Draft::Modern {
                    return Ok(target);
                }
                parts.push(target);
            }
        }
        parts.extend(self.children(schema, "allOf")?.map(Node::All));
        parts.extend(self.children(schema, "anyOf")?.map(Node::AnyOf));
        parts.extend(self.children(schema, "oneOf")?.map(Node::OneOf));
        parts.extend(self.child(schema, "not").map(Node::Not));
        if schema.get("if").is_some() {
            parts.push(Node::Conditional(
                ["if", "then", "else"].map(|keyword| self.child(schema, keyword).unwrap_or(ANY_NODE)),
            ));
        }
        let listed = read_keyword(schema, "enum", Value::as_array)?.map(Vec::as_slice);
        for values in listed
            .into_iter()
            .chain(schema.get("const").map(std::slice::from_ref))
        {
            let numbers = self.numbers;
            let texts = values
                .iter()
                .map(|value| numbers.canonical(value))
                .map(|text| self.charge_memory(2 * STEP_COST + text.len()).map(|()| text));
            parts.push(Node::Values(texts.collect::<Result<_, _>>()?));
        }
        let typed = self.compile_type_constraints(schema)?;
        let Some(mut typed) = typed.map(Box::new) else {
            return Ok(match parts.len() {
                0 | 1 => parts.pop().unwrap_or(Node::Any),
                _ => Node::Siblings(parts.into_iter().map(|part| self.add(part)).collect()),
            });
        };
        if parts.is_empty() {
            return Ok(Node::TypeConstraints(typed));
        }
        let mut parts: Vec<_> = parts.into_iter().map(|part| self.add(part)).collect();
        if typed.unevaluated_items.or(typed.unevaluated_properties).is_some() {
            typed.siblings = parts.clone();
        }
        parts.push(self.add(Node::TypeConstraints(typed)));
        Ok(Node::Siblings(parts))
    }

    fn compile_type_constraints(&mut self, schema: &'a Value) -> Result<Option<TypeConstraints>, Error> {
        let declared = read_keyword(schema, "type", types)?;
        let number = |value: &Value| self.numbers.get(value);
        let bounds = bounds(schema, number)?;
        let format = schema["format"].as_str().filter(|_| self.reads_formats);
        let format = format.and_then(|name| format::find(name, self.resolver.draft(schema)));
        let has_keywords = TYPE_KEYWORDS.iter().any(|keyword| schema.get(keyword).is_some());
        if declared.is_none() && bounds.is_empty() && format.is_none() && !has_keywords {
            return Ok(None);
        }
        let (prefix, rest) = if schema["items"].is_array() {
            ("items", "additionalItems")
        } else {
            ("prefixItems", "items")
        };
        let mut typed = TypeConstraints {
            types: declared.unwrap_or(ALL_TYPES),
            bounds,
            multiple_of: read_keyword(schema, "multipleOf", |value| {
                number(value).filter(Decimal::is_positive)
            })?,
            min_contains: read_keyword(schema, "minContains", number)?,
            max_contains: read_keyword(schema, "maxContains", number)?,
            pattern: read_keyword(schema, "pattern", Value::as_str)?
                .map(|text| self.compile_pattern(schema, text)),
            format,
            prefix_items: self.children(schema, prefix)?.unwrap_or_default(),
            items: self.child(schema, rest),
            unevaluated_items: self.child(schema, "unevaluatedItems"),
            unique_items: read_keyword(schema, "uniqueItems", Value::as_bool)?.unwrap_or_default(),
            contains: self.child(schema, "contains"),
            additional_properties: self.child(schema, "additionalProperties"),
            unevaluated_properties: self.child(schema, "unevaluatedProperties"),
            property_names: self.child(schema, "propertyNames"),
            ..TypeConstraints::default()
        };
        self.schema.has_unevaluated |= typed.unevaluated_items.or(typed.unevaluated_properties).is_some();
        self.schema.has_formats |= format.is_some();
        if typed.types & OBJECT != 0 {
            self.compile_properties(schema, &mut typed)?;
        }
        Ok(Some(typed))
    }

    fn compile_properties(&mut self, schema: &'a Value, typed: &mut TypeConstraints) -> Result<(), Error> {
        let members = |keyword| {
            read_keyword(schema, keyword, Value::as_object).map(|object| object.into_iter().flatten())
        };
        typed
            .required
            .extend(read_keyword(schema, "required", strings)?.into_iter().flatten());
        for (name, property) in members("properties")? {
            typed.properties.insert(name.clone(), self.reserve_node(property));
            typed
                .defaults
                .extend(property.get("default").map(|_| name.clone()));
        }
        for (pattern, property) in members("patternProperties")? {
            typed
                .pattern_properties
                .push((self.compile_pattern(schema, pattern), self.reserve_node(property)));
        }
        for (name, dependent) in members("dependencies")?
            .chain(members("dependentRequired")?)
            .chain(members("dependentSchemas")?)
        {
            if let Some(required) = strings(dependent) {
                self.charge_memory(required.len() * (2 * STEP_COST + name.len()))?;
                typed
                    .dependent_required
                    .extend(required.into_iter().map(|other| (name.clone(), other)));
            } else {
                typed
                    .dependent_schemas
                    .insert(name.clone(), self.reserve_node(dependent));
            }
        }
        Ok(())
    }

    fn compile_pattern(&mut self, schema: &Value, text: &'a str) -> Arc<Pattern> {
        let pattern = self.patterns.entry(text).or_insert_with(|| {
            let room = MAX_MEMORY_BYTES.saturating_sub(self.schema.memory_bytes + self.pattern_bytes);
            let pattern = Pattern::new(text, room);
            self.pattern_bytes += pattern.memory_bytes;
            Arc::new(pattern)
        });
        if !self.schema.owns_broken_pattern
            && let Some(defect) = pattern.defect()
        {
            self.schema.broken_pattern = Some(defect);
            self.schema.owns_broken_pattern = self.resolver.is_in_last_document(schema);
        }
        Arc::clone(pattern)
    }
}

fn read_keyword<'a, T>(
    schema: &'a Value,
    keyword: &str,
    read: impl FnOnce(&'a Value) -> Option<T>,
) -> Result<Option<T>, Error> {
    let read = |value: &'a Value| {
        read(value).ok_or_else(|| match value {
            // A number is only an index into `Numbers`, so it cannot be shown.
            _ if has_numbers(value) => invalid(format!("invalid value for {keyword:?}")),
            _ => invalid(format!("invalid value for {keyword:?}: {value}")),
        })
    };
    schema.get(keyword).map(read).transpose()
}

fn strings(value: &Value) -> Option<Vec<String>> {
    serde::Deserialize::deserialize(value).ok()
}

fn types(value: &Value) -> Option<Types> {
    let names = value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice);
    names.iter().try_fold(0, |all, name| {
        Some(all | TYPE_NAMES.iter().find(|(known, _)| name == known)?.1)
    })
}

fn has_numbers(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_numbers),
        Value::Object(object) => object.values().any(has_numbers),
        _ => value.is_number(),
    }
}

fn bounds(schema: &Value, number: impl Fn(&Value) -> Option<Decimal>) -> Result<Vec<Bound>, Error> {
    let mut bounds = Vec::new();
    for (exclusive, is_upper) in [("exclusiveMinimum", false), ("exclusiveMaximum", true)] {
        let mut add = |keyword, types, is_exclusive| {
            read_keyword(schema, keyword, &number).map(|limit| {
                bounds.extend(limit.map(|limit| Bound {
                    keyword,
                    types,
                    limit,
                    is_upper,
                    is_exclusive,
                }))
            })
        };
        // In draft 4, `exclusiveMinimum` and `exclusiveMaximum` are boolean flags on `minimum` and `maximum`.
        let flag = schema[exclusive].as_bool();
        if flag.is_none() {
            add(exclusive, NUMBER, true)?;
        }
        for (types, keywords) in BOUNDS {
            add(
                keywords[usize::from(is_upper)],
                types,
                types == NUMBER && flag == Some(true),
            )?;
        }
    }
    Ok(bounds)
}
