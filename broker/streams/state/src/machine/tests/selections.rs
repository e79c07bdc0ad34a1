//! Cached wildcard results agree with the reference model and a subject scan, whatever is applied while or after they are built.

use std::sync::Arc;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::{Harness, start, step, take_step};
use crate::command::StreamId;
use crate::machine::SelectionKey;
use crate::machine::selections::{Rule, Selections};
use crate::matching::Filters;

/// Checks a cached wildcard result against the reference model. Returns its number of sequences, or 0 if it is not cached.
fn check(harness: &Harness, id: StreamId, filters: &Filters, offset: u64) -> usize {
    harness.machine.with(|view| {
        let Some((stream, _)) = view.stream_and_context(id) else {
            return 0;
        };
        let from = stream.first_seq + offset;
        let Some(selected) = stream.subjects.selections.get(filters, Rule::All) else {
            return 0;
        };
        let seqs: Vec<u64> = selected.iter_from(0).collect();
        assert_eq!(seqs, harness.model.streams[&id].matching(filters));
        let count = selected.count_from(from);
        assert_eq!(count, view.count_by_subject(id, filters, from).unwrap());
        seqs.len()
    })
}

#[test]
fn selections_match_the_model_and_a_scan_of_the_subjects() {
    let all_filters = [
        Filters::new(["a.*"]),
        Filters::new(["*.x"]),
        Filters::new(["c.>", "b"]),
    ];
    let mut runner = TestRunner::deterministic();
    let mut checked = 0;
    for case in 0..24 {
        let tree = prop::collection::vec(step(), 240).new_tree(&mut runner);
        let steps = tree.unwrap().current();
        let mut harness = start(&steps, case % 2 == 0);
        for number in (0..steps.len()).step_by(4) {
            let (_, stream, filter, offset) = steps[number];
            let id = StreamId(u64::from(stream) % 6);
            let machine = Arc::clone(&harness.machine);
            machine.with(|view| {
                // Sometimes clear the cached results, or only the stream's first scan would overlap with writes.
                if let Some((stream, _)) = view.stream_and_context(id).filter(|_| offset % 4 == 0) {
                    stream.subjects.selections = Selections::default();
                }
            });
            let mut due = number..number + 4;
            let mut take_due = || due.by_ref().for_each(|at| take_step(&mut harness, &steps[at..]));
            let key = SelectionKey::all(id, &all_filters[usize::from(filter) % all_filters.len()]);
            machine.fetch_selection_with(&key, &mut take_due).unwrap();
            take_due();
            for id in (0..6).map(StreamId) {
                for filters in &all_filters {
                    checked += check(&harness, id, filters, u64::from(offset % 8));
                }
            }
            harness.check(filter);
        }
    }
    assert!(checked > 1000, "{checked}");
}
