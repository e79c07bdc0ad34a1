//! Comparing types, and the keywords for numbers, strings and arrays.

use super::objects::Evaluators;
use super::{Comparison, Written};
use crate::budget::{Outcome, STEP_COST, WithPath, ensure};
use crate::json::{ARRAY, Bound, NUMBER, NodeId, OBJECT, STRING, TypeConstraints};

impl<'a> Comparison<'a> {
    pub(super) fn read_type_constraints(
        &self,
        reader: &'a TypeConstraints,
        written: &Written<'a>,
    ) -> Outcome {
        let types = written.types;
        ensure(
            types & !reader.types == 0,
            "TYPE_CHANGED: the reader does not accept the writer's type",
        )?;
        for bound in reader.bounds.iter().filter(|bound| bound.types & types != 0) {
            self.budget.spend(bound.limit.digit_count())?;
            let mut old = written.typed().flat_map(|old| &old.bounds);
            ensure_not_stricter(old.any(|old| implies(old, bound)), bound.keyword)?;
        }
        if let Some(factor) = reader.multiple_of.as_ref().filter(|_| types & NUMBER != 0) {
            let mut old = written.typed().filter_map(|old| old.multiple_of.as_ref());
            ensure_not_stricter(
                old.any(|old| old.is_multiple_of(factor, self.budget).unwrap_or(false)),
                "multipleOf",
            )?;
        }
        if let Some(pattern) = reader.pattern.as_ref().filter(|_| types & STRING != 0) {
            self.budget.spend(pattern.text.len())?;
            let mut old = written.typed().filter_map(|old| old.pattern.as_ref());
            ensure_not_stricter(old.any(|old| old.text == pattern.text), "pattern")?;
        }
        if let Some(format) = reader.format.filter(|_| types & STRING != 0) {
            let mut old = written.typed().filter_map(|old| old.format);
            ensure_not_stricter(old.any(|old| format.includes(old)), "format")?;
        }
        if types & ARRAY != 0 {
            ensure_not_stricter(
                !reader.unique_items || written.typed().any(|old| old.unique_items),
                "uniqueItems",
            )?;
            self.read_contains(reader, written)?;
            self.read_items(reader, written).at("items")?;
        }
        if types & OBJECT != 0 {
            self.read_object(reader, &written.of_types(OBJECT))?;
        }
        Ok(())
    }

    fn read_contains(&self, reader: &TypeConstraints, written: &Written<'a>) -> Outcome {
        let Some(contains) = reader.contains else {
            return Ok(());
        };
        let old = || written.typed().filter_map(|old| Some((old, old.contains?)));
        let least = reader.least_contained();
        let has_enough = |(old, id): (&TypeConstraints, NodeId)| {
            old.least_contained() >= least && self.exact().can_read_member(contains, &[id]).is_ok()
        };
        ensure_not_stricter(!least.is_positive() || old().any(has_enough), "contains")?;
        let has_few = |(old, id): (&TypeConstraints, NodeId)| {
            old.max_contains.is_some()
                && old.max_contains <= reader.max_contains
                && self.reversed().can_read_member(id, &[contains]).is_ok()
        };
        ensure_not_stricter(reader.max_contains.is_none() || old().any(has_few), "maxContains")
    }

    fn read_items(&self, reader: &TypeConstraints, written: &Written<'a>) -> Outcome {
        // The writer's `unevaluatedItems` applies from the first position that no other keyword can evaluate.
        let mut unevaluated = Vec::new();
        for old in written
            .typed()
            .filter(|old| old.items.is_none() && old.contains.is_none())
        {
            if let Some(id) = old.unevaluated_items {
                let others = Evaluators::of(self.writer.schema, old, self.budget)?;
                let first = others.all().map(|other| {
                    match other.items.or(other.contains).or(other.unevaluated_items) {
                        Some(_) => usize::MAX,
                        None => other.prefix_items.len(),
                    }
                });
                unevaluated.push((first.fold(old.prefix_items.len(), usize::max), id));
            }
        }
        let others = Evaluators::of(self.reader.schema, reader, self.budget)?;
        let evaluated = others.certain.iter().map(|other| match other.items {
            Some(_) => usize::MAX,
            None => other.prefix_items.len(),
        });
        let evaluated = evaluated.max().unwrap_or(0);
        let longest = written
            .typed()
            .map(|old| old.prefix_items.len())
            .fold(reader.prefix_items.len(), usize::max);
        // The last index represents all later array items, which have the same schema.
        for index in 0..=longest {
            self.budget.spend(STEP_COST + written.cost())?;
            let item = |typed: &TypeConstraints| typed.prefix_items.get(index).copied().or(typed.items);
            let is_evaluated = index < evaluated && (index < longest || evaluated == usize::MAX);
            let Some(read) = item(reader).or(reader.unevaluated_items.filter(|_| !is_evaluated)) else {
                continue;
            };
            let rest = unevaluated
                .iter()
                .filter(|(first, _)| *first <= index)
                .map(|(_, id)| *id);
            let outcome = self.can_read_member(
                read,
                &Vec::from_iter(written.typed().filter_map(item).chain(rest)),
            );
            if index < longest {
                outcome.at(index)
            } else {
                outcome
            }?;
        }
        Ok(())
    }
}

pub fn ensure_not_stricter(holds: bool, keyword: &str) -> Outcome {
    ensure(holds, "TYPE_NARROWED: the reader's constraint is new or stricter").at(keyword)
}

fn implies(written: &Bound, read: &Bound) -> bool {
    (written.types, written.is_upper) == (read.types, read.is_upper)
        && (read.admits(&written.limit) || (written.is_exclusive && written.limit == read.limit))
}
