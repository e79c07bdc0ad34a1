//! Compiling JSON Schema documents. A work list replaces recursion, because `$ref` chains can have any length.

use std::collections::HashMap;
use std::ptr;
use std::sync::Arc;

use serde_json::Value;

use super::resolve::Resolver;
use super::{
    ALL_TYPES, ANY_NODE, ARRAY, Bound, NUMBER, Node, NodeId, OBJECT, Pattern, STRING, Schema, TYPE_NAMES,
    TypeConstraints, Types, canonical,
};
use crate::budget::{OBJECT_COST, STEP_COST};
use crate::{Dependency, Error, invalid, parse_json};

const MAX_MEMORY_BYTES: usize = 64 << 20;
/// The keywords for each type's lower and upper bound.
const BOUNDS: [(Types, [&str; 2]); 4] = [
    (NUMBER, ["minimum", "maximum"]),
    (STRING, ["minLength", "maxLength"]),
    (ARRAY, ["minItems", "maxItems"]),
    (OBJECT, ["minProperties", "maxProperties"]),
];

#[derive(Default)]
struct Parser<'a> {
    resolver: Resolver<'a>,
    nodes: Vec<Node>,
    ids: HashMap<*const Value, NodeId>,
    pending: Vec<(NodeId, &'a Value)>,
    patterns: HashMap<&'a str, Arc<Pattern>>,
    has_unevaluated: bool,
    memory_bytes: usize,
}

pub fn parse(text: &str, dependencies: &[Dependency]) -> Result<Schema, Error> {
    let document = parse_json(text)?;
    let documents = dependencies.iter().map(|dependency| parse_json(&dependency.text));
    let documents: Vec<_> = documents.collect::<Result<_, _>>()?;
    let mut parser = Parser {
        nodes: vec![Node::Any],
        ..Parser::default()
    };
    for (dependency, document) in dependencies.iter().zip(&documents) {
        parser.resolver.add(&dependency.name, document)?;
    }
    parser.resolver.add("", &document)?;
    let root = parser.reserve_node(&document);
    while let Some((id, value)) = parser.pending.pop() {
        parser.charge_memory(OBJECT_COST)?;
        parser.nodes[id] = parser.compile_node(value)?;
    }
    let unsupported = parser.patterns.values().find(|pattern| !pattern.is_supported());
    Ok(Schema {
        unsupported_pattern: unsupported.map(|pattern| pattern.text.clone()),
        nodes: parser.nodes,
        root,
        has_unevaluated: parser.has_unevaluated,
        title: document["title"].as_str().map(str::to_owned),
        memory_bytes: parser.memory_bytes,
    })
}

impl<'a> Parser<'a> {
    fn charge_memory(&mut self, bytes: usize) -> Result<(), Error> {
        self.memory_bytes += bytes;
        if self.memory_bytes > MAX_MEMORY_BYTES {
            Err(Error::TooComplex)
        } else {
            Ok(())
        }
    }

    fn add(&mut self, node: Node) -> NodeId {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Reserves the node of a subschema, which is compiled later.
    fn reserve_node(&mut self, schema: &'a Value) -> NodeId {
        *self.ids.entry(ptr::from_ref(schema)).or_insert_with(|| {
            self.pending.push((self.nodes.len(), schema));
            self.nodes.push(Node::Any);
            self.nodes.len() - 1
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
                let target = Node::All(vec![self.reserve_node(self.resolver.resolve(schema, reference)?)]);
                if !self.resolver.is_modern(schema) {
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
            let texts = values
                .iter()
                .map(canonical)
                .map(|text| self.charge_memory(2 * STEP_COST + text.len()).map(|()| text));
            parts.push(Node::Values(texts.collect::<Result<_, _>>()?));
        }
        parts.extend(
            self.compile_type_constraints(schema)?
                .map(|typed| Node::TypeConstraints(Box::new(typed))),
        );
        Ok(match parts.len() {
            0 | 1 => parts.pop().unwrap_or(Node::Any),
            _ => Node::Siblings(parts.into_iter().map(|part| self.add(part)).collect()),
        })
    }

    fn compile_type_constraints(&mut self, schema: &'a Value) -> Result<Option<TypeConstraints>, Error> {
        let declared = read_keyword(schema, "type", types)?;
        let bounds = bounds(schema)?;
        let keywords = schema
            .as_object()
            .into_iter()
            .flatten()
            .map(|(keyword, _)| applies_to(keyword));
        let implied = keywords
            .chain(bounds.iter().map(|bound| bound.types))
            .fold(0, |all, types| all | types);
        if declared.is_none() && implied == 0 {
            return Ok(None);
        }
        let (prefix, rest) = if schema["items"].is_array() {
            ("items", "additionalItems")
        } else {
            ("prefixItems", "items")
        };
        let mut typed = TypeConstraints {
            types: declared.unwrap_or(ALL_TYPES),
            intended_types: declared.unwrap_or(implied),
            bounds,
            multiple_of: read_keyword(schema, "multipleOf", |value| {
                value.as_f64().filter(|factor| *factor > 0.0)
            })?,
            pattern: read_keyword(schema, "pattern", Value::as_str)?
                .map(|text| self.compile_pattern(text))
                .transpose()?,
            prefix_items: self.children(schema, prefix)?.unwrap_or_default(),
            items: self.child(schema, rest),
            unevaluated_items: self.child(schema, "unevaluatedItems"),
            unique_items: read_keyword(schema, "uniqueItems", Value::as_bool)?.unwrap_or_default(),
            contains: self.child(schema, "contains"),
            min_contains: read_keyword(schema, "minContains", Value::as_f64)?,
            max_contains: read_keyword(schema, "maxContains", Value::as_f64)?,
            additional_properties: self.child(schema, "additionalProperties"),
            unevaluated_properties: self.child(schema, "unevaluatedProperties"),
            property_names: self.child(schema, "propertyNames"),
            ..TypeConstraints::default()
        };
        self.has_unevaluated |= typed.unevaluated_items.or(typed.unevaluated_properties).is_some();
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
                .push((self.compile_pattern(pattern)?, self.reserve_node(property)));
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

    fn compile_pattern(&mut self, text: &'a str) -> Result<Arc<Pattern>, Error> {
        if let Some(pattern) = self.patterns.get(text) {
            return Ok(Arc::clone(pattern));
        }
        let pattern = Arc::new(Pattern::new(text));
        self.charge_memory(2 * pattern.size + 256 * text.len())?;
        self.patterns.insert(text, Arc::clone(&pattern));
        Ok(pattern)
    }
}

fn read_keyword<'a, T>(
    schema: &'a Value,
    keyword: &str,
    read: impl FnOnce(&'a Value) -> Option<T>,
) -> Result<Option<T>, Error> {
    let read = |value| read(value).ok_or_else(|| invalid(format!("invalid value for {keyword:?}: {value}")));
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

fn applies_to(keyword: &str) -> Types {
    match keyword {
        "multipleOf" => NUMBER,
        "pattern" => STRING,
        "items" | "prefixItems" | "unevaluatedItems" | "uniqueItems" | "contains" => ARRAY,
        "properties" | "patternProperties" | "additionalProperties" | "unevaluatedProperties" => OBJECT,
        "propertyNames" | "required" | "dependencies" | "dependentRequired" | "dependentSchemas" => OBJECT,
        _ => 0,
    }
}

fn bounds(schema: &Value) -> Result<Vec<Bound>, Error> {
    let mut bounds = Vec::new();
    for (exclusive, is_upper) in [("exclusiveMinimum", false), ("exclusiveMaximum", true)] {
        let mut add = |keyword, types, is_exclusive| {
            read_keyword(schema, keyword, Value::as_f64).map(|limit| {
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
