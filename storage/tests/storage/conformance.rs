//! Runs the conformance suite against the RocksDB store and the simulated store.

use std::path::Path;

use crate::suite::{self, Factory, Opened, WriterGate};
use bytes::Bytes;
use mainstem_storage::sim::{Disk, SimStorage};
use mainstem_storage::{Kept, Note, Options, Storage};

/// A RocksDB store in a temporary directory.
struct Rocks(tempfile::TempDir);

impl Rocks {
    fn make() -> Box<dyn Factory> {
        Box::new(Rocks(tempfile::tempdir().unwrap()))
    }
}

/// Options small enough that the tests reach every limit.
pub fn small() -> Options {
    Options {
        segment_bytes: 64 << 10,
        // A batch always goes into one segment, so keep it well below the segment size.
        batch_bytes: 16 << 10,
        frame_bytes: 4 << 10,
        tail_bytes: 16 << 10,
        cache_bytes: 32 << 10,
        mark_bytes: 0,
        ballast_bytes: 0,
        ..Options::default()
    }
}

impl Factory for Rocks {
    fn open(&mut self) -> Opened {
        let gate = WriterGate::default();
        let storage = open(self.0.path(), &gate);
        Opened {
            log: storage.log.clone(),
            state: storage.state.clone(),
            gate: Box::new(gate),
            keep: Box::new(storage),
        }
    }
}

fn open(folder: &Path, gate: &WriterGate) -> Storage {
    let options = Options {
        env: gate.env(),
        ..small()
    };
    let storage = Storage::open(folder, options).unwrap();
    assert!(storage.read_only().is_none(), "{:?}", storage.read_only());
    storage
}

/// A store on a simulated disk.
struct Sim(Disk);

impl Sim {
    fn make() -> Box<dyn Factory> {
        Box::new(Sim(Disk::new(1)))
    }
}

impl Factory for Sim {
    fn open(&mut self) -> Opened {
        let storage = SimStorage::open(&self.0).unwrap();
        assert!(storage.log.read_only().is_none());
        Opened {
            log: storage.log.clone(),
            state: storage.state,
            gate: Box::new(storage.log),
            keep: Box::new(()),
        }
    }
}

macro_rules! conformance {
    ($($test:ident,)*) => {
        mod rocks {
            use super::*;
            $(
                #[test]
                fn $test() {
                    suite::$test(Rocks::make());
                }
            )*
        }
        mod sim {
            use super::*;
            $(
                #[test]
                fn $test() {
                    suite::$test(Sim::make());
                }
            )*
        }
    };
}

conformance! {
    appends_are_read_back,
    appends_out_of_order_are_refused,
    who_is_told_may_append_at_once,
    everything_is_there_after_a_restart,
    notes_are_kept,
    a_purge_moves_the_begin_and_keeps_entries_readable,
    a_purge_beyond_the_end_goes_on_there,
    a_truncated_end_is_gone_for_good,
    a_truncation_goes_back_over_segments,
    groups_are_apart,
    an_async_group_is_complete_at_once_and_durable_after_sync,
    a_memory_group_is_empty_after_a_restart,
    cleaning_frees_what_nothing_needs,
    cleaning_keeps_what_is_needed,
    cleaning_again_and_again_keeps_what_is_needed,
    a_memory_group_is_cleaned,
    completions_come_in_order,
    rows_are_written_and_ranged_over,
    large_entries_are_kept,
    what_was_truncated_is_never_read_again,
    a_frame_read_during_a_truncation_is_not_kept,
    an_append_that_ends_after_a_truncation_came_before_it,
    truncations_in_a_row_are_kept_apart,
    a_reset_begins_the_log_anew,
    restored_entries_are_below_the_log,
    restored_entries_are_cleaned_like_purged_ones,
    live_entries_are_what_can_be_read,
    what_is_pinned_stays,
    what_is_restored_under_a_pin_stays,
    a_pin_that_comes_while_cleaning_holds,
    a_pin_that_came_and_went_while_cleaning_holds,
    what_is_below_a_cut_stays_when_the_log_goes_on_behind_a_gap,
    a_memory_group_goes_on_behind_a_gap,
    a_memory_group_is_reset_and_restored,
    a_note_is_removed,
    rows_are_scanned_as_they_were,
    rows_of_a_range_are_replaced,
}

#[test]
fn a_note_that_may_be_lost_costs_no_sync() {
    let folder = tempfile::tempdir().unwrap();
    let gate = WriterGate::default();
    let storage = open(folder.path(), &gate);
    storage.log.open_group(suite::A, Kept::Synced).unwrap();
    let syncs = || storage.metrics().sync_ns.count();
    let before = syncs();
    for index in 0..20 {
        let note = Bytes::from(index.to_string());
        storage.log.set_note_with_next(suite::A, Note::Committed, note);
        suite::append(&*storage.log, suite::A, index + 1, 10);
    }
    assert_eq!(syncs() - before, 20);
    let last = Some(Bytes::from("last"));
    storage
        .log
        .set_note_with_next(suite::A, Note::Committed, last.clone().unwrap());
    drop(storage);
    let storage = open(folder.path(), &gate);
    assert_eq!(storage.log.note(suite::A, Note::Committed).unwrap(), last);
}
