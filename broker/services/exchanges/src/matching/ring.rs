//! Consistent-hash exchange: each message goes to one target, chosen by its hash. Adding or removing a target moves only that
//! target's share.

use std::collections::BTreeSet;

use foldhash::HashMap;

use crate::matching::{BindingError, Target};

/// Ring points per unit of weight. With this many, shares vary by about 10%.
const POINTS_PER_WEIGHT: u64 = 128;

/// The highest weight of a binding.
pub const MAX_WEIGHT: u64 = 1000;

/// The hash ring. It depends only on the set of bindings, not their order, so it is the same on all nodes.
#[derive(Debug, Default)]
pub(crate) struct Ring {
    points: BTreeSet<(u64, Target)>,
    /// The weights of each target's bindings. If a target has several, the highest applies.
    weights: HashMap<Target, Vec<u64>>,
}

impl Ring {
    /// Adds a binding, whose `key` is its weight in decimal digits.
    pub(crate) fn add(&mut self, key: &[u8], target: Target) -> Result<(), BindingError> {
        let weight = parse_weight(key)?;
        self.weights.entry(target).or_default().push(weight);
        self.points.extend(points(target, 0..weight));
        Ok(())
    }

    pub(crate) fn remove(&mut self, key: &[u8], target: Target) -> bool {
        let (Ok(weight), Some(weights)) = (parse_weight(key), self.weights.get_mut(&target)) else {
            return false;
        };
        let Some(at) = weights.iter().position(|other| *other == weight) else {
            return false;
        };
        weights.swap_remove(at);
        let heaviest = weights.iter().copied().max().unwrap_or(0);
        if weights.is_empty() {
            self.weights.remove(&target);
        }
        for point in points(target, heaviest..weight) {
            self.points.remove(&point);
        }
        true
    }

    pub(crate) fn total_weight(&self) -> usize {
        self.points.len() / POINTS_PER_WEIGHT as usize
    }

    pub(crate) fn find(&self, hashed: &[u8], found: &mut Vec<Target>) {
        let from = (hash(hashed), Target::Queue(0));
        let next = self.points.range(from..).next().or(self.points.first());
        found.extend(next.map(|(_, target)| *target));
    }
}

pub(crate) fn parse_weight(key: &[u8]) -> Result<u64, BindingError> {
    let weight = std::str::from_utf8(key).ok().and_then(|key| key.parse().ok());
    weight
        .filter(|weight| (1..=MAX_WEIGHT).contains(weight))
        .ok_or(BindingError::Weight)
}

fn points(target: Target, weights: std::ops::Range<u64>) -> impl Iterator<Item = (u64, Target)> {
    let seed = match target {
        Target::Queue(number) => mix(number),
        Target::Exchange(number) => mix(!number),
    };
    let numbers = weights.start * POINTS_PER_WEIGHT..weights.end * POINTS_PER_WEIGHT;
    numbers.map(move |number| (mix(seed ^ number), target))
}

/// FNV-1a, mixed: the same on every node and in every version.
fn hash(bytes: &[u8]) -> u64 {
    let append = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    mix(bytes.iter().fold(0xcbf2_9ce4_8422_2325, append))
}

/// The finalizer of SplitMix64.
fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ number >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ number >> 31
}
