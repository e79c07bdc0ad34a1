//! Runs the conformance suite against the RocksDB store and the simulated store.

use std::path::Path;

use crate::suite::{self, OpenStore, StoreFactory, WriterGate};
use bytes::Bytes;
use mainstem_storage::sim::{Disk, SimStorage};
use mainstem_storage::{Durability, Note, Options, Storage};

/// A RocksDB store in a temporary directory, and its blob threshold.
struct RocksFactory(tempfile::TempDir, usize);

impl RocksFactory {
    fn factory(blob_bytes: usize) -> Box<dyn StoreFactory> {
        Box::new(RocksFactory(tempfile::tempdir().unwrap(), blob_bytes))
    }
}

/// Options small enough that the tests reach every limit.
pub fn small_options() -> Options {
    Options {
        segment_bytes: 64 << 10,
        // A batch always goes into one segment, so keep it well below the segment size.
        batch_bytes: 16 << 10,
        frame_bytes: 4 << 10,
        tail_bytes: 16 << 10,
        cache_bytes: 32 << 10,
        min_free_bytes: 0,
        ballast_bytes: 0,
        ..Options::default()
    }
}

impl StoreFactory for RocksFactory {
    fn open(&mut self) -> OpenStore {
        let gate = WriterGate::default();
        let storage = open(self.0.path(), &gate, self.1);
        OpenStore {
            log: storage.log.clone(),
            state: storage.state.clone(),
            gate: Box::new(gate),
            _store: Box::new(storage),
        }
    }
}

fn open(dir: &Path, gate: &WriterGate, blob_bytes: usize) -> Storage {
    let options = Options {
        blob_bytes: Some(blob_bytes),
        env: gate.env(),
        ..small_options()
    };
    let storage = Storage::open(dir, options).unwrap();
    assert!(storage.read_only().is_none(), "{:?}", storage.read_only());
    storage
}

/// A store on a simulated disk.
struct SimFactory(Disk);

impl SimFactory {
    fn factory() -> Box<dyn StoreFactory> {
        Box::new(SimFactory(Disk::new(1)))
    }
}

impl StoreFactory for SimFactory {
    fn open(&mut self) -> OpenStore {
        let storage = SimStorage::open(&self.0).unwrap();
        assert!(storage.log.read_only().is_none());
        OpenStore {
            log: storage.log.clone(),
            state: storage.state,
            gate: Box::new(storage.log),
            _store: Box::new(()),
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
                    suite::$test(RocksFactory::factory(usize::MAX));
                }
            )*
        }
        mod blobs {
            use super::*;
            $(
                #[test]
                fn $test() {
                    suite::$test(RocksFactory::factory(0));
                }
            )*
        }
        mod sim {
            use super::*;
            $(
                #[test]
                fn $test() {
                    suite::$test(SimFactory::factory());
                }
            )*
        }
    };
}

conformance! {
    appends_are_read_back,
    appends_out_of_order_are_refused,
    completion_callback_may_append,
    entries_survive_a_restart,
    notes_survive_a_restart,
    purge_advances_the_start_and_keeps_entries_readable,
    purge_beyond_the_end_resumes_the_log_there,
    truncation_survives_a_restart,
    truncation_can_span_segments,
    groups_are_independent,
    an_async_group_is_complete_at_once_and_durable_after_sync,
    a_memory_group_is_empty_after_a_restart,
    cleaning_frees_dead_entries,
    cleaning_keeps_live_entries,
    repeated_cleaning_keeps_live_entries,
    a_memory_group_is_cleaned,
    completions_come_in_order,
    rows_support_writes_and_range_iteration,
    large_entries_are_kept,
    truncated_entries_are_never_read_again,
    frame_cached_during_a_truncation_is_invalidated,
    pending_append_does_not_undo_a_later_truncation,
    concurrent_truncations_apply_in_order,
    reset_replaces_the_whole_log,
    restored_entries_are_below_the_log,
    restored_entries_are_cleaned_like_purged_ones,
    live_entries_matches_get,
    pinned_entries_survive_cleaning,
    entries_restored_under_a_pin_survive_cleaning,
    pin_taken_during_cleaning_is_honored,
    pin_taken_and_dropped_during_cleaning_is_honored,
    prefix_survives_an_interrupted_incremental_restore,
    memory_group_supports_incremental_restore,
    a_memory_group_is_reset_and_restored,
    a_note_is_removed,
    scan_reads_a_snapshot_of_the_rows,
    rows_of_a_range_are_replaced,
}

#[test]
fn deferred_note_needs_no_fsync_of_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let gate = WriterGate::default();
    let storage = open(dir.path(), &gate, usize::MAX);
    storage.log.open_group(suite::A, Durability::Synced).unwrap();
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
    let storage = open(dir.path(), &gate, usize::MAX);
    assert_eq!(storage.log.note(suite::A, Note::Committed).unwrap(), last);
}
