//! The set of targets bound under one key.

use foldhash::{HashMap, HashMapExt};

use crate::matching::Target;

/// A multiset of targets, optimized for the common case of one. A target can appear more than once, through bindings that differ
/// only in something that this exchange type ignores.
#[derive(Clone, Debug, Default)]
pub(crate) enum Targets {
    #[default]
    None,
    One(Target),
    Many(Box<HashMap<Target, u32>>),
}

impl Targets {
    pub(crate) fn add(&mut self, target: Target) {
        if let Self::None = self {
            *self = Self::One(target);
            return;
        }
        if let Self::One(first) = *self {
            let mut counts = HashMap::new();
            counts.insert(first, 1);
            *self = Self::Many(counts.into());
        }
        if let Self::Many(counts) = self {
            *counts.entry(target).or_default() += 1;
        }
    }

    /// Returns whether the target was present.
    pub(crate) fn remove(&mut self, target: Target) -> bool {
        match self {
            Self::One(only) if *only == target => *self = Self::None,
            Self::Many(counts) => {
                let Some(count) = counts.get_mut(&target) else {
                    return false;
                };
                *count -= 1;
                if *count == 0 {
                    counts.remove(&target);
                }
                if counts.is_empty() {
                    *self = Self::None;
                }
            }
            _ => return false,
        }
        true
    }

    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(crate) fn copy_to(&self, found: &mut Vec<Target>) {
        match self {
            Self::None => {}
            Self::One(target) => found.push(*target),
            Self::Many(counts) => found.extend(counts.keys()),
        }
    }
}
