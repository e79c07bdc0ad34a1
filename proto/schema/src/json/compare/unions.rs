//! Comparing with a reader's `anyOf` or `oneOf`.

use super::{Comparison, Written};
use crate::budget::{Outcome, STEP_COST, ensure};
use crate::json::NodeId;

const NARROWED: &str = "SUM_TYPE_NARROWED: no alternative of the reader accepts the writer's values";
const OVERLAP: &str =
    "COMBINED_TYPE_CHANGED: a value of the writer may match several alternatives of the reader's oneOf";

#[derive(Clone, Copy)]
struct Union {
    id: NodeId,
    is_exclusive: bool,
    /// Whether branches that only look different count as disjoint. False within a writer's `anyOf`, whose branches may overlap.
    is_lenient: bool,
}

impl<'a> Comparison<'a> {
    pub(super) fn read_union(
        &self,
        id: NodeId,
        branches: &[NodeId],
        is_exclusive: bool,
        written: &Written<'a>,
    ) -> Outcome {
        let union = Union {
            id,
            is_exclusive,
            is_lenient: !self.is_exact,
        };
        self.read_branches(union, branches, written)
    }

    /// Checks that the reader's union accepts the writer's values. `branches` are the branches that those values might match.
    fn read_branches(&self, mut union: Union, branches: &[NodeId], written: &Written<'a>) -> Outcome {
        union.is_lenient &= written.unions().all(|(_, is_exclusive)| is_exclusive);
        self.budget.descend(|| {
            let mut failure = None;
            for (old, was_exclusive) in written.unions() {
                match self.read_old_union(union, branches, old, was_exclusive, written) {
                    Ok(()) => return Ok(()),
                    Err(inner) => failure = Some(inner),
                }
            }
            self.read_with_one_branch(union, branches, written)
                .or_else(|whole| {
                    let read_type = |one| self.read_with_one_branch(union, branches, &one);
                    let is_readable = self.accepts_each_value(union.id, written)
                        || (written.types.count_ones() != 1
                            && written.by_type().try_for_each(read_type).is_ok());
                    if is_readable {
                        Ok(())
                    } else {
                        Err(failure.unwrap_or(whole))
                    }
                })
        })
    }

    /// Checks each branch in `old`, the writer's union. A value of one `oneOf` branch matches no other writer branch, so it
    /// cannot match a reader branch that is a subset of another writer branch.
    fn read_old_union(
        &self,
        union: Union,
        branches: &[NodeId],
        old: &[NodeId],
        was_exclusive: bool,
        written: &Written<'a>,
    ) -> Outcome {
        if !(union.is_exclusive && was_exclusive) {
            return self.read_each_branch(union, branches, &vec![None; branches.len()], old, written);
        }
        self.budget.spend(branches.len() * old.len())?;
        let unchanged = Vec::from_iter(
            branches
                .iter()
                .map(|id| old.iter().position(|old| self.is_same(*id, *old))),
        );
        self.read_each_branch(union, branches, &unchanged, old, written)
            .or_else(|failure| {
                // Slow path: for each JSON type, find a writer branch that is a superset of each changed reader branch.
                let mut types = written.by_type();
                let outcome = types.try_for_each(|one| {
                    let search = |at: usize| {
                        starting_at(at, old.len())
                            .find(|index| self.is_covered(branches[at], old[*index], one.types))
                    };
                    let covers =
                        Vec::from_iter((0..branches.len()).map(|at| unchanged[at].or_else(|| search(at))));
                    self.read_each_branch(union, branches, &covers, old, &one)
                });
                outcome.map_err(|_| failure)
            })
    }

    /// Checks each writer branch in `old`. `covers` maps each reader branch to a writer branch that accepts all of its values.
    fn read_each_branch(
        &self,
        union: Union,
        branches: &[NodeId],
        covers: &[Option<usize>],
        old: &[NodeId],
        written: &Written<'a>,
    ) -> Outcome {
        old.iter().enumerate().try_for_each(|(index, id)| {
            self.budget.spend(STEP_COST + branches.len())?;
            let possible = starting_at(index, branches.len())
                .filter(|at| covers[*at].is_none_or(|cover| cover == index));
            let possible = Vec::from_iter(possible.map(|at| branches[at]));
            self.read_branches(union, &possible, &written.branch(*id, self.budget)?)
        })
    }

    fn read_with_one_branch(&self, union: Union, branches: &[NodeId], written: &Written<'a>) -> Outcome {
        if written.types == 0 {
            return Ok(());
        }
        self.budget.spend(branches.len() * written.parts.len())?;
        let is_unchanged = |id: &NodeId| written.parts.iter().any(|part| self.is_same(*id, *part));
        let chosen = match branches.iter().position(is_unchanged) {
            Some(at) => at,
            None => {
                let attempts = branches
                    .iter()
                    .enumerate()
                    .map(|(at, id)| self.can_read(*id, written).map(|()| at));
                self.budget.first_success(attempts, NARROWED)?
            }
        };
        let is_apart = |(at, id): (usize, &NodeId)| {
            at == chosen
                || if union.is_lenient {
                    self.looks_different(*id, written)
                } else {
                    self.is_disjoint(*id, written)
                }
        };
        ensure(
            !union.is_exclusive || branches.iter().enumerate().all(is_apart),
            OVERLAP,
        )
    }
}

/// All indexes below `length`, wrapping around from `first`. A branch usually has the same index in both schemas.
fn starting_at(first: usize, length: usize) -> impl Iterator<Item = usize> {
    (0..length).map(move |step| (first + step) % length)
}
