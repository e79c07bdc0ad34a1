//! The segment index: maps runs of a group's log indexes to segments. Its memory grows with the number of segments, not of
//! entries.

use std::collections::BTreeMap;
use std::ops::Range;

/// Flag in the number of a cold segment, which holds entries copied by the cleaner.
pub const COLD_FLAG: u64 = 1 << 63;

/// Consecutive indexes of one group in one segment. Entries below the group's purge point may be absent, as is common in cold
/// segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub first: u64,
    pub last: u64,
    pub segment: u64,
    /// Approximate size on disk.
    pub bytes: u64,
}

impl Run {
    pub fn is_cold(&self) -> bool {
        self.segment & COLD_FLAG != 0
    }

    pub fn range(&self) -> Range<u64> {
        self.first..self.last + 1
    }
}

/// A group's runs, ordered and non-overlapping.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Runs(BTreeMap<u64, Run>);

impl Runs {
    /// Returns the run that contains `index`.
    pub fn find(&self, index: u64) -> Option<Run> {
        let (_, run) = self.0.range(..=index).next_back()?;
        (index <= run.last).then_some(*run)
    }

    /// Returns the run that contains `index`, or else the next run.
    pub fn at_or_after(&self, index: u64) -> Option<Run> {
        let after = || self.0.range(index..).next().map(|(_, run)| *run);
        self.find(index).or_else(after)
    }

    /// Returns the runs that have an index in `range`, from the last to the first.
    pub fn overlapping(&self, range: Range<u64>) -> impl Iterator<Item = Run> {
        let from_the_end = self.0.range(..range.end).rev().map(|(_, run)| *run);
        from_the_end.take_while(move |run| run.last >= range.start)
    }

    /// One past the last index of the last run, or `None` if there are no runs.
    pub fn next(&self) -> Option<u64> {
        self.0.last_key_value().map(|(_, run)| run.last + 1)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Run> {
        self.0.values()
    }

    /// Approximate size of the entries in a range.
    pub fn bytes(&self, range: Range<u64>) -> u64 {
        self.overlapping(range.clone())
            .filter_map(|run| slice_run(&run, run.first.max(range.start)..range.end.min(run.last + 1)))
            .map(|part| part.bytes)
            .sum()
    }

    /// Adds entries appended to the active segment, extending the last run if possible.
    pub fn append(&mut self, run: Run) {
        if let Some(mut last) = self.0.last_entry()
            && last.get().segment == run.segment
            && last.get().last + 1 == run.first
        {
            let last = last.get_mut();
            last.last = run.last;
            last.bytes += run.bytes;
            return;
        }
        self.insert(run);
    }

    /// Adds a run, replacing any overlapping parts of existing runs.
    pub fn insert(&mut self, run: Run) {
        self.remove_range(run.range());
        self.0.insert(run.first, run);
    }

    /// Removes a range of indexes.
    pub fn remove_range(&mut self, range: Range<u64>) {
        let before = self.0.range(..range.start).next_back().map(|(_, run)| *run);
        let inside = self.0.range(range.clone()).map(|(_, run)| *run);
        for run in before.into_iter().chain(inside).collect::<Vec<_>>() {
            if run.last < range.start {
                continue;
            }
            self.0.remove(&run.first);
            let below = run.first..range.start.max(run.first);
            let above = range.end.min(run.last + 1)..run.last + 1;
            for part in [below, above] {
                if let Some(part) = slice_run(&run, part) {
                    self.0.insert(part.first, part);
                }
            }
        }
    }

    /// Returns the parts of `range` that no run covers.
    pub fn gaps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let mut gaps = Vec::new();
        let mut next = range.start;
        for run in self.0.values() {
            if next >= range.end || run.first >= range.end {
                break;
            }
            if run.first > next {
                gaps.push(next..run.first);
            }
            next = next.max(run.last + 1);
        }
        if next < range.end {
            gaps.push(next..range.end);
        }
        gaps
    }

    pub fn in_segment(&self, segment: u64) -> Vec<Run> {
        self.0
            .values()
            .filter(|run| run.segment == segment)
            .copied()
            .collect()
    }

    /// Merges neighboring runs in a segment if only purged, absent indexes lie between them. This keeps the number of runs from
    /// growing as the cleaner moves entries.
    pub fn merge(&mut self, segment: u64, purged: u64) {
        let mut merged: Vec<Run> = Vec::new();
        for run in self.0.values() {
            match merged.last_mut() {
                Some(last) if last.segment == segment && run.segment == segment && run.first <= purged => {
                    last.last = run.last;
                    last.bytes += run.bytes;
                }
                _ => merged.push(*run),
            }
        }
        self.0 = merged.into_iter().map(|run| (run.first, run)).collect();
    }

    pub fn remove(&mut self, first: u64) {
        self.0.remove(&first);
    }
}

/// Returns part of a run, with a proportional share of its bytes.
fn slice_run(run: &Run, part: Range<u64>) -> Option<Run> {
    if part.is_empty() {
        return None;
    }
    let entry_count = u128::from(run.last - run.first + 1);
    let bytes = u128::from(run.bytes) * u128::from(part.end - part.start) / entry_count;
    Some(Run {
        first: part.start,
        last: part.end - 1,
        segment: run.segment,
        bytes: u64::try_from(bytes).unwrap_or(run.bytes),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn run(first: u64, last: u64, segment: u64) -> Run {
        Run {
            first,
            last,
            segment,
            bytes: last - first + 1,
        }
    }

    #[test]
    fn appends_to_a_segment_are_one_run() {
        let mut runs = Runs::default();
        runs.append(run(1, 4, 7));
        runs.append(run(5, 9, 7));
        runs.append(run(10, 10, 8));
        assert_eq!(
            runs.iter().copied().collect::<Vec<_>>(),
            [run(1, 9, 7), run(10, 10, 8)]
        );
        assert_eq!(runs.find(9), Some(run(1, 9, 7)));
        assert_eq!(runs.find(11), None);
        assert_eq!(runs.next(), Some(11));
    }

    #[test]
    fn neighboring_runs_in_a_cold_segment_are_merged() {
        let mut runs = Runs::default();
        let all = [
            run(0, 4, COLD_FLAG),
            run(6, 9, COLD_FLAG),
            run(12, 13, 3),
            run(15, 15, COLD_FLAG),
            run(17, 18, COLD_FLAG),
            run(20, 22, COLD_FLAG),
        ];
        all.into_iter().for_each(|run| runs.insert(run));
        runs.merge(COLD_FLAG, 17);
        let merged = Run {
            bytes: 9,
            ..run(0, 9, COLD_FLAG)
        };
        let later = Run {
            bytes: 3,
            ..run(15, 18, COLD_FLAG)
        };
        let left = runs.iter().copied().collect::<Vec<_>>();
        assert_eq!(left, [merged, run(12, 13, 3), later, run(20, 22, COLD_FLAG)]);
    }

    #[test]
    fn range_size_is_prorated_over_runs() {
        let mut runs = Runs::default();
        let large = Run {
            bytes: 1000,
            ..run(0, 9, 1)
        };
        runs.insert(large);
        runs.insert(run(20, 29, 2));
        let sizes =
            [(0, 10), (5, 10), (9, 21), (12, 18), (0, 100), (30, 5)].map(|(from, to)| runs.bytes(from..to));
        assert_eq!(sizes, [1000, 500, 101, 0, 1010, 0]);
    }

    proptest! {
        /// Compares against a model that maps each index to its segment.
        #[test]
        fn inserted_run_replaces_overlapping_runs(ops in prop::collection::vec((0u64..60, 1u64..20, any::<bool>()), 0..30)) {
            let mut runs = Runs::default();
            let mut model = BTreeMap::new();
            for (segment, (first, count, cut)) in ops.into_iter().enumerate() {
                let range = first..first + count;
                if cut {
                    runs.remove_range(range.clone());
                    model.retain(|index, _| !range.contains(index));
                } else {
                    runs.insert(run(first, first + count - 1, segment as u64));
                    model.extend(range.map(|index| (index, segment as u64)));
                }
            }
            for index in 0..90 {
                prop_assert_eq!(runs.find(index).map(|run| run.segment), model.get(&index).copied());
            }
            let missing: Vec<u64> = runs.gaps(0..90).into_iter().flatten().collect();
            let expected: Vec<u64> = (0..90).filter(|index| !model.contains_key(index)).collect();
            prop_assert_eq!(missing, expected);
        }
    }
}
