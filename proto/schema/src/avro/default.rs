//! Whether a field's default is a value of its type.

use serde_json::Value;

use super::encode::{float_from_json, latin1_bytes};
use super::{Field, Schema, Type, TypeId};
use crate::budget::{Budget, Outcome, STEP_COST};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    No,
    /// The default has the right JSON type, which is all that Java's parser checks, but is an unknown symbol or invalid bytes.
    KindOnly,
    Yes,
}

impl Fit {
    fn of(has_kind: bool, is_value: bool) -> Self {
        match (has_kind, is_value) {
            (false, _) => Self::No,
            (true, false) => Self::KindOnly,
            (true, true) => Self::Yes,
        }
    }
}

impl Schema {
    /// Checks how well a field's default matches its type. Fails only if the work budget is exhausted.
    pub(super) fn default_fit(&self, field: &Field, budget: &Budget) -> Outcome<Fit> {
        match (&field.default, &self.types[field.type_id]) {
            (None, _) => Ok(Fit::No),
            (Some(value), Type::Float | Type::Double) => Ok(Fit::of(float_from_json(value).is_some(), true)),
            (Some(value), _) => self.fit(field.type_id, value, budget),
        }
    }

    fn fit(&self, id: TypeId, value: &Value, budget: &Budget) -> Outcome<Fit> {
        budget.spend(value.as_str().map_or(0, str::len))?;
        budget.descend(|| match (&self.types[id], value) {
            (Type::Null, Value::Null)
            | (Type::Boolean, Value::Bool(_))
            | (Type::Float | Type::Double, Value::Number(_))
            | (Type::String, Value::String(_)) => Ok(Fit::Yes),
            (Type::Int, _) => {
                let is_int = value.as_i64().is_some_and(|number| i32::try_from(number).is_ok());
                Ok(Fit::of(is_int, true))
            }
            (Type::Long, _) => Ok(Fit::of(value.is_i64(), true)),
            (Type::Bytes, Value::String(text)) => Ok(Fit::of(true, latin1_bytes(text).is_ok())),
            (Type::Fixed(_, size), Value::String(text)) => {
                let has_size = latin1_bytes(text).is_ok_and(|bytes| bytes.len() == *size);
                Ok(Fit::of(true, has_size))
            }
            (Type::Enum { symbols, .. }, Value::String(text)) => {
                budget.spend(STEP_COST * symbols.len())?;
                Ok(Fit::of(true, symbols.contains(text)))
            }
            (Type::Array(inner), Value::Array(items)) => {
                worst(items.iter().map(|item| self.fit(*inner, item, budget)))
            }
            (Type::Map(inner), Value::Object(entries)) => {
                worst(entries.values().map(|item| self.fit(*inner, item, budget)))
            }
            (Type::Record(_, fields), Value::Object(members)) => worst(fields.iter().map(|field| {
                budget.spend(STEP_COST)?;
                match members.get(&field.name) {
                    Some(member) => self.fit(field.type_id, member, budget),
                    None => self.default_fit(field, budget),
                }
            })),
            // For a union's default, a reader takes the first branch that has the right JSON type.
            (Type::Union(branches), _) => branches
                .iter()
                .map(|branch| self.fit(*branch, value, budget))
                .find(|fit| !matches!(fit, Ok(Fit::No)))
                .unwrap_or(Ok(Fit::No)),
            _ => Ok(Fit::No),
        })
    }
}

fn worst(mut fits: impl Iterator<Item = Outcome<Fit>>) -> Outcome<Fit> {
    fits.try_fold(Fit::Yes, |worst, fit| Ok(worst.min(fit?)))
}
