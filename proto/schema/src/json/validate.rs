//! Validating a value. The content keywords are annotations.

use std::collections::{BTreeSet, HashSet};

use serde_json::{Map, Value};

use super::{
    ARRAY, BOOLEAN, Decimal, FRACTION, INTEGER, NULL, Node, NodeId, Numbers, OBJECT, STRING, Schema,
    TYPE_NAMES, TypeConstraints, Types,
};
use crate::budget::{Budget, Outcome, STEP_COST, WithPath, ensure, mismatch};

/// The positions of the items or properties that a subschema applied to.
type Evaluated = BTreeSet<usize>;

struct Validator<'a> {
    schema: &'a Schema,
    numbers: &'a Numbers<'a>,
    budget: &'a Budget,
}

pub fn validate(schema: &Schema, value: &Value, numbers: &Numbers<'_>, budget: &Budget) -> Outcome {
    match &schema.broken_pattern {
        Some(defect) => Err(mismatch(defect)),
        None => validate_node(schema, schema.root, value, numbers, budget),
    }
}

pub fn validate_node(
    schema: &Schema,
    id: NodeId,
    value: &Value,
    numbers: &Numbers<'_>,
    budget: &Budget,
) -> Outcome {
    let validator = Validator {
        schema,
        numbers,
        budget,
    };
    // An `unevaluated` keyword has no meaning without its siblings.
    let siblings = match &schema.nodes[id] {
        Node::TypeConstraints(typed) => &typed.siblings[..],
        _ => &[],
    };
    let mut seen = Evaluated::new();
    budget.descend(|| {
        siblings
            .iter()
            .chain([&id])
            .try_for_each(|id| validator.check_node(*id, value, &mut seen))
    })
}

pub fn type_of(value: &Value, numbers: &Numbers<'_>) -> Types {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOLEAN,
        Value::Number(_) if numbers.get(value).is_some_and(|number| number.is_integer()) => INTEGER,
        Value::Number(_) => FRACTION,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

impl Validator<'_> {
    fn check(&self, id: NodeId, value: &Value) -> Outcome<Evaluated> {
        let mut seen = Evaluated::new();
        self.budget.descend(|| self.check_node(id, value, &mut seen))?;
        self.budget.spend(STEP_COST * seen.len())?;
        Ok(seen)
    }

    /// Like [`check`](Self::check), but returns `false` for a mismatch instead of failing.
    fn is_match(&self, id: NodeId, value: &Value, seen: &mut Evaluated) -> Outcome<bool> {
        let is_match = self
            .check(id, value)
            .map(|evaluated| seen.extend(evaluated))
            .is_ok();
        self.budget.spend(0).map(|()| is_match)
    }

    fn count_matches(&self, branches: &[NodeId], value: &Value, seen: &mut Evaluated) -> Outcome<usize> {
        branches
            .iter()
            .map(|id| self.is_match(*id, value, seen).map(usize::from))
            .sum()
    }

    fn check_node(&self, id: NodeId, value: &Value, seen: &mut Evaluated) -> Outcome {
        const NO_BRANCH: &str = "value matches no schema of anyOf";
        match &self.schema.nodes[id] {
            Node::Any => Ok(()),
            Node::Never => Err(mismatch("no value is allowed")),
            Node::All(parts) => parts
                .iter()
                .try_for_each(|id| self.check(*id, value).map(|more| seen.extend(more))),
            Node::Siblings(parts) => parts.iter().try_for_each(|id| self.check_node(*id, value, seen)),
            Node::AnyOf(branches) if self.schema.has_unevaluated => {
                ensure(self.count_matches(branches, value, seen)? > 0, NO_BRANCH)
            }
            Node::AnyOf(branches) => self.budget.first_success(
                branches.iter().map(|id| self.check(*id, value).map(drop)),
                NO_BRANCH,
            ),
            Node::OneOf(branches) => {
                let count = self.count_matches(branches, value, seen)?;
                ensure(count == 1, format_args!("value matches {count} schemas of oneOf"))
            }
            Node::Not(inner) => ensure(
                !self.is_match(*inner, value, seen)?,
                "value matches the schema of not",
            ),
            Node::Conditional([condition, then, otherwise]) => {
                let branch = if self.is_match(*condition, value, seen)? {
                    then
                } else {
                    otherwise
                };
                self.check(*branch, value).map(|more| seen.extend(more))
            }
            Node::Values(allowed) => ensure(
                allowed.contains(&self.canonical(value)?),
                "value is not allowed by enum or const",
            ),
            Node::TypeConstraints(typed) => self.check_type_constraints(typed, value, seen),
        }
    }

    fn canonical(&self, value: &Value) -> Outcome<String> {
        let text = self.numbers.canonical(value);
        self.budget
            .spend(STEP_COST + 8 * text.len() + self.numbers.literal_bytes(value))
            .map(|()| text)
    }

    fn check_type_constraints(
        &self,
        typed: &TypeConstraints,
        value: &Value,
        seen: &mut Evaluated,
    ) -> Outcome {
        let scalar = value.as_str().or(self.numbers.literal(value));
        self.budget.spend(scalar.map_or(0, str::len))?;
        let actual = type_of(value, self.numbers);
        if typed.types & actual == 0 {
            let expected = TYPE_NAMES
                .iter()
                .filter(|(_, types)| typed.types & types == *types);
            let expected: Vec<_> = expected.map(|(name, _)| *name).collect();
            return Err(mismatch(format_args!("expected {}", expected.join(" or "))));
        }
        let measure = || match value {
            Value::String(text) => text.chars().count().into(),
            Value::Array(items) => items.len().into(),
            Value::Object(object) => object.len().into(),
            _ => self.numbers.get(value).unwrap_or_default(),
        };
        for bound in typed.bounds.iter().filter(|bound| bound.types & actual != 0) {
            self.budget.spend(STEP_COST + bound.limit.digit_count())?;
            ensure(
                bound.admits(&measure()),
                format_args!("{} is {}", bound.keyword, bound.limit),
            )?;
        }
        match (value, &typed.multiple_of) {
            (Value::Number(_), Some(factor)) => ensure(
                measure().is_multiple_of(factor, self.budget)?,
                format_args!("expected a multiple of {factor}"),
            ),
            (Value::String(text), _) => self.check_string(typed, text),
            (Value::Array(items), ..) => self.check_array(typed, items, seen),
            (Value::Object(object), ..) => {
                self.budget.spend(
                    STEP_COST
                        * (typed.required.len()
                            + typed.dependent_required.len()
                            + typed.dependent_schemas.len()),
                )?;
                for (_, id) in typed
                    .dependent_schemas
                    .iter()
                    .filter(|(name, _)| object.contains_key(*name))
                {
                    seen.extend(self.check(*id, value)?);
                }
                self.check_object(typed, object, seen)
            }
            _ => Ok(()),
        }
    }

    fn check_string(&self, typed: &TypeConstraints, text: &str) -> Outcome {
        if let Some(format) = typed.format.filter(|_| self.schema.checks_formats) {
            self.budget
                .spend(STEP_COST + text.len() * if format.name == "regex" { 256 } else { 8 })?;
            ensure(
                (format.accepts)(text),
                format_args!("expected the format {}", format.name),
            )?;
        }
        typed.pattern.as_ref().map_or(Ok(()), |pattern| {
            ensure(
                pattern.matches(text, self.budget)?,
                format_args!("expected a match of {:.200}", pattern.text),
            )
        })
    }

    fn check_member(&self, id: NodeId, index: usize, value: &Value, seen: &mut Evaluated) -> Outcome {
        self.check(id, value)?;
        seen.extend(self.schema.has_unevaluated.then_some(index));
        Ok(())
    }

    fn check_array(&self, typed: &TypeConstraints, items: &[Value], seen: &mut Evaluated) -> Outcome {
        let mut distinct = HashSet::new();
        let mut contained = 0;
        for (index, item) in items.iter().enumerate() {
            self.budget.spend(STEP_COST)?;
            ensure(
                !typed.unique_items || distinct.insert(self.canonical(item)?),
                "duplicate item",
            )
            .at(index)?;
            if typed
                .contains
                .is_some_and(|id| self.check_member(id, index, item, seen).is_ok())
            {
                contained += 1;
            }
            let unevaluated = typed.unevaluated_items.filter(|_| !seen.contains(&index));
            if let Some(id) = typed
                .prefix_items
                .get(index)
                .copied()
                .or(typed.items)
                .or(unevaluated)
            {
                self.check_member(id, index, item, seen).at(index)?;
            }
        }
        self.budget
            .spend(typed.min_contains.as_ref().map_or(0, Decimal::digit_count))?;
        let is_allowed = |count: Decimal| {
            count >= typed.least_contained() && typed.max_contains.as_ref().is_none_or(|max| count <= *max)
        };
        ensure(
            typed.contains.is_none() || is_allowed(contained.into()),
            format_args!("{contained} items match the schema of contains"),
        )
    }

    fn check_object(
        &self,
        typed: &TypeConstraints,
        object: &Map<String, Value>,
        seen: &mut Evaluated,
    ) -> Outcome {
        let dependent = typed
            .dependent_required
            .iter()
            .filter(|(name, _)| object.contains_key(name));
        for name in typed.required.iter().chain(dependent.map(|(_, name)| name)) {
            self.budget.spend(name.len())?;
            ensure(object.contains_key(name), "missing required property").at(name)?;
        }
        for (index, (name, value)) in object.iter().enumerate() {
            if let Some(id) = typed.property_names {
                self.check(id, &name.as_str().into()).at(name)?;
            }
            let mut schemas = typed.property_schemas(name, self.budget)?;
            if schemas.is_empty() {
                schemas.extend(
                    typed
                        .additional_properties
                        .or(typed.unevaluated_properties.filter(|_| !seen.contains(&index))),
                );
            }
            schemas
                .into_iter()
                .try_for_each(|id| self.check_member(id, index, value, seen))
                .at(name)?;
        }
        Ok(())
    }
}

impl TypeConstraints {
    pub(super) fn least_contained(&self) -> Decimal {
        self.min_contains.clone().unwrap_or_else(|| 1.into())
    }

    /// The schemas that `properties` and `patternProperties` give a property, in that order.
    pub(super) fn property_schemas(&self, name: &str, budget: &Budget) -> Outcome<Vec<NodeId>> {
        budget.spend(STEP_COST + name.len())?;
        let mut schemas = Vec::from_iter(self.properties.get(name).copied());
        for (pattern, id) in &self.pattern_properties {
            schemas.extend(pattern.matches(name, budget)?.then_some(*id));
        }
        Ok(schemas)
    }
}
