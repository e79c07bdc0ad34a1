//! Comparing the keywords for objects.

use std::collections::BTreeSet;

use super::typed::ensure_not_stricter;
use super::{Comparison, Side, Written};
use crate::Policy;
use crate::budget::{Budget, Outcome, STEP_COST, WithPath, ensure};
use crate::json::{ANY_NODE, Node, NodeId, Pattern, STRING, Schema, TypeConstraints};

/// The sibling subschemas of an `unevaluatedProperties` or `unevaluatedItems`. That keyword skips the members they evaluate.
#[derive(Default)]
pub struct Evaluators<'a> {
    /// The subschemas that apply to every value.
    pub certain: Vec<&'a TypeConstraints>,
    /// The subschemas that apply only to some values.
    possible: Vec<&'a TypeConstraints>,
    /// The unions and conditionals that decide which subschemas in `possible` apply.
    choices: Vec<NodeId>,
    /// Whether some subschemas in `possible` are conditional on `dependentSchemas`.
    has_dependents: bool,
}

impl<'a> Evaluators<'a> {
    pub fn of(schema: &'a Schema, typed: &TypeConstraints, budget: &Budget) -> Outcome<Self> {
        let mut found = Self::default();
        if typed.unevaluated_items.or(typed.unevaluated_properties).is_none() {
            return Ok(found);
        }
        let mut pending = Vec::from_iter(typed.siblings.iter().map(|id| (*id, true)));
        pending.extend(typed.dependent_schemas.values().map(|id| (*id, false)));
        found.has_dependents = !typed.dependent_schemas.is_empty();
        let mut seen = BTreeSet::new();
        while let Some((id, is_certain)) = pending.pop() {
            budget.spend(STEP_COST)?;
            if !seen.insert((id, is_certain)) {
                continue;
            }
            let optional = match &schema.nodes[id] {
                Node::All(parts) | Node::Siblings(parts) => {
                    pending.extend(parts.iter().map(|part| (*part, is_certain)));
                    continue;
                }
                Node::TypeConstraints(inner) => {
                    if is_certain {
                        &mut found.certain
                    } else {
                        &mut found.possible
                    }
                    .push(inner);
                    found.has_dependents |= is_certain && !inner.dependent_schemas.is_empty();
                    pending.extend(inner.dependent_schemas.values().map(|id| (*id, false)));
                    continue;
                }
                Node::AnyOf(branches) | Node::OneOf(branches) => &branches[..],
                Node::Conditional(parts) => &parts[..],
                _ => continue,
            };
            found.choices.extend(is_certain.then_some(id));
            pending.extend(optional.iter().map(|part| (*part, false)));
        }
        Ok(found)
    }

    pub fn all(&self) -> impl Iterator<Item = &'a TypeConstraints> {
        self.certain.iter().chain(&self.possible).copied()
    }
}

impl TypeConstraints {
    pub(super) fn schemas_with_additional(&self, name: &str, budget: &Budget) -> Outcome<Vec<NodeId>> {
        let mut schemas = self.property_schemas(name, budget)?;
        schemas.extend(self.additional_properties.filter(|_| schemas.is_empty()));
        Ok(schemas)
    }

    /// The schema for properties that no other keyword covers: `additionalProperties`, or else `unevaluatedProperties`.
    fn rest(&self) -> Option<NodeId> {
        self.additional_properties.or(self.unevaluated_properties)
    }
}

fn any_evaluates<'a>(
    mut all: impl Iterator<Item = &'a TypeConstraints>,
    name: &str,
    budget: &Budget,
) -> bool {
    all.any(|typed| {
        typed
            .property_schemas(name, budget)
            .is_ok_and(|schemas| !schemas.is_empty())
            || typed.rest().is_some()
    })
}

impl<'a> Comparison<'a> {
    pub(super) fn read_object(&self, reader: &'a TypeConstraints, written: &Written<'a>) -> Outcome {
        self.read_requirements(reader, written)?;
        let others = Evaluators::of(self.reader.schema, reader, self.budget)?;
        let mut names = BTreeSet::from_iter(reader.properties.keys());
        if reader.rest().is_some() || !reader.pattern_properties.is_empty() {
            for old in written.typed() {
                for typed in Evaluators::of(self.writer.schema, old, self.budget)?
                    .all()
                    .chain([old])
                {
                    self.budget.spend(STEP_COST * typed.properties.len())?;
                    names.extend(typed.properties.keys());
                }
            }
        }
        for name in names {
            self.read_property(reader, &others, written, name).at(name)?;
        }
        for (pattern, id) in &reader.pattern_properties {
            self.read_undeclared(*id, Some(pattern), &[], written)
                .at(&pattern.text)
                .at("patternProperties")?;
        }
        let mut exempt = vec![reader];
        if reader.additional_properties.is_none() {
            exempt.extend(&others.certain);
        }
        match reader.rest() {
            Some(rest) if exempt[1..].iter().all(|other| other.rest().is_none()) => self
                .read_undeclared(rest, None, &exempt, written)
                .at("additionalProperties"),
            _ => Ok(()),
        }
    }

    fn read_requirements(&self, reader: &TypeConstraints, written: &Written<'a>) -> Outcome {
        for name in &reader.required {
            self.budget.spend(STEP_COST + name.len() + written.cost())?;
            ensure(
                written.requires(name) || (!self.is_exact && reader.defaults.contains(name)),
                "REQUIRED_ATTRIBUTE_ADDED: the writer may omit a property that has no default",
            )
            .at(name)?;
        }
        let is_absent = |name| Outcome::Ok(self.written(&self.written_property(written, name)?)?.types == 0);
        for pair in &reader.dependent_required {
            self.budget
                .spend(STEP_COST + pair.0.len() + pair.1.len() + written.cost())?;
            let is_kept = written.typed().any(|old| old.dependent_required.contains(pair));
            ensure_not_stricter(
                is_kept || written.requires(&pair.1) || is_absent(&pair.0)?,
                "dependencies",
            )?;
        }
        for (name, id) in &reader.dependent_schemas {
            if !is_absent(name)? {
                let old = Vec::from_iter(
                    written
                        .typed()
                        .filter_map(|old| old.dependent_schemas.get(name).copied()),
                );
                self.can_read(*id, &written.clone().and(&old, self.budget)?)
                    .at(name)
                    .at("dependencies")?;
            }
        }
        if let Some(id) = reader.property_names {
            let old = Vec::from_iter(written.typed().filter_map(|old| old.property_names));
            let outcome = self.can_read(id, &self.written(&old)?.of_types(STRING));
            if !written.typed().any(|old| self.has_only_names(old, id)) {
                outcome.at("propertyNames")?;
            }
        }
        Ok(())
    }

    /// Whether the writer's object is closed, and the reader's node accepts the name of each property.
    fn has_only_names(&self, old: &TypeConstraints, reader: NodeId) -> bool {
        let is_accepted = |name: &String| {
            let name = serde_json::Value::from(name.as_str()).to_string();
            matches!(
                self.written(&[]).and_then(|any| self.judge(&name, reader, &any)),
                Ok(Some(true))
            )
        };
        old.additional_properties
            .is_some_and(|id| matches!(self.writer.schema.nodes[id], Node::Never))
            && old.pattern_properties.is_empty()
            && old.properties.keys().all(is_accepted)
    }

    /// The writer's schemas that a property's value always matches.
    pub(super) fn written_property(&self, written: &Written<'a>, name: &str) -> Outcome<Vec<NodeId>> {
        self.budget.spend(written.cost())?;
        let mut all = Vec::new();
        for old in written.typed() {
            let schemas = old.schemas_with_additional(name, self.budget)?;
            if schemas.is_empty()
                && !any_evaluates(
                    Evaluators::of(self.writer.schema, old, self.budget)?.all(),
                    name,
                    self.budget,
                )
            {
                all.extend(old.unevaluated_properties);
            }
            all.extend(schemas);
        }
        Ok(all)
    }

    fn read_property(
        &self,
        reader: &TypeConstraints,
        others: &Evaluators<'a>,
        written: &Written<'a>,
        name: &str,
    ) -> Outcome {
        let mut old = self.written_property(written, name)?;
        let read = reader.property_schemas(name, self.budget)?;
        let declares = |old: &TypeConstraints| {
            old.property_schemas(name, self.budget)
                .is_ok_and(|ids| !ids.is_empty())
        };
        let was_declared = written.typed().any(declares);
        if was_declared && !read.is_empty() {
            return read.into_iter().try_for_each(|id| self.can_read_member(id, &old));
        }
        if self.policy == Policy::Lenient {
            return Ok(());
        }
        if !read.is_empty() {
            return ensure(
                read.into_iter().all(|id| self.can_read_member(id, &old).is_ok()),
                "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL: the writer's additionalProperties allows other values",
            );
        }
        let Some(rest) = reader.rest() else {
            return Ok(());
        };
        if reader.additional_properties.is_none() {
            if any_evaluates(others.certain.iter().copied(), name, self.budget) {
                return Ok(());
            }
            // If both schemas have the same unions and conditionals, a property unevaluated in the reader is so
            // in the writer too.
            for typed in written
                .typed()
                .filter(|typed| typed.additional_properties.is_none() && !declares(typed))
            {
                let before = Evaluators::of(self.writer.schema, typed, self.budget)?;
                self.budget.spend(before.choices.len() * others.choices.len())?;
                let is_kept = |old: &NodeId| others.choices.iter().any(|id| self.is_same(*id, *old));
                if !before.has_dependents
                    && before.choices.iter().all(is_kept)
                    && !any_evaluates(before.certain.into_iter(), name, self.budget)
                {
                    old.extend(typed.unevaluated_properties);
                }
            }
        }
        ensure(
            self.can_read_member(rest, &old).is_ok(),
            "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL: the reader's additionalProperties rejects the value",
        )
    }

    /// Compares the properties that the writer does not list, whose names match `pattern` and none of the patterns of `exempt`.
    fn read_undeclared(
        &self,
        reader: NodeId,
        pattern: Option<&Pattern>,
        exempt: &[&TypeConstraints],
        written: &Written<'a>,
    ) -> Outcome {
        let is_same = |old: &Pattern, new: &Pattern| {
            self.budget
                .spend(STEP_COST + old.text.len() + new.text.len())
                .is_ok()
                && old.text == new.text
        };
        let can_apply = |old: &Pattern| {
            let mut exempt = exempt.iter().flat_map(|typed| &typed.pattern_properties);
            !exempt.any(|(new, _)| is_same(old, new)) && pattern.is_none_or(|pattern| !pattern.excludes(old))
        };
        let is_map = |side: Side<'_>, id: NodeId| !matches!(side.schema.nodes[id], Node::Any | Node::Never);
        let read_part = |old: &'a TypeConstraints| {
            let kept = old
                .pattern_properties
                .iter()
                .find(|(old, _)| pattern.is_some_and(|new| is_same(old, new)));
            if let Some((_, id)) = kept {
                return self.can_read_member(reader, &[*id]);
            }
            let rest = old.rest().unwrap_or(ANY_NODE);
            if self.policy == Policy::Lenient {
                let are_maps = pattern.is_none() && is_map(self.reader, reader) && is_map(self.writer, rest);
                return if are_maps {
                    self.can_read_member(reader, &[rest])
                } else {
                    Ok(())
                };
            }
            // An undeclared property matches a `patternProperties` schema, or a schema for additional or unevaluated properties.
            let mut sources = vec![old];
            if old.additional_properties.is_none() {
                sources.extend(Evaluators::of(self.writer.schema, old, self.budget)?.all());
            }
            let patterns = sources.iter().flat_map(|typed| &typed.pattern_properties);
            let patterned = patterns.filter(|(old, _)| can_apply(old)).map(|(_, id)| *id);
            let mut ids = patterned
                .chain(sources[1..].iter().filter_map(|typed| typed.rest()))
                .chain([rest]);
            ids.try_for_each(|id| self.can_read_member(reader, &[id]))
        };
        let mut failure = None;
        for old in written.typed() {
            match read_part(old) {
                Ok(()) => return Ok(()),
                Err(inner) => failure = Some(inner),
            }
        }
        failure.map_or_else(|| self.can_read_member(reader, &[]), Err)
    }
}
