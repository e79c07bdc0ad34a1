//! Tracks, for each subject, the lowest sequence that a session or group still needs.
//!
//! To keep a million sessions small, a filter is stored as the positions of its wildcards and a hash of its other tokens. A
//! collision can only keep a message longer.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use mainstem_core::subject;
use wire_mqtt::QoS;

use crate::claims;
use crate::message::{SHARED_FLAG, is_cursor_seq};
use crate::record::Record;
use crate::subscription::Subjects;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct FilterShape {
    /// Bitmask of the token positions that hold `*`. Tokens beyond the 32nd are treated as `>`.
    wildcards: u32,
    /// Number of tokens before any `>`.
    len: u8,
    has_tail: bool,
    /// Whether subjects that start with `$` are excluded.
    skips_system: bool,
}

impl FilterShape {
    fn pattern(self, subject: &[u8]) -> Pattern {
        let mut hasher = DefaultHasher::new();
        for (position, token) in subject::tokens(subject).take(self.len.into()).enumerate() {
            if self.wildcards & (1 << position) == 0 {
                token.hash(&mut hasher);
            }
        }
        Pattern {
            shape: self,
            hash: hasher.finish(),
        }
    }
}

/// A hashed subject filter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    shape: FilterShape,
    hash: u64,
}

/// A requirement to keep the matching messages from `floor` on.
#[derive(Clone, Copy)]
pub(super) struct RetentionNeed {
    pattern: Pattern,
    floor: u64,
}

impl RetentionNeed {
    pub(super) fn new(filter: &[u8], floor: u64) -> Self {
        let mut shape = FilterShape::default();
        for token in subject::tokens(filter) {
            if token == b">" || u32::from(shape.len) == u32::BITS {
                shape.has_tail = true;
                break;
            }
            shape.wildcards |= u32::from(token == b"*") << shape.len;
            shape.len += 1;
        }
        Self {
            pattern: shape.pattern(filter),
            floor,
        }
    }

    pub(super) fn for_session(record: &Record) -> Vec<Self> {
        let in_flight = || record.in_flight.iter().map(|in_flight| in_flight.seq);
        let floor = in_flight()
            .filter(|seq| is_cursor_seq(*seq))
            .fold(record.cursor, u64::min);
        // The oldest shared delivery that has passed from its group to this session.
        let shared_floor = in_flight()
            .filter(|seq| seq & SHARED_FLAG != 0)
            .min()
            .map(|seq| seq & !SHARED_FLAG);
        let mut needs =
            Vec::from_iter(shared_floor.map(|floor| Self::new(claims::SUBJECT.as_bytes(), floor)));
        for (filter, options) in &record.subscriptions {
            let Some(subjects) = options
                .subjects(filter)
                .filter(|_| options.qos != QoS::AtMostOnce)
            else {
                continue;
            };
            for filter in &subjects.filters {
                if subjects.group.is_some() {
                    needs.extend(shared_floor.map(|floor| Self::new(filter, floor)));
                } else {
                    let mut need = Self::new(filter, floor);
                    need.pattern.shape.skips_system = options.starts_with_wildcard;
                    needs.push(need);
                }
            }
        }
        needs
    }

    /// The needs of a shared subscription. With `skips_parent`, no member of a group on `a/#` may receive `a`.
    pub(super) fn for_group(filter: &str, floor: u64, skips_parent: bool) -> Vec<Self> {
        let mut filters =
            Subjects::parse(filter, usize::MAX).map_or_else(Vec::new, |subjects| subjects.filters);
        if skips_parent {
            filters.truncate(1);
        }
        filters.push(claims::SUBJECT.into());
        filters.iter().map(|filter| Self::new(filter, floor)).collect()
    }
}

#[derive(Default)]
pub(super) struct RetentionNeeds {
    /// The hash, floor and owner of each need.
    by_shape: BTreeMap<FilterShape, BTreeSet<(u64, u64, u64)>>,
    /// The number of needs with each floor.
    floors: BTreeMap<u64, usize>,
}

impl RetentionNeeds {
    pub(super) fn insert(&mut self, owner: u64, needs: &[RetentionNeed]) {
        for &RetentionNeed { pattern, floor } in needs {
            if self
                .by_shape
                .entry(pattern.shape)
                .or_default()
                .insert((pattern.hash, floor, owner))
            {
                *self.floors.entry(floor).or_default() += 1;
            }
        }
    }

    pub(super) fn remove(&mut self, owner: u64, needs: &[RetentionNeed]) {
        for &RetentionNeed { pattern, floor } in needs {
            if let Some(same_shape) = self.by_shape.get_mut(&pattern.shape)
                && same_shape.remove(&(pattern.hash, floor, owner))
                && let Some(count) = self.floors.get_mut(&floor)
            {
                *count -= 1;
                if *count == 0 {
                    self.floors.remove(&floor);
                }
                if same_shape.is_empty() {
                    self.by_shape.remove(&pattern.shape);
                }
            }
        }
    }

    /// Returns the lowest sequence that any session or group needs, or `u64::MAX` if there is none.
    pub(super) fn lowest_floor(&self) -> u64 {
        self.floors.keys().next().copied().unwrap_or(u64::MAX)
    }

    /// Returns the lowest sequence needed on `subject`, or `u64::MAX` if no filter matches it.
    pub(super) fn floor(&self, subject: &[u8]) -> u64 {
        self.matching(subject)
            .map(|(_, floor)| floor)
            .fold(u64::MAX, u64::min)
    }

    /// The matching patterns, each with its lowest floor.
    pub(super) fn matching(&self, subject: &[u8]) -> impl Iterator<Item = (Pattern, u64)> {
        let len = subject::tokens(subject).count();
        let is_system = subject.starts_with(b"$");
        self.by_shape.keys().filter_map(move |shape| {
            let rest = len.checked_sub(shape.len.into())?;
            if shape.has_tail != (rest > 0) || (is_system && shape.skips_system) {
                return None;
            }
            let pattern = shape.pattern(subject);
            self.owners(pattern).next().map(|(floor, _)| (pattern, floor))
        })
    }

    /// The floor and owner of each need with this pattern, in ascending order.
    pub(super) fn owners(&self, Pattern { shape, hash }: Pattern) -> impl Iterator<Item = (u64, u64)> {
        let same_shape = self.by_shape.get(&shape).into_iter();
        same_shape
            .flat_map(move |needs| needs.range((hash, 0, 0)..=(hash, u64::MAX, u64::MAX)))
            .map(|&(_, floor, owner)| (floor, owner))
    }
}

#[cfg(test)]
mod tests {
    use mainstem_streams::matching::matches;
    use proptest::prelude::*;

    use super::*;
    use crate::message::RETAINED_FLAG;
    use crate::record::InFlightDelivery;
    use crate::subscription::{Options, starts_with_wildcard};

    fn session(filter: &str, cursor: u64, seq: u64) -> Vec<RetentionNeed> {
        let qos = QoS::AtLeastOnce;
        let options = Options {
            qos,
            starts_with_wildcard: starts_with_wildcard(filter),
            ..Options::default()
        };
        RetentionNeed::for_session(&Record {
            cursor,
            subscriptions: vec![(filter.into(), options)],
            in_flight: vec![InFlightDelivery {
                id: 1,
                seq,
                qos,
                is_released: false,
            }],
            ..Record::default()
        })
    }

    #[test]
    fn a_message_is_needed_only_by_matching_filters() {
        let mut needs = RetentionNeeds::default();
        assert_eq!(needs.lowest_floor(), u64::MAX);
        needs.insert(1, &session("quiet/#", 10, 7));
        needs.insert(2, &session("+/loud", 50, RETAINED_FLAG | 3));
        assert_eq!(needs.lowest_floor(), 7);
        needs.insert(3, &session("$share/g/jobs", 1, SHARED_FLAG | 40));
        needs.insert(4, &session("$share/g/tasks", 1, SHARED_FLAG | 40));
        needs.insert(5, &RetentionNeed::for_group("$share/g/tasks", 20, false));
        let subjects = ["quiet.loud", "quiet", "x.loud", "x.y", "jobs", "tasks", "$x.loud"];
        assert_eq!(
            subjects.map(|subject| needs.floor(subject.as_bytes()).min(100)),
            [7, 7, 50, 100, 40, 20, 100]
        );
    }

    #[test]
    fn long_filters_match() {
        for len in 30..36 {
            let mut needs = RetentionNeeds::default();
            let subject = vec!["a"; len].join(".");
            needs.insert(1, &[RetentionNeed::new(subject.as_bytes(), 5)]);
            assert_eq!(needs.floor(subject.as_bytes()), 5);
        }
    }

    proptest! {
        #[test]
        fn floors_agree_with_plain_matching(
            filters in prop::collection::vec(("([ab*][.]){0,3}[ab*>]", 0..9_u64, any::<bool>()), 0..20),
            subject in "([ab][.]){0,4}[ab]",
        ) {
            let mut needs = RetentionNeeds::default();
            let mut lowest = u64::MAX;
            let mut expected = u64::MAX;
            for (owner, (filter, floor, is_removed)) in (0..).zip(filters) {
                let repeated = [RetentionNeed::new(filter.as_bytes(), floor); 2];
                needs.insert(owner, &repeated);
                if is_removed {
                    needs.remove(owner, &repeated);
                    continue;
                }
                lowest = lowest.min(floor);
                if matches(subject.as_bytes(), filter.as_bytes()) {
                    expected = expected.min(floor);
                }
            }
            prop_assert_eq!((needs.lowest_floor(), needs.floor(subject.as_bytes())), (lowest, expected));
        }
    }
}
