//! Depth and work limits for schema and data traversals, and the mismatch errors that they produce.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::hash::Hash;

use serde_json::Value;

use crate::Error;

/// Cost of visiting one node. Costs are measured in bytes allocated or scanned.
pub const STEP_COST: usize = 32;
/// The cost of a nonempty JSON object or Protobuf message: one B-tree node.
pub const OBJECT_COST: usize = 768;
/// Maximum nesting depth of data. Callers serialize and drop values recursively, on ordinary stacks.
pub const MAX_DATA_DEPTH: usize = 100;
const MAX_DEPTH: usize = 600;
const BASE_BUDGET: usize = 1 << 20;
const BUDGET_PER_INPUT_BYTE: usize = 4096;
const MAX_INPUT_BUDGET: usize = 256 << 20;

/// The reason and path at which data fails to match a schema, or a reader schema fails to match a writer schema.
#[derive(Clone, Debug)]
pub struct Mismatch {
    path: String,
    reason: String,
}

pub type Outcome<T = ()> = Result<T, Mismatch>;

pub fn mismatch(reason: impl fmt::Display) -> Mismatch {
    Mismatch {
        path: String::new(),
        reason: format!("{:.300}", reason.to_string()),
    }
}

pub fn ensure(condition: bool, reason: impl fmt::Display) -> Outcome {
    if condition { Ok(()) } else { Err(mismatch(reason)) }
}

pub trait WithPath {
    /// Prepends a segment to the path of a failure.
    fn at(self, segment: impl fmt::Display) -> Self;
}

impl<T> WithPath for Outcome<T> {
    fn at(mut self, segment: impl fmt::Display) -> Self {
        if let Err(Mismatch { path, .. }) = &mut self {
            *path = format!("/{segment:.100}{path:.300}");
        }
        self
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.path {
            "" => f.write_str(&self.reason),
            path => write!(f, "{} at {path}", self.reason),
        }
    }
}

/// The remaining work and current depth of one operation. Exhaustion is permanent, so a traversal that backtracks after it fails
/// quickly, and [`check`](Self::check) reports it.
pub struct Budget {
    remaining: Cell<usize>,
    depth: Cell<usize>,
    max_depth: Cell<usize>,
}

impl Budget {
    /// Creates a budget proportional to the input size, so that a small record cannot cost as much as a large one.
    pub fn for_input(bytes: usize) -> Self {
        Self {
            remaining: Cell::new(
                BASE_BUDGET + bytes.saturating_mul(BUDGET_PER_INPUT_BYTE).min(MAX_INPUT_BUDGET),
            ),
            depth: Cell::new(0),
            max_depth: Cell::new(MAX_DEPTH),
        }
    }

    pub fn for_value(value: &Value) -> Result<Self, Error> {
        fn size(value: &Value, levels: usize) -> Option<usize> {
            let levels = levels.checked_sub(1)?;
            let content: Option<usize> = match value {
                Value::String(text) => Some(text.len()),
                Value::Array(items) => items.iter().map(|item| size(item, levels)).sum(),
                Value::Object(map) => map
                    .iter()
                    .map(|(key, item)| Some(key.len() + size(item, levels)?))
                    .sum(),
                _ => Some(0),
            };
            Some(2 + content?)
        }
        size(value, MAX_DATA_DEPTH + 1)
            .map(Self::for_input)
            .ok_or(Error::TooComplex)
    }

    pub fn spend(&self, cost: usize) -> Outcome {
        self.remaining.set(self.remaining.get().saturating_sub(cost));
        ensure(self.remaining.get() > 0, "work limit exceeded")
    }

    pub fn set_max_depth(&self, levels: usize) {
        self.max_depth.set(levels);
    }

    pub fn remaining(&self) -> usize {
        self.remaining.get()
    }

    /// Exhausts the budget unless `is_within`.
    pub fn exhaust_unless(&self, is_within: bool) -> Outcome {
        self.spend(if is_within { 0 } else { usize::MAX })
    }

    /// Runs one level of a recursion, charging the budget for it and enforcing the depth limit. A failure is also charged for
    /// the length of its message.
    pub fn descend<T>(&self, step: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
        let depth = self.depth.get();
        self.spend(if depth < self.max_depth.get() {
            STEP_COST
        } else {
            usize::MAX
        })?;
        self.depth.set(depth + 1);
        let outcome = step();
        self.depth.set(depth);
        if let Err(Mismatch { path, reason }) = &outcome {
            self.spend(path.len() + reason.len())?;
        }
        outcome
    }

    /// Returns the first successful attempt, or else the failure that got deepest (has the longest path).
    pub fn first_success<T>(&self, attempts: impl Iterator<Item = Outcome<T>>, reason: &str) -> Outcome<T> {
        let mut deepest: Option<Mismatch> = None;
        for attempt in attempts {
            match attempt {
                Err(failure) if failure.path.len() > deepest.as_ref().map_or(0, |best| best.path.len()) => {
                    deepest = Some(failure)
                }
                Err(_) => {}
                success => return success,
            }
            self.spend(0)?;
        }
        Err(deepest.unwrap_or_else(|| mismatch(reason)))
    }

    pub fn check(&self) -> Result<(), Error> {
        self.spend(0).map_err(|_| Error::TooComplex)
    }

    /// Turns a conversion's outcome into its result. An exhausted budget takes precedence over a mismatch.
    pub fn finish<T>(&self, outcome: Outcome<T>) -> Result<T, Error> {
        self.check()?;
        outcome.map_err(|mismatch| Error::InvalidData(mismatch.to_string()))
    }
}

/// Memoized comparison results for pairs of possibly recursive types. A pair is assumed to be compatible while it is being
/// compared.
#[derive(Default)]
pub struct Memo<K> {
    outcomes: RefCell<HashMap<K, Outcome>>,
    assumed: RefCell<Vec<K>>,
    /// The pairs whose result, or assumption, has been looked up.
    reused: RefCell<HashSet<K>>,
}

impl<K: Copy + Eq + Hash> Memo<K> {
    pub fn compare(&self, pair: K, budget: &Budget, compare: impl FnOnce() -> Outcome) -> Outcome {
        budget.descend(|| {
            if let Some(outcome) = self.outcomes.borrow().get(&pair) {
                self.reused.borrow_mut().insert(pair);
                return outcome.clone();
            }
            budget.spend(8 * STEP_COST)?;
            let mark = self.assumed.borrow().len();
            self.assumed.borrow_mut().push(pair);
            self.outcomes.borrow_mut().insert(pair, Ok(()));
            compare().inspect_err(|mismatch| {
                let mut outcomes = self.outcomes.borrow_mut();
                if self.reused.borrow().contains(&pair) {
                    // Discard the results recorded since: they may depend on the assumption that has just failed.
                    for assumed in self.assumed.borrow_mut().drain(mark..) {
                        outcomes.remove(&assumed);
                    }
                } else {
                    // A failure depends on no assumption, so it need not be discarded later.
                    self.assumed.borrow_mut().swap_remove(mark);
                }
                outcomes.insert(pair, Err(mismatch.clone()));
            })
        })
    }
}
