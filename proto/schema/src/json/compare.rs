//! JSON Schema compatibility: decides structurally whether a reader accepts every value that a writer allows.
//!
//! As in Confluent's registry, a property may become required if it has a default or no schema, a list cannot become a tuple,
//! `oneOf` counts as `anyOf`, and the schemas of `if`, `contains` and `propertyNames` are not compared.

use super::{
    ALL_TYPES, ANY_NODE, ARRAY, BOOLEAN, Bound, NULL, NUMBER, Node, NodeId, OBJECT, STRING, Schema,
    TypeConstraints, Types, is_multiple,
};
use crate::Policy;
use crate::budget::{Budget, Memo, Outcome, STEP_COST, WithPath, ensure, mismatch};

#[derive(Clone, Copy)]
struct Comparison<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    /// Reader and writer are swapped, as they are inside `not`.
    is_reversed: bool,
    policy: Policy,
    budget: &'a Budget,
    memo: &'a Memo<(NodeId, NodeId, Types, bool)>,
}

pub fn compare(reader: &Schema, writer: &Schema, policy: Policy, budget: &Budget) -> Outcome {
    let memo = &Memo::default();
    Comparison {
        reader,
        writer,
        is_reversed: false,
        policy,
        budget,
        memo,
    }
    .can_read(reader.root, writer.root)
}

impl Comparison<'_> {
    fn can_read(&self, reader: NodeId, writer: NodeId) -> Outcome {
        self.can_read_types(reader, writer, ALL_TYPES)
    }

    /// Like [`can_read`](Self::can_read), but considers only the writer's values of `types`.
    fn can_read_types(&self, reader: NodeId, writer: NodeId, types: Types) -> Outcome {
        self.memo
            .compare((reader, writer, types, self.is_reversed), self.budget, || {
                self.compare_nodes(reader, writer, types)
            })
    }

    fn compare_nodes(&self, reader: NodeId, writer: NodeId, types: Types) -> Outcome {
        const NARROWED: &str = "SUM_TYPE_NARROWED: no alternative of the reader accepts the writer's values";
        let by_reader = |reader: &NodeId| self.can_read_types(*reader, writer, types);
        let of_writer = |writer: &NodeId| self.can_read_types(reader, *writer, types);
        match (&self.reader.nodes[reader], &self.writer.nodes[writer]) {
            (Node::Any, _) | (_, Node::Never) | (Node::Conditional(_), Node::Conditional(_)) => Ok(()),
            (_, Node::All(parts)) if parts.len() == 1 => of_writer(&parts[0]),
            (Node::All(parts) | Node::Siblings(parts), _) => parts.iter().try_for_each(by_reader),
            (_, Node::AnyOf(branches) | Node::OneOf(branches)) => branches.iter().try_for_each(of_writer),
            (Node::AnyOf(branches) | Node::OneOf(branches), written) => match written {
                Node::All(parts) | Node::Siblings(parts) => self.budget.first_success(
                    branches.iter().map(by_reader).chain(parts.iter().map(of_writer)),
                    NARROWED,
                ),
                Node::TypeConstraints(typed) if types == ALL_TYPES => {
                    [NULL, BOOLEAN, NUMBER, STRING, ARRAY, OBJECT]
                        .into_iter()
                        .filter(|one| typed.intended_types & one != 0)
                        .try_for_each(|one| self.can_read_types(reader, writer, one))
                }
                _ => self
                    .budget
                    .first_success(branches.iter().map(by_reader), NARROWED),
            },
            (_, Node::All(parts) | Node::Siblings(parts)) => self.budget.first_success(
                parts.iter().map(of_writer),
                "PRODUCT_TYPE_EXTENDED: the reader adds a constraint",
            ),
            (Node::Not(reader), Node::Not(writer)) => {
                let reversed = Self {
                    reader: self.writer,
                    writer: self.reader,
                    is_reversed: !self.is_reversed,
                    ..*self
                };
                ensure(
                    reversed.can_read(*writer, *reader).is_ok(),
                    "NOT_TYPE_EXTENDED: the reader excludes more",
                )
                .at("not")
            }
            (Node::Values(allowed), Node::Values(written)) => written.iter().try_for_each(|value| {
                self.budget.spend(STEP_COST + value.len())?;
                ensure(
                    allowed.contains(value),
                    format_args!("ENUM_ARRAY_NARROWED: the reader lacks {value:.100}"),
                )
                .at("enum")
            }),
            (Node::TypeConstraints(reader), Node::TypeConstraints(writer)) => {
                self.compare_type_constraints(reader, writer, types & writer.intended_types)
            }
            (Node::Never, _) => Err(mismatch("TYPE_NARROWED: the reader allows no value")),
            _ => Err(mismatch(
                "TYPE_CHANGED: the reader has a constraint that the writer lacks",
            )),
        }
    }

    fn compare_type_constraints(
        &self,
        reader: &TypeConstraints,
        writer: &TypeConstraints,
        types: Types,
    ) -> Outcome {
        ensure(
            types & !reader.intended_types == 0,
            "TYPE_CHANGED: the reader does not accept the writer's type",
        )?;
        for bound in reader.bounds.iter().filter(|bound| bound.types & types != 0) {
            ensure_not_stricter(
                writer.bounds.iter().any(|written| bound_implies(written, bound)),
                bound.keyword,
            )?;
        }
        if let Some(factor) = reader.multiple_of.filter(|_| types & NUMBER != 0) {
            ensure_not_stricter(
                writer
                    .multiple_of
                    .is_some_and(|written| is_multiple(written, factor)),
                "multipleOf",
            )?;
        }
        if let Some(pattern) = reader.pattern.as_ref().filter(|_| types & STRING != 0) {
            self.budget.spend(pattern.text.len())?;
            ensure_not_stricter(
                writer
                    .pattern
                    .as_ref()
                    .is_some_and(|written| written.text == pattern.text),
                "pattern",
            )?;
        }
        if types & ARRAY != 0 {
            self.compare_arrays(reader, writer)?;
        }
        if types & OBJECT != 0 {
            self.compare_requirements(reader, writer)?;
            self.compare_properties(reader, writer)?;
        }
        Ok(())
    }

    fn compare_arrays(&self, reader: &TypeConstraints, writer: &TypeConstraints) -> Outcome {
        ensure_not_stricter(writer.unique_items || !reader.unique_items, "uniqueItems")?;
        ensure_not_stricter(reader.min_contains <= writer.min_contains, "minContains")?;
        ensure_not_stricter(
            reader.max_contains.unwrap_or(f64::MAX) >= writer.max_contains.unwrap_or(f64::MAX),
            "maxContains",
        )?;
        let rest = |typed: &TypeConstraints| typed.items.or(typed.unevaluated_items).unwrap_or(ANY_NODE);
        for index in 0..reader.prefix_items.len().max(writer.prefix_items.len()) {
            let item =
                |typed: &TypeConstraints| typed.prefix_items.get(index).copied().unwrap_or(rest(typed));
            let written = if writer.prefix_items.is_empty() && writer.items.is_some() {
                ANY_NODE
            } else {
                item(writer)
            };
            self.can_read(item(reader), written).at(index).at("items")?;
        }
        self.can_read(rest(reader), rest(writer)).at("items")
    }

    fn compare_requirements(&self, reader: &TypeConstraints, writer: &TypeConstraints) -> Outcome {
        for name in &reader.required {
            self.budget.spend(STEP_COST + name.len())?;
            let is_present = writer.required.contains(name)
                || reader.defaults.contains(name)
                || !reader.properties.contains_key(name);
            ensure(
                is_present,
                "REQUIRED_ATTRIBUTE_ADDED: the writer may omit a property that has no default",
            )
            .at(name)?;
        }
        for pair in &reader.dependent_required {
            self.budget.spend(STEP_COST + pair.0.len() + pair.1.len())?;
            ensure_not_stricter(writer.dependent_required.contains(pair), "dependencies")?;
        }
        reader.dependent_schemas.iter().try_for_each(|(name, id)| {
            self.can_read(
                *id,
                writer.dependent_schemas.get(name).copied().unwrap_or(ANY_NODE),
            )
            .at(name)
            .at("dependencies")
        })
    }

    fn compare_properties(&self, reader: &TypeConstraints, writer: &TypeConstraints) -> Outcome {
        let is_strict = self.policy == Policy::Strict;
        let rest = |typed: &TypeConstraints| {
            typed
                .additional_properties
                .or(typed.unevaluated_properties)
                .unwrap_or(ANY_NODE)
        };
        for name in reader.properties.keys().chain(writer.properties.keys()) {
            let find = |typed: &TypeConstraints| {
                typed
                    .property_schemas(name, self.budget)
                    .map(|schemas| schemas.first().copied())
            };
            let outcome = match (find(reader)?, find(writer)?) {
                (Some(read), Some(written)) => self.can_read(read, written),
                (Some(read), None) if is_strict => ensure(
                    self.can_read(read, rest(writer)).is_ok(),
                    "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL: the writer's additionalProperties allows other values",
                ),
                (None, Some(written)) if is_strict => ensure(
                    self.can_read(rest(reader), written).is_ok(),
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL: the reader's additionalProperties rejects the value",
                ),
                _ => Ok(()),
            };
            outcome.at(name)?;
        }
        let is_map = |schema: &Schema, typed| !matches!(schema.nodes[rest(typed)], Node::Any | Node::Never);
        if is_strict || (is_map(self.reader, reader) && is_map(self.writer, writer)) {
            self.can_read(rest(reader), rest(writer))
                .at("additionalProperties")?;
        }
        Ok(())
    }
}

fn ensure_not_stricter(holds: bool, keyword: &str) -> Outcome {
    ensure(holds, "TYPE_NARROWED: the reader's constraint is new or stricter").at(keyword)
}

fn bound_implies(written: &Bound, read: &Bound) -> bool {
    (written.types, written.is_upper) == (read.types, read.is_upper)
        && (read.admits(written.limit) || (written.is_exclusive && written.limit == read.limit))
}
