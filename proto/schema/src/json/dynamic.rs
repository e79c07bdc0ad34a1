//! The targets of `$dynamicRef` and `$recursiveRef`, which depend on the resources that validation has passed through. A subschema
//! is compiled once for each set of targets, so validation and comparison see only static references.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use serde_json::Value;

use super::resolve::Resolver;

/// An index into [`DynamicScopes::targets`].
pub type ScopeId = usize;

pub struct DynamicScopes<'a> {
    /// For each scope, the outermost schema with each anchor. The first scope is empty.
    targets: Vec<BTreeMap<&'a str, &'a Value>>,
    /// Caches the dynamic scope that results from entering a schema resource from an outer scope.
    entered: HashMap<(ScopeId, Rc<str>), ScopeId>,
}

impl<'a> DynamicScopes<'a> {
    pub fn new() -> Self {
        Self {
            targets: vec![BTreeMap::new()],
            entered: HashMap::new(),
        }
    }

    /// Returns the dynamic scope inside `schema`, and the number of anchors processed, as a measure of work.
    pub fn enter(&mut self, outer: ScopeId, schema: &Value, resolver: &Resolver<'a>) -> (ScopeId, usize) {
        let Some((base, anchors)) = resolver.dynamic_anchors(schema) else {
            return (outer, 0);
        };
        let mut work = 0;
        let inner = self.entered.entry((outer, Rc::clone(base))).or_insert_with(|| {
            let mut targets = BTreeMap::from_iter(anchors.iter().copied());
            targets.extend(&self.targets[outer]);
            work = targets.len();
            if targets.len() == self.targets[outer].len() {
                return outer;
            }
            self.targets.push(targets);
            self.targets.len() - 1
        });
        (*inner, work)
    }

    /// Returns the target of a dynamic reference that statically resolves to `initial`.
    pub fn target(&self, scope: ScopeId, reference: &str, initial: &'a Value) -> &'a Value {
        let name = reference.split_once('#').map_or("", |(_, fragment)| fragment);
        let is_dynamic =
            initial["$dynamicAnchor"] == name || (name.is_empty() && initial["$recursiveAnchor"] == true);
        self.targets[scope]
            .get(name)
            .filter(|_| is_dynamic)
            .map_or(initial, |target| target)
    }
}
