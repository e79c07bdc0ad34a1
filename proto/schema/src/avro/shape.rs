//! How Avro values are shown to people.

use serde_json::Value;

use super::encode::accepts;
use super::{Schema, Type, TypeId};
use crate::budget::{Budget, STEP_COST};
use crate::readable::{self, Shape};

#[derive(Clone, Copy)]
struct Part<'a> {
    schema: &'a Schema,
    id: TypeId,
    /// Whether logical types are printed in human-readable form instead of as their underlying type.
    is_readable: bool,
}

impl Schema {
    pub fn shape(&self) -> impl Shape {
        Part {
            schema: self,
            id: self.root,
            is_readable: self.has_logical_types(),
        }
    }
}

impl Part<'_> {
    /// Prints a union's value, using underlying types if the readable form would be encoded as another branch. For example,
    /// `{"int": "2026-01-31"}` is also a bare map of strings. Returns `None` if no branch could cause such an ambiguity.
    fn show_union(self, branches: &[TypeId], value: &Value, budget: &Budget) -> Option<String> {
        let types = &self.schema.types;
        let (label, inner) = value.as_object()?.iter().next()?;
        let may_have_label = |id: &TypeId| match &types[*id] {
            Type::Record(_, fields) => {
                budget.spend(fields.len()).is_ok() && fields.iter().any(|field| field.name == *label)
            }
            other => matches!(other, Type::Map(_)),
        };
        let rivals = Vec::from_iter(branches.iter().copied().filter(may_have_label));
        if rivals.is_empty() {
            return None;
        }
        budget.spend(STEP_COST * branches.len()).ok()?;
        let id = *branches.iter().find(|id| types[**id].name() == label)?;
        let show = |is_readable| {
            let mut text = format!("{{{}:", Value::from(label.as_str()));
            readable::print(
                Some(Self {
                    id,
                    is_readable,
                    ..self
                }),
                inner,
                budget,
                &mut text,
            )
            .ok()?;
            budget.spend(text.len()).ok()?;
            Some(text + "}")
        };
        let text = show(true)?;
        let is_taken = |shown: Value| rivals.iter().any(|id| accepts(self.schema, *id, &shown, budget));
        if text.parse().is_ok_and(is_taken) {
            show(false)
        } else {
            Some(text)
        }
    }
}

impl Shape for Part<'_> {
    fn replacement(&self, value: &Value, budget: &Budget) -> Option<String> {
        match &self.schema.types[self.id] {
            _ if !self.is_readable => None,
            Type::Union(branches) => self.show_union(branches, value, budget),
            _ => self.schema.logical.get(&self.id)?.show(value, budget),
        }
    }

    fn item(&self) -> Option<Self> {
        match self.schema.types[self.id] {
            Type::Array(id) | Type::Map(id) => Some(Self { id, ..*self }),
            _ => None,
        }
    }

    fn members(&self) -> Vec<(String, Option<Self>)> {
        let types = &self.schema.types;
        let member = |name: &str, id| (name.to_owned(), Some(Self { id, ..*self }));
        match &types[self.id] {
            Type::Record(_, fields) => {
                Vec::from_iter(fields.iter().map(|field| member(&field.name, field.type_id)))
            }
            Type::Union(branches) => Vec::from_iter(branches.iter().map(|id| member(types[*id].name(), *id))),
            _ => Vec::new(),
        }
    }
}
