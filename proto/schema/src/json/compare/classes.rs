//! Finding the subschemas of two schemas that have the same structure, and so accept the same values. Most of a new version is
//! unchanged, and needs no further comparison.

use std::collections::HashMap;
use std::hash::Hash;

use crate::budget::{Budget, Outcome, STEP_COST};
use crate::json::{Node, NodeId, Schema, TypeConstraints};

/// Returns a number for each node of each schema, which is equal for nodes with the same structure.
pub fn classify(schemas: [&Schema; 2], budget: &Budget) -> Outcome<[Vec<usize>; 2]> {
    let offsets = [0, schemas[0].nodes.len()];
    let mut known = HashMap::new();
    let mut classes = Vec::new();
    let mut edges = Vec::new();
    for (schema, offset) in schemas.into_iter().zip(offsets) {
        for node in &schema.nodes {
            let (keywords, children) = describe(node);
            budget.spend(keywords.len())?;
            classes.push(intern(&mut known, keywords));
            edges.push(Vec::from_iter(children.into_iter().map(|child| offset + child)));
        }
    }
    // Partition refinement: split each equivalence class by the classes of its nodes' children until nothing changes.
    let round_cost = edges.iter().map(|children| STEP_COST + 4 * children.len()).sum();
    let mut count = known.len();
    loop {
        budget.spend(round_cost)?;
        let mut known = HashMap::with_capacity(count);
        let refine = |(class, children): (&usize, &Vec<NodeId>)| {
            intern(
                &mut known,
                (
                    *class,
                    Vec::from_iter(children.iter().map(|child| classes[*child])),
                ),
            )
        };
        classes = classes.iter().zip(&edges).map(refine).collect();
        if known.len() == count {
            let second = classes.split_off(offsets[1]);
            return Ok([classes, second]);
        }
        count = known.len();
    }
}

pub fn intern<K: Eq + Hash>(known: &mut HashMap<K, usize>, key: K) -> usize {
    let next = known.len();
    *known.entry(key).or_insert(next)
}

/// Returns a text that describes a node without its subschemas, and the IDs of the subschemas.
fn describe(node: &Node) -> (String, Vec<NodeId>) {
    let (kind, children) = match node {
        Node::Any => ("true", &[][..]),
        Node::Never => ("false", &[][..]),
        Node::All(parts) | Node::Siblings(parts) => ("allOf", &parts[..]),
        Node::AnyOf(branches) => ("anyOf", &branches[..]),
        Node::OneOf(branches) => ("oneOf", &branches[..]),
        Node::Not(inner) => ("not", std::slice::from_ref(inner)),
        Node::Conditional(parts) => ("if", &parts[..]),
        Node::Values(values) => return (format!("{values:?}"), Vec::new()),
        Node::TypeConstraints(typed) => return describe_type_constraints(typed),
    };
    (kind.to_owned(), children.to_vec())
}

fn describe_type_constraints(typed: &TypeConstraints) -> (String, Vec<NodeId>) {
    // Destructure without `..`, so that a new keyword fails to compile until it is handled here.
    let TypeConstraints {
        types,
        siblings,
        bounds,
        multiple_of,
        pattern,
        format,
        prefix_items,
        items,
        unevaluated_items,
        unique_items,
        contains,
        min_contains,
        max_contains,
        properties,
        pattern_properties,
        additional_properties,
        unevaluated_properties,
        property_names,
        required,
        defaults: _,
        dependent_required,
        dependent_schemas,
    } = typed;
    let optional = [
        items,
        unevaluated_items,
        contains,
        additional_properties,
        unevaluated_properties,
        property_names,
    ];
    let patterns = Vec::from_iter(pattern_properties.iter().map(|(pattern, _)| &pattern.text));
    let keywords = (
        (
            types,
            bounds,
            multiple_of,
            pattern.as_ref().map(|pattern| &pattern.text),
            format.map(|format| format.name),
        ),
        (prefix_items.len(), unique_items, min_contains, max_contains),
        (
            properties.keys(),
            patterns,
            required,
            dependent_required,
            dependent_schemas.keys(),
        ),
        optional.map(|child| u8::from(child.is_some())),
    );
    let children = (optional.into_iter().flatten())
        .chain(prefix_items)
        .chain(properties.values())
        .chain(pattern_properties.iter().map(|(_, child)| child))
        .chain(dependent_schemas.values())
        .chain(siblings);
    (format!("{keywords:?}"), children.copied().collect())
}
