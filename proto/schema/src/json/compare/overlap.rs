//! Deciding that a subschema of the reader accepts none of the writer's values, for `oneOf`, `not` and `if`.
//!
//! Confluent lets a `oneOf` gain any branch. Its usual branches are open objects, which always overlap in theory. So for `oneOf` it
//! is enough that a branch looks different: it requires a property that the writer does not declare, rejects the values of one that
//! the writer declares, or has another pattern or format.

use super::{Comparison, Written};
use crate::budget::{Outcome, STEP_COST, ensure};
use crate::json::{Bound, Node, NodeId, OBJECT, STRING, TypeConstraints};

/// How many levels of properties are searched for a difference.
const PROPERTY_LEVELS: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Search {
    is_lenient: bool,
    levels: usize,
}

impl Search {
    /// Whether the search has not yet descended into a property. `not` is examined only then, because it starts a new search,
    /// which would never end in the properties of a recursive schema.
    fn is_at_start(self) -> bool {
        self.levels == PROPERTY_LEVELS
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn is_disjoint(&self, reader: NodeId, written: &Written<'a>) -> bool {
        self.rejects(
            reader,
            written,
            Search {
                is_lenient: false,
                levels: PROPERTY_LEVELS,
            },
        )
    }

    pub(super) fn looks_different(&self, reader: NodeId, written: &Written<'a>) -> bool {
        self.rejects(
            reader,
            written,
            Search {
                is_lenient: true,
                levels: PROPERTY_LEVELS,
            },
        )
    }

    fn rejects(&self, reader: NodeId, written: &Written<'a>, search: Search) -> bool {
        let answer = || {
            let is_rejected = self.rejects_by_reader(reader, written, search)?
                || self.rejects_by_writer(reader, written, search);
            ensure(is_rejected, "")
        };
        written.types == 0 || self.ask(reader, written, Some(search), answer).is_ok()
    }

    fn rejects_by_reader(&self, reader: NodeId, written: &Written<'a>, search: Search) -> Outcome<bool> {
        let rejects = |id: &NodeId| self.rejects(*id, written, search);
        Ok(match &self.reader.schema.nodes[reader] {
            Node::Any => false,
            Node::Never => true,
            Node::All(parts) | Node::Siblings(parts) => parts.iter().any(rejects),
            Node::AnyOf(branches) | Node::OneOf(branches) => branches.iter().all(rejects),
            Node::Conditional([_, branches @ ..]) => branches.iter().all(rejects),
            Node::Not(excluded) => search.is_at_start() && self.exact().can_read(*excluded, written).is_ok(),
            Node::Values(allowed) => {
                self.budget
                    .spend(allowed.iter().map(|text| STEP_COST + text.len()).sum())?;
                written.values().is_some_and(|values| values.is_disjoint(allowed))
                    || allowed
                        .iter()
                        .all(|text| matches!(self.judge(text, reader, written), Ok(None)))
            }
            Node::TypeConstraints(typed) => written.of_types(typed.types).by_type().all(|one| {
                let mut bounds = one
                    .typed()
                    .flat_map(|old| &old.bounds)
                    .filter(|old| old.types & one.types != 0);
                bounds.any(|old| typed.bounds.iter().any(|bound| contradicts(bound, old)))
                    || (one.types == STRING && self.rejects_strings(typed, &one, search).unwrap_or(false))
                    || (one.types == OBJECT && self.rejects_objects(typed, &one, search).unwrap_or(false))
            }),
        })
    }

    fn rejects_by_writer(&self, reader: NodeId, written: &Written<'a>, search: Search) -> bool {
        let is_rejected = |text: &String| {
            self.judge(text, reader, written)
                .is_ok_and(|verdict| verdict != Some(true))
        };
        let rejects = |id: &NodeId| {
            written
                .branch(*id, self.budget)
                .is_ok_and(|branch| self.rejects(reader, &branch, search))
        };
        let is_excluded =
            |node: &Node| matches!(node, Node::Not(id) if self.is_covered(reader, *id, written.types));
        written
            .values()
            .is_some_and(|values| values.iter().all(is_rejected))
            || (search.is_at_start() && written.nodes().any(is_excluded))
            || written.unions().any(|(branches, _)| branches.iter().all(rejects))
    }

    fn rejects_strings(
        &self,
        reader: &TypeConstraints,
        written: &Written<'a>,
        search: Search,
    ) -> Outcome<bool> {
        let mut is_constrained = false;
        let mut is_shared = false;
        for old in written.typed() {
            if let (Some(pattern), Some(old)) = (&reader.pattern, &old.pattern) {
                self.budget.spend(pattern.text.len() + old.text.len())?;
                if pattern.excludes(old) {
                    return Ok(true);
                }
            }
            is_constrained |= old.pattern.is_some() || old.format.is_some();
            is_shared |= string_rules(old) == string_rules(reader);
        }
        Ok(search.is_lenient && is_constrained && !is_shared && string_rules(reader) != (None, None))
    }

    fn rejects_objects(
        &self,
        reader: &TypeConstraints,
        written: &Written<'a>,
        search: Search,
    ) -> Outcome<bool> {
        let Some(levels) = search.levels.checked_sub(1) else {
            return Ok(false);
        };
        let has_properties = written.typed().any(|old| !old.properties.is_empty());
        let required = reader
            .required
            .iter()
            .chain(written.typed().flat_map(|old| &old.required));
        let declared = written
            .typed()
            .filter(|_| search.is_lenient)
            .flat_map(|old| old.properties.keys());
        for (name, is_required) in required
            .map(|name| (name, true))
            .chain(declared.map(|name| (name, false)))
        {
            let member = self.written(&self.written_property(written, name)?)?;
            let is_declared =
                || written.requires(name) || written.typed().any(|old| old.properties.contains_key(name));
            let differs = if member.types == 0 {
                is_required
            } else {
                let read = reader.schemas_with_additional(name, self.budget)?;
                read.into_iter()
                    .any(|id| self.rejects(id, &member, Search { levels, ..search }))
            };
            if differs || (search.is_lenient && has_properties && !is_declared()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn string_rules(typed: &TypeConstraints) -> (Option<&str>, Option<&str>) {
    (
        typed.pattern.as_ref().map(|pattern| &*pattern.text),
        typed.format.map(|format| format.name),
    )
}

fn contradicts(one: &Bound, other: &Bound) -> bool {
    one.types == other.types
        && one.is_upper != other.is_upper
        && !(one.admits(&other.limit) && other.admits(&one.limit))
}
