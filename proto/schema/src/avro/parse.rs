//! Parsing an Avro schema and printing its canonical text in one pass. Attributes are in the order of Avro's Java library.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Number, Value};

use super::document::{self, Definitions, declared_name, definitions};
use super::{Field, Logical, Name, Schema, Type, TypeId, qualify, split_name};
use crate::{Dependency, Error, MAX_NAME_BYTES, invalid, parse_json};

type Object = Map<String, Value>;

/// Primitive types, which occupy the first type IDs of every schema.
const PRIMITIVES: [Type; 8] = [
    Type::Null,
    Type::Boolean,
    Type::Int,
    Type::Long,
    Type::Float,
    Type::Double,
    Type::Bytes,
    Type::String,
];

/// Maximum nesting of types. Only forward references can reach it, because JSON's own limit is the same.
const MAX_DEPTH: usize = 128;

#[derive(Default)]
struct Parser<'a> {
    types: Vec<Type>,
    logical: HashMap<TypeId, Logical>,
    named: HashMap<String, TypeId>,
    /// The definitions that a reference may precede. As in Java, the canonical text defines each type at its first use.
    ahead: Definitions<'a>,
    /// First type ID of the current document. Earlier types belong to dependencies, and may be redefined.
    first_own: TypeId,
    illegal_name: Option<String>,
    depth: usize,
}

pub fn parse(text: &str, dependencies: &[Dependency]) -> Result<(Schema, String), Error> {
    let documents = read_documents(text, dependencies)?;
    let mut parser = Parser::new();
    let mut parsed = (0, String::new());
    for document in &documents {
        parser.first_own = parser.types.len();
        parser.illegal_name = None;
        parser.ahead = definitions(document)?;
        parsed = parser.schema(document, "")?;
    }
    let (root, text) = parsed;
    // A definition that moves to its first use can end up too deep.
    parse_json(&text)?;
    Ok((
        Schema {
            types: parser.types,
            logical: parser.logical,
            root,
            first_own: parser.first_own,
            illegal_name: parser.illegal_name,
        },
        text,
    ))
}

/// Returns the canonical text, with the types of the dependencies defined where they are first used.
pub fn resolve(text: &str, dependencies: &[Dependency]) -> Result<String, Error> {
    let documents = read_documents(text, dependencies)?;
    let mut parser = Parser::new();
    for document in &documents {
        parser.ahead.extend(definitions(document)?);
    }
    Ok(parser.schema(&documents[dependencies.len()], "")?.1)
}

fn read_documents(text: &str, dependencies: &[Dependency]) -> Result<Vec<Value>, Error> {
    let texts = dependencies.iter().map(|dependency| &*dependency.text);
    texts.chain([text]).map(document::read).collect()
}

impl Parser<'_> {
    fn new() -> Self {
        Self {
            types: PRIMITIVES.into(),
            ..Self::default()
        }
    }

    fn add(&mut self, new: Type) -> TypeId {
        self.types.push(new);
        self.types.len() - 1
    }

    fn schema(&mut self, value: &Value, namespace: &str) -> Result<(TypeId, String), Error> {
        self.schema_from(value, namespace, namespace)
    }

    /// Parses a type that is written in the namespace `origin`, and prints it for use in `namespace`.
    fn schema_from(
        &mut self,
        value: &Value,
        origin: &str,
        namespace: &str,
    ) -> Result<(TypeId, String), Error> {
        if self.depth > MAX_DEPTH {
            return Err(Error::TooComplex);
        }
        self.depth += 1;
        let parsed = self.any_type(value, origin, namespace);
        self.depth -= 1;
        parsed
    }

    fn any_type(&mut self, value: &Value, origin: &str, namespace: &str) -> Result<(TypeId, String), Error> {
        let object = match value {
            Value::String(name) => return self.reference(name, namespace),
            Value::Array(branches) => return self.union(branches, namespace),
            Value::Object(object) => object,
            _ => return Err(invalid("a type must be a string, an array or an object")),
        };
        let kind = string(object, "type")?;
        let mut leading = vec![("type", quote(kind))];
        let mut id = match kind {
            "record" | "error" | "enum" | "fixed" => {
                let name = declared_name(object, origin)?;
                let full = qualify(name.0, name.1);
                if self.named.get(&full).is_some_and(|id| *id >= self.first_own) {
                    // A leading dot keeps a name without a namespace from resolving to one in this namespace.
                    let local = qualify(namespace, name.1);
                    let is_hidden = name.0.is_empty()
                        && (self.named.contains_key(&local) || self.ahead.contains_key(&local));
                    return self.reference(&if is_hidden { format!(".{full}") } else { full }, namespace);
                }
                self.named_type(kind, object, name, namespace, &mut leading)?
            }
            "array" | "map" => {
                let key = if kind == "array" { "items" } else { "values" };
                let (inner, text) = self.schema(required(object, key)?, namespace)?;
                leading.push((key, text));
                self.add(if kind == "array" {
                    Type::Array(inner)
                } else {
                    Type::Map(inner)
                })
            }
            name => match self.reference(name, namespace)? {
                (id, _) if id < PRIMITIVES.len() => id,
                named => return Ok(named),
            },
        };
        if let Some(logical) = Logical::of(object, &self.types[id]) {
            // A primitive type is shared by all its uses, so annotate a copy.
            if let Some(primitive) = PRIMITIVES.into_iter().nth(id) {
                id = self.add(primitive);
            }
            self.logical.insert(id, logical);
        }
        let mut attributes = with_properties(leading, object, &["name", "namespace", "doc", "aliases"]);
        if let Type::Fixed(name, _) | Type::Enum { name, .. } | Type::Record(name, _) = &self.types[id] {
            attributes.extend(print_aliases(&name.aliases));
        }
        Ok((
            id,
            if attributes.len() == 1 {
                quote(kind)
            } else {
                print(&attributes)
            },
        ))
    }

    fn primitive(&self, name: &str) -> Option<TypeId> {
        self.types[..PRIMITIVES.len()]
            .iter()
            .position(|primitive| primitive.name() == name)
    }

    fn reference(&mut self, name: &str, enclosing: &str) -> Result<(TypeId, String), Error> {
        if let Some(id) = self.primitive(name) {
            return Ok((id, quote(name)));
        }
        let (namespace, simple) = split_name(name, enclosing);
        let full = qualify(namespace, simple);
        let Some(&id) = self.named.get(&full).or_else(|| self.named.get(name)) else {
            let ahead = self.ahead.get(&full).or_else(|| self.ahead.get(name));
            let ahead = *ahead.ok_or_else(|| invalid(format!("undefined type {name:?}")))?;
            return self.schema_from(ahead.value, ahead.enclosing, enclosing);
        };
        let is_relative = namespace == enclosing && self.primitive(simple).is_none();
        Ok((id, quote(if is_relative { simple } else { name })))
    }

    fn union(&mut self, branches: &[Value], namespace: &str) -> Result<(TypeId, String), Error> {
        let parsed = branches.iter().map(|branch| self.schema(branch, namespace));
        let (ids, texts): (Vec<_>, Vec<_>) = parsed.collect::<Result<_, _>>()?;
        if branches.iter().any(Value::is_array) {
            return Err(invalid("a union cannot contain a union"));
        }
        check_unique(ids.iter().map(|id| self.types[*id].name()), "union branch")?;
        Ok((self.add(Type::Union(ids)), format!("[{}]", texts.join(","))))
    }

    fn named_type(
        &mut self,
        kind: &str,
        object: &Object,
        (namespace, simple): (&str, &str),
        enclosing: &str,
        out: &mut Vec<(&str, String)>,
    ) -> Result<TypeId, Error> {
        let name = Name {
            full: qualify(namespace, simple),
            aliases: aliases(object)?,
        };
        name.full.split('.').try_for_each(|part| self.check_name(part))?;
        let id = self.types.len();
        self.named.insert(name.full.clone(), id);
        if self.primitive(&name.full).is_some() {
            return Err(invalid(format!("type {} is already defined", name.full)));
        }
        out.push(("name", quote(simple)));
        out.extend((namespace != enclosing).then(|| ("namespace", quote(namespace))));
        out.extend(print_doc(object));
        match kind {
            "fixed" => {
                let size = required(object, "size")?
                    .as_u64()
                    .and_then(|size| i32::try_from(size).ok());
                let size = size.ok_or_else(|| invalid("\"size\" must be a non-negative integer"))?;
                out.push(("size", size.to_string()));
                self.add(Type::Fixed(name, size as usize));
            }
            "enum" => {
                let symbols = strings(object, "symbols")?;
                symbols.iter().try_for_each(|symbol| self.check_name(symbol))?;
                check_unique(symbols.iter().map(String::as_str), "enum symbol")?;
                let default = object.get("default").and_then(Value::as_str);
                if default.is_some_and(|default| !symbols.iter().any(|symbol| symbol == default)) {
                    return Err(invalid(format!(
                        "the default of enum {} is not one of its symbols",
                        name.full
                    )));
                }
                out.push(("symbols", Value::from(&symbols[..]).to_string()));
                out.extend(default.map(|default| ("default", quote(default))));
                self.add(Type::Enum {
                    name,
                    symbols,
                    has_default: default.is_some(),
                });
            }
            _ => {
                // Register the record before parsing its fields, which may refer to it.
                self.add(Type::Record(name, Vec::new()));
                let parsed = array(object, "fields")?
                    .iter()
                    .map(|field| self.field(field, namespace));
                let (fields, texts): (Vec<_>, Vec<_>) = parsed.collect::<Result<_, _>>()?;
                check_unique(fields.iter().map(|field| &*field.name), "field")?;
                out.push(("fields", format!("[{}]", texts.join(","))));
                if let Type::Record(_, slot) = &mut self.types[id] {
                    *slot = fields;
                }
            }
        }
        Ok(id)
    }

    fn field(&mut self, value: &Value, namespace: &str) -> Result<(Field, String), Error> {
        let object = value
            .as_object()
            .ok_or_else(|| invalid("a field must be an object"))?;
        let name = string(object, "name")?;
        self.check_name(name)?;
        let (type_id, text) = self.schema(required(object, "type")?, namespace)?;
        let default = object.get("default");
        // Java takes a floating-point default in quotes too.
        let unquoted = default
            .filter(|_| matches!(self.types[type_id], Type::Float | Type::Double))
            .and_then(|default| Number::from_f64(default.as_str()?.trim().parse().ok()?));
        let field = Field {
            name: name.to_owned(),
            aliases: aliases(object)?,
            type_id,
            default: unquoted.map(Value::Number).or_else(|| default.cloned()),
        };
        let mut out = vec![("name", quote(name)), ("type", text)];
        out.extend(print_doc(object));
        out.extend(default.map(|default| ("default", default.to_string())));
        match object
            .get("order")
            .and_then(Value::as_str)
            .map(str::to_lowercase)
            .as_deref()
        {
            None | Some("ascending") => {}
            Some(order @ ("descending" | "ignore")) => out.push(("order", quote(order))),
            Some(order) => return Err(invalid(format!("unknown field order {order:?}"))),
        }
        out.extend(print_aliases(&field.aliases));
        Ok((
            field,
            print(&with_properties(out, object, &["doc", "order", "aliases"])),
        ))
    }

    fn check_name(&mut self, name: &str) -> Result<(), Error> {
        if name.is_empty() || name.len() > MAX_NAME_BYTES {
            return Err(invalid(format!("a name must have 1 to {MAX_NAME_BYTES} bytes")));
        }
        if name.starts_with(char::is_numeric) || !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            self.illegal_name.get_or_insert_with(|| name.to_owned());
        }
        Ok(())
    }
}

fn check_unique<'a>(mut names: impl Iterator<Item = &'a str>, noun: &str) -> Result<(), Error> {
    let mut seen = HashSet::new();
    names
        .find(|name| !seen.insert(*name))
        .map_or(Ok(()), |name| Err(invalid(format!("duplicate {noun} {name}"))))
}

fn required<'a>(object: &'a Object, key: &str) -> Result<&'a Value, Error> {
    object
        .get(key)
        .ok_or_else(|| invalid(format!("{key:?} is missing")))
}

fn string<'a>(object: &'a Object, key: &str) -> Result<&'a str, Error> {
    required(object, key)?
        .as_str()
        .ok_or_else(|| invalid(format!("{key:?} must be a string")))
}

fn array<'a>(object: &'a Object, key: &str) -> Result<&'a Vec<Value>, Error> {
    required(object, key)?
        .as_array()
        .ok_or_else(|| invalid(format!("{key:?} must be an array")))
}

fn strings(object: &Object, key: &str) -> Result<Vec<String>, Error> {
    let strings: Option<_> = array(object, key)?
        .iter()
        .map(|item| item.as_str().map(str::to_owned))
        .collect();
    strings.ok_or_else(|| invalid(format!("{key:?} must contain only strings")))
}

fn aliases(object: &Object) -> Result<Vec<String>, Error> {
    let mut aliases = if object.contains_key("aliases") {
        strings(object, "aliases")?
    } else {
        Vec::new()
    };
    aliases.sort();
    aliases.dedup();
    Ok(aliases)
}

fn quote(text: &str) -> String {
    Value::from(text).to_string()
}

fn print_doc(object: &Object) -> Option<(&'static str, String)> {
    Some(("doc", quote(object.get("doc")?.as_str()?)))
}

fn print_aliases(aliases: &[String]) -> Option<(&'static str, String)> {
    (!aliases.is_empty()).then(|| ("aliases", Value::from(aliases).to_string()))
}

/// Appends the object's remaining attributes in sorted order, skipping those that are already present or reserved.
fn with_properties<'a>(
    mut attributes: Vec<(&'a str, String)>,
    object: &'a Object,
    reserved: &[&str],
) -> Vec<(&'a str, String)> {
    let leading = attributes.len();
    for (key, value) in object {
        if !reserved.contains(&&**key) && !attributes[..leading].iter().any(|(present, _)| present == key) {
            attributes.push((key, value.to_string()));
        }
    }
    attributes
}

fn print(attributes: &[(&str, String)]) -> String {
    let members: Vec<_> = attributes
        .iter()
        .map(|(key, value)| format!("{}:{value}", quote(key)))
        .collect();
    format!("{{{}}}", members.join(","))
}
