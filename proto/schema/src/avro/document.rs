//! What Java's parser allows beyond the specification: comments, and named types that are defined twice or after their use.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::{Map, Value};

use super::{qualify, split_name};
use crate::{Error, MAX_NAME_BYTES, invalid, parse_json};

/// Parses JSON that may have `//` and `/* */` comments.
pub fn read(text: &str) -> Result<Value, Error> {
    let mut json = String::with_capacity(text.len());
    let mut chars = text.chars();
    let mut in_string = false;
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        match c {
            '\\' if in_string => json.extend([c].into_iter().chain(chars.next())),
            '/' if !in_string && rest.starts_with('/') => {
                chars = rest[rest.find(['\n', '\r']).unwrap_or(rest.len())..].chars();
            }
            '/' if !in_string && rest.starts_with('*') => {
                let (comment, rest) = rest[1..]
                    .split_once("*/")
                    .ok_or_else(|| invalid("unterminated comment"))?;
                // Keep the comment's newlines, so that parse errors have the right line numbers.
                json.extend(comment.matches('\n').chain([" "]));
                chars = rest.chars();
            }
            _ => {
                in_string ^= c == '"';
                json.push(c);
            }
        }
    }
    parse_json(&json)
}

#[derive(Clone, Copy)]
pub struct Definition<'a> {
    pub value: &'a Value,
    /// The namespace that encloses the definition.
    pub enclosing: &'a str,
    /// A hash of what two definitions of one name must agree on.
    signature: u64,
}

/// The definitions of named types, by full name.
pub type Definitions<'a> = HashMap<String, Definition<'a>>;

/// Finds the named types of a document. Fails if two definitions of one name differ in more than `doc` and `aliases`.
pub fn definitions(document: &Value) -> Result<Definitions<'_>, Error> {
    let mut found = Definitions::new();
    visit(document, "", &mut found, &mut DefaultHasher::new())?;
    Ok(found)
}

/// The namespace and the simple name that a definition declares.
pub fn declared_name<'a>(
    object: &'a Map<String, Value>,
    enclosing: &'a str,
) -> Result<(&'a str, &'a str), Error> {
    let name = object.get("name").ok_or_else(|| invalid("\"name\" is missing"))?;
    let name = name
        .as_str()
        .ok_or_else(|| invalid("\"name\" must be a string"))?;
    let namespace = object.get("namespace").and_then(Value::as_str);
    Ok(split_name(name, namespace.unwrap_or(enclosing)))
}

/// Hashes a type into its parent's signature. A named type contributes only its name. Malformed types are left to the parser.
fn visit<'a>(
    value: &'a Value,
    enclosing: &'a str,
    found: &mut Definitions<'a>,
    parent: &mut DefaultHasher,
) -> Result<(), Error> {
    let object = match value {
        Value::Object(object) => object,
        Value::Array(branches) => {
            branches.len().hash(parent);
            return branches
                .iter()
                .try_for_each(|branch| visit(branch, enclosing, found, parent));
        }
        _ => {
            split_name(value.as_str().unwrap_or_default(), enclosing).hash(parent);
            return Ok(());
        }
    };
    let kind = value["type"].as_str().unwrap_or_default();
    match kind {
        "record" | "error" | "enum" | "fixed" => {}
        "array" | "map" => {
            let key = if kind == "array" { "items" } else { "values" };
            hash_attributes(object, &[key], parent);
            return visit(&value[key], enclosing, found, parent);
        }
        _ => {
            split_name(kind, enclosing).hash(parent);
            hash_attributes(object, &["type"], parent);
            return Ok(());
        }
    }
    let (namespace, simple) = declared_name(object, enclosing)?;
    let name = qualify(namespace, simple);
    if name.len() > MAX_NAME_BYTES {
        return Err(invalid(format!("a full name exceeds {MAX_NAME_BYTES} bytes")));
    }
    (namespace, simple).hash(parent);
    let mut own = DefaultHasher::new();
    hash_attributes(object, &["name", "namespace", "fields"], &mut own);
    let fields = value["fields"]
        .as_array()
        .filter(|_| matches!(kind, "record" | "error"));
    for field in fields.into_iter().flatten() {
        if let Some(attributes) = field.as_object() {
            hash_attributes(attributes, &["type"], &mut own);
        }
        visit(&field["type"], namespace, found, &mut own)?;
    }
    let signature = own.finish();
    let first = found.entry(name).or_insert(Definition {
        value,
        enclosing,
        signature,
    });
    if first.signature == signature {
        return Ok(());
    }
    let name = qualify(namespace, simple);
    Err(invalid(format!(
        "type {name} is already defined, and differently"
    )))
}

fn hash_attributes(object: &Map<String, Value>, skipped: &[&str], hasher: &mut DefaultHasher) {
    for (key, value) in object {
        if !skipped.contains(&&**key) && key != "doc" && key != "aliases" {
            (key, value.to_string()).hash(hasher);
        }
    }
}
