//! Avro schemas, as a graph of types. Avro's JSON encoding treats logical types as their underlying types.

mod compare;
mod decimal;
mod decode;
mod default;
mod document;
mod encode;
mod logical;
mod parse;
mod shape;

use std::collections::HashMap;

use serde_json::Value;

pub use self::compare::compare;
pub use self::decode::decode;
use self::default::Fit;
pub use self::encode::{Strictness, encode};
use self::logical::Logical;
pub use self::parse::{parse, resolve};
use crate::budget::Budget;
use crate::{Error, invalid};

/// An index into [`Schema::types`].
type TypeId = usize;

#[derive(Debug)]
pub struct Schema {
    types: Vec<Type>,
    logical: HashMap<TypeId, Logical>,
    root: TypeId,
    /// The types before this one belong to dependencies.
    first_own: TypeId,
    /// The first name in the schema's own text that the specification forbids.
    illegal_name: Option<String>,
}

#[derive(Debug)]
enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Fixed(Name, usize),
    Enum {
        name: Name,
        symbols: Vec<String>,
        has_default: bool,
    },
    Record(Name, Vec<Field>),
}

#[derive(Debug)]
struct Name {
    full: String,
    /// Aliases as written. One without a dot is in the type's namespace.
    aliases: Vec<String>,
}

#[derive(Debug)]
struct Field {
    name: String,
    aliases: Vec<String>,
    type_id: TypeId,
    default: Option<Value>,
}

impl Schema {
    pub fn name(&self) -> &str {
        self.types[self.root].name()
    }

    pub fn has_logical_types(&self) -> bool {
        !self.logical.is_empty()
    }

    /// Checks the names and defaults in the schema's own text, as Java's parser does unless it is told not to.
    pub fn check_new(&self, budget: &Budget) -> Result<(), Error> {
        if let Some(name) = &self.illegal_name {
            return Err(invalid(format!("illegal character in the name {name:?}")));
        }
        for own in &self.types[self.first_own..] {
            let Type::Record(name, fields) = own else { continue };
            for field in fields.iter().filter(|field| field.default.is_some()) {
                if budget.finish(self.default_fit(field, budget))? == Fit::No {
                    return Err(invalid(format!(
                        "the default of field {}.{} does not fit its type, {}",
                        name.full,
                        field.name,
                        self.types[field.type_id].name()
                    )));
                }
            }
        }
        Ok(())
    }
}

impl Type {
    /// The type's name, which is also its label in a JSON-encoded union.
    fn name(&self) -> &str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Fixed(name, _) | Self::Enum { name, .. } | Self::Record(name, _) => &name.full,
        }
    }
}

fn qualify(namespace: &str, simple: &str) -> String {
    if namespace.is_empty() {
        simple.to_owned()
    } else {
        format!("{namespace}.{simple}")
    }
}

/// Splits a name into its namespace and simple name. An unqualified name is in `enclosing`.
fn split_name<'a>(name: &'a str, enclosing: &'a str) -> (&'a str, &'a str) {
    name.rsplit_once('.').unwrap_or((enclosing, name))
}
