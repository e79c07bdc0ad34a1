//! JSON Schema compatibility: proves from their structure that a reader accepts every value that a writer allows. What it cannot
//! prove is incompatible.
//!
//! As in Confluent's registry, there are two leniencies: a property may become required if it has a default, and a `oneOf` may gain
//! or widen a branch that only [looks different](overlap) from the others.

mod classes;
mod objects;
mod overlap;
mod typed;
mod unions;
mod written;

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};

use self::classes::{classify, intern};
use self::overlap::Search;
use self::written::Written;
use super::validate::{type_of, validate_node};
use super::{Node, NodeId, Numbers, Schema, Types, charge_parsing};
use crate::Policy;
use crate::budget::{Budget, Memo, Outcome, STEP_COST, WithPath, ensure, mismatch};

/// Recursion limit. It is high because a path through a recursive schema can visit most definitions, at several levels each.
const MAX_DEPTH: usize = 2000;

#[derive(Clone, Copy)]
struct Side<'a> {
    schema: &'a Schema,
    /// Each node's equivalence class. Nodes with the same structure have the same class, in both the reader and the writer.
    classes: &'a [usize],
}

#[derive(Clone, Copy)]
struct Comparison<'a> {
    reader: Side<'a>,
    writer: Side<'a>,
    /// Reader and writer are swapped, as they are inside `not`.
    is_reversed: bool,
    /// Disables Confluent's lenient rules, because the result is a step in another proof.
    is_exact: bool,
    policy: Policy,
    budget: &'a Budget,
    /// The nesting depth of the compared values, in array items and object properties.
    level: usize,
    answers: &'a Answers,
}

#[derive(PartialEq, Eq, Hash)]
struct Question {
    reader: NodeId,
    parts: BTreeSet<NodeId>,
    types: Types,
    is_reversed: bool,
    is_exact: bool,
    /// If set, the question is whether the reader rejects all of the writer's values, instead of whether it accepts them all.
    search: Option<Search>,
}

#[derive(Default)]
struct Answers {
    numbers: RefCell<HashMap<Question, usize>>,
    /// The value nesting depth at which each comparison in progress began, for detecting cycles.
    open: RefCell<HashMap<usize, usize>>,
    memo: Memo<usize>,
}

pub fn compare(reader: &Schema, writer: &Schema, policy: Policy, budget: &Budget) -> Outcome {
    budget.set_max_depth(MAX_DEPTH);
    let [reader_classes, writer_classes] = classify([reader, writer], budget)?;
    Comparison {
        reader: Side {
            schema: reader,
            classes: &reader_classes,
        },
        writer: Side {
            schema: writer,
            classes: &writer_classes,
        },
        is_reversed: false,
        is_exact: false,
        policy,
        budget,
        level: 0,
        answers: &Answers::default(),
    }
    .can_read_member(reader.root, &[writer.root])
}

impl<'a> Comparison<'a> {
    fn exact(&self) -> Self {
        Self {
            is_exact: true,
            policy: Policy::Strict,
            ..*self
        }
    }

    fn reversed(&self) -> Self {
        Self {
            reader: self.writer,
            writer: self.reader,
            is_reversed: !self.is_reversed,
            ..self.exact()
        }
    }

    fn written(&self, ids: &[NodeId]) -> Outcome<Written<'a>> {
        Written::new(self.writer.schema, ids, self.budget)
    }

    fn is_same(&self, reader: NodeId, writer: NodeId) -> bool {
        self.reader.classes[reader] == self.writer.classes[writer]
    }

    /// Runs a comparison, and memoizes the result. If the same comparison recurs while in progress, it is assumed to hold for a
    /// nested value, which is smaller, but fails for the same value.
    fn ask(
        &self,
        reader: NodeId,
        written: &Written<'a>,
        search: Option<Search>,
        answer: impl FnOnce() -> Outcome,
    ) -> Outcome {
        self.budget.spend(4 * written.cost())?;
        let Answers { numbers, open, memo } = self.answers;
        let question = Question {
            reader,
            parts: written.parts.clone(),
            types: written.types,
            is_reversed: self.is_reversed,
            is_exact: self.is_exact,
            search,
        };
        let number = intern(&mut numbers.borrow_mut(), question);
        ensure(
            open.borrow().get(&number) != Some(&self.level),
            "TYPE_CHANGED: a subschema is defined by itself",
        )?;
        memo.compare(number, self.budget, || {
            open.borrow_mut().insert(number, self.level);
            let outcome = answer();
            open.borrow_mut().remove(&number);
            outcome
        })
    }

    /// Compares the schemas of an item or a property, whose values match all of `writers`.
    fn can_read_member(&self, reader: NodeId, writers: &[NodeId]) -> Outcome {
        let inner = Self {
            level: self.level + 1,
            ..*self
        };
        inner.can_read(reader, &self.written(writers)?)
    }

    /// Whether the writer's node accepts every value of `types` that the reader's node does.
    fn is_covered(&self, reader: NodeId, writer: NodeId, types: Types) -> bool {
        let reversed = self.reversed();
        let read = reversed.written(&[reader]);
        read.and_then(|read| reversed.can_read(writer, &read.of_types(types)))
            .is_ok()
    }

    fn can_read(&self, reader: NodeId, written: &Written<'a>) -> Outcome {
        self.budget.spend(written.cost())?;
        if written.types == 0 || written.parts.iter().any(|part| self.is_same(reader, *part)) {
            return Ok(());
        }
        // Follow a `$ref` without using up the depth limit, which large recursive schemas come near.
        let nodes = &self.reader.schema.nodes;
        if let Node::All(parts) = &nodes[reader]
            && let [target] = parts[..]
            && !matches!(nodes[target], Node::All(_))
        {
            return self.can_read(target, written);
        }
        self.ask(reader, written, None, || {
            let direct = match &nodes[reader] {
                Node::Any => return Ok(()),
                Node::All(parts) | Node::Siblings(parts) => {
                    return parts.iter().try_for_each(|part| self.can_read(*part, written));
                }
                Node::AnyOf(branches) => return self.read_union(reader, branches, false, written),
                Node::OneOf(branches) => return self.read_union(reader, branches, true, written),
                Node::Never => Err(mismatch("TYPE_NARROWED: the reader allows no value")),
                Node::Not(excluded) => ensure(
                    self.is_disjoint(*excluded, written),
                    "NOT_TYPE_EXTENDED: the reader excludes more",
                )
                .at("not"),
                Node::Conditional(parts) => self.read_conditional(*parts, written),
                Node::Values(allowed) => self.read_values(allowed, written),
                Node::TypeConstraints(typed) => self.read_type_constraints(typed, written),
            };
            direct.or_else(|failure| {
                if self.accepts_each_value(reader, written) {
                    return Ok(());
                }
                let mut failure = failure;
                for (branches, _) in written.unions() {
                    let read = |id: &NodeId| self.can_read(reader, &written.branch(*id, self.budget)?);
                    match branches.iter().try_for_each(read) {
                        Ok(()) => return Ok(()),
                        Err(inner) if written.typed().next().is_none() => failure = inner,
                        Err(_) => {}
                    }
                }
                Err(failure)
            })
        })
    }

    fn read_values(&self, allowed: &BTreeSet<String>, written: &Written<'a>) -> Outcome {
        let values = written
            .values()
            .ok_or_else(|| mismatch("TYPE_CHANGED: the reader has a constraint that the writer lacks"))?;
        values.iter().try_for_each(|value| {
            self.budget.spend(STEP_COST + value.len())?;
            ensure(
                allowed.contains(value),
                format_args!("ENUM_ARRAY_NARROWED: the reader lacks {value:.100}"),
            )
            .at("enum")
        })
    }

    fn read_conditional(&self, [condition, then, otherwise]: [NodeId; 3], written: &Written<'a>) -> Outcome {
        let mut if_true = written.clone();
        let mut if_false = written.clone();
        for node in written.nodes() {
            if let Node::Conditional([old_condition, old_then, old_otherwise]) = *node
                && self.is_same(condition, old_condition)
            {
                if_true = if_true.and(&[old_condition, old_then], self.budget)?;
                if_false = if_false.and(&[old_otherwise], self.budget)?;
            }
        }
        if !self.is_disjoint(condition, written) {
            self.can_read(then, &if_true).at("then")?;
        }
        let outcome = self.can_read(otherwise, &if_false).at("else");
        outcome.or_else(|failure| self.exact().can_read(condition, written).map_err(|_| failure))
    }

    /// Whether the writer has an `enum` or `const`, and the reader accepts each value of it that the writer can use.
    fn accepts_each_value(&self, reader: NodeId, written: &Written<'a>) -> bool {
        written.values().is_some_and(|values| {
            values.iter().all(|text| {
                self.judge(text, reader, written)
                    .is_ok_and(|verdict| verdict != Some(false))
            })
        })
    }

    /// Returns whether the reader's node accepts a value, or `None` if the writer does not allow it.
    fn judge(&self, text: &str, reader: NodeId, written: &Written<'a>) -> Outcome<Option<bool>> {
        charge_parsing(text.as_bytes(), self.budget)?;
        self.budget.spend(4 * STEP_COST + 8 * text.len())?;
        let mut numbers = Numbers::default();
        let value = numbers.parse(text).map_err(mismatch)?;
        let accepts =
            |side: Side<'_>, id| validate_node(side.schema, id, &value, &numbers, self.budget).is_ok();
        let is_written = type_of(&value, &numbers) & written.types != 0
            && written.parts.iter().all(|part| accepts(self.writer, *part));
        Ok(is_written.then(|| accepts(self.reader, reader)))
    }
}
