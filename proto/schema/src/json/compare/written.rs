//! The set of values that the writer's schema allows at one position in a document.

use std::collections::BTreeSet;

use crate::budget::{Budget, Outcome, STEP_COST};
use crate::json::{ALL_TYPES, Node, NodeId, Schema, TypeConstraints, Types};

/// The values of `types` that match all subschemas in `parts`. Omitting a subschema only widens the set, so it is always safe.
#[derive(Clone)]
pub struct Written<'a> {
    schema: &'a Schema,
    pub parts: BTreeSet<NodeId>,
    pub types: Types,
}

impl<'a> Written<'a> {
    pub fn new(schema: &'a Schema, ids: &[NodeId], budget: &Budget) -> Outcome<Self> {
        let any = Self {
            schema,
            parts: BTreeSet::new(),
            types: ALL_TYPES,
        };
        any.and(ids, budget)
    }

    /// Narrows the set to values that also match the subschemas `ids`, including their `allOf` parts and `$ref` targets.
    pub fn and(mut self, ids: &[NodeId], budget: &Budget) -> Outcome<Self> {
        let mut pending = ids.to_vec();
        while let Some(id) = pending.pop() {
            budget.spend(STEP_COST)?;
            if self.parts.insert(id) {
                match &self.schema.nodes[id] {
                    Node::Never => self.types = 0,
                    Node::All(parts) | Node::Siblings(parts) => pending.extend(parts),
                    Node::TypeConstraints(typed) => self.types &= typed.types,
                    _ => {}
                }
            }
        }
        Ok(self)
    }

    /// Narrows the set to one branch of a union. Drops the constraints of other unions, to avoid a combinatorial explosion.
    pub fn branch(&self, id: NodeId, budget: &Budget) -> Outcome<Self> {
        budget.spend(self.cost())?;
        let mut rest = self.clone();
        rest.parts
            .retain(|part| !matches!(self.schema.nodes[*part], Node::AnyOf(_) | Node::OneOf(_)));
        rest.and(&[id], budget)
    }

    pub fn of_types(&self, types: Types) -> Self {
        Self {
            types: self.types & types,
            ..self.clone()
        }
    }

    /// Splits the set of values by JSON type.
    pub fn by_type(&self) -> impl Iterator<Item = Self> {
        (0..Types::BITS)
            .map(|bit| 1 << bit)
            .filter(|one| self.types & one != 0)
            .map(|one| self.of_types(one))
    }

    /// The work budget needed to visit every subschema in `parts`.
    pub fn cost(&self) -> usize {
        8 * self.parts.len()
    }

    pub fn nodes(&self) -> impl Iterator<Item = &'a Node> {
        self.parts.iter().map(|id| &self.schema.nodes[*id])
    }

    pub fn typed(&self) -> impl Iterator<Item = &'a TypeConstraints> {
        self.nodes().filter_map(|node| match node {
            Node::TypeConstraints(typed) => Some(&**typed),
            _ => None,
        })
    }

    /// The branches of each `anyOf` and `oneOf`, and whether it is a `oneOf`.
    pub fn unions(&self) -> impl Iterator<Item = (&'a [NodeId], bool)> {
        self.nodes().filter_map(|node| match node {
            Node::AnyOf(branches) => Some((&branches[..], false)),
            Node::OneOf(branches) => Some((&branches[..], true)),
            _ => None,
        })
    }

    /// The values of the writer's shortest `enum` or `const`, if it has any.
    pub fn values(&self) -> Option<&'a BTreeSet<String>> {
        let lists = self.nodes().filter_map(|node| match node {
            Node::Values(values) => Some(values),
            _ => None,
        });
        lists.min_by_key(|values| values.len())
    }

    pub fn requires(&self, name: &str) -> bool {
        self.typed().any(|typed| typed.required.contains(name))
    }
}
