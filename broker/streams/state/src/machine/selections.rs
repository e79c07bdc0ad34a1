//! Selections: cached sets of the sequences that match a wildcard, built by one scan and then kept current.
//!
//! A query that would visit many subjects reports a cache miss instead. Fetching it scans a snapshot without the state lock,
//! and adds what was stored and removed meanwhile. Selections are local to the node, so apply never reads them.

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::Arc;

use mainstem_storage::StorageError;
use parking_lot::Mutex;

use super::cached_read::CacheMiss;
use super::postings::{block_prefix, last_posting_to, scan_postings};
use super::rows::Rows;
use super::seq_set::SeqSet;
use super::stream::StreamState;
use super::subjects::Subjects;
use super::{GroupMachine, View};
use crate::command::{ConsumerId, StreamId};
use crate::matching::Filters;

/// Maximum cached wildcard results (selections) per stream. Each costs a subject match for every message stored or removed.
const MAX_SELECTIONS: usize = 16;

/// Maximum memory for a stream's cached wildcard results.
const MAX_TOTAL_BYTES: u64 = 64 << 20;

/// Cached wildcard results that a stream keeps even beyond [`MAX_TOTAL_BYTES`]. One query needs at most this many.
const MIN_KEPT_SELECTIONS: usize = 2;

/// A cached wildcard result is dropped if it is not read during this many changes of its stream.
const MAX_UNREAD_CHANGES: u32 = 1 << 20;

/// Which messages of the matching subjects are selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    All,
    /// Each subject's last message at or below `up_to`. A removed message is not replaced by an earlier one, so consumers
    /// cannot share this selection.
    Last {
        consumer: ConsumerId,
        up_to: u64,
    },
}

/// Identifies a cached wildcard result (selection) that a query needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SelectionKey {
    stream: StreamId,
    filters: Vec<Vec<u8>>,
    rule: Rule,
}

#[cfg(test)]
impl SelectionKey {
    pub(super) fn all(stream: StreamId, filters: &Filters) -> Self {
        Self {
            stream,
            filters: filters.iter().map(<[u8]>::to_vec).collect(),
            rule: Rule::All,
        }
    }
}

#[derive(Debug)]
enum State {
    Scanning {
        /// Held by the scanning thread until its scan ends, so that other threads can wait for the result.
        running: Arc<Mutex<()>>,
        stored: SeqSet,
        removed: SeqSet,
    },
    Ready(SeqSet),
}

#[derive(Debug)]
struct Selection {
    filters: Filters,
    rule: Rule,
    state: State,
    unread_changes: u32,
    was_read: bool,
}

impl Selection {
    fn is_scanning(&self) -> bool {
        matches!(self.state, State::Scanning { .. })
    }

    /// Whether this cached result belongs to a consumer that has already copied it, and is unlikely to need it again.
    fn is_spent(&self) -> bool {
        self.was_read && self.rule != Rule::All
    }

    fn bytes(&self) -> u64 {
        match &self.state {
            State::Ready(seqs) => seqs.bytes(),
            State::Scanning { .. } => 0,
        }
    }
}

/// A stream's cached wildcard results, most recently read last.
#[derive(Debug, Default)]
pub(super) struct Selections(Vec<Selection>);

impl Selections {
    #[inline]
    pub(super) fn on_stored(&mut self, subject: &[u8], added: &RangeInclusive<u64>) {
        for selection in &mut self.0 {
            selection.unread_changes = selection.unread_changes.saturating_add(1);
            if let State::Scanning { stored: seqs, .. } | State::Ready(seqs) = &mut selection.state
                && selection.rule == Rule::All
                && selection.filters.matches(subject)
            {
                added.clone().for_each(|seq| seqs.insert(seq));
            }
        }
    }

    #[inline]
    pub(super) fn on_removed(&mut self, subject: &[u8], seq: u64) {
        for selection in &mut self.0 {
            selection.unread_changes = selection.unread_changes.saturating_add(1);
            if selection.filters.matches(subject) {
                match &mut selection.state {
                    State::Scanning { removed, .. } => removed.insert(seq),
                    State::Ready(seqs) => seqs.remove(seq),
                }
            }
        }
    }

    /// Returns the cached sequences for these filters; `None` if there are none or their scan is still running.
    pub(super) fn get(&mut self, filters: &Filters, rule: Rule) -> Option<&SeqSet> {
        let at = self.position(filters, rule)?;
        self.0[at..].rotate_left(1);
        let selection = self.0.last_mut()?;
        selection.unread_changes = 0;
        match &selection.state {
            State::Ready(seqs) => {
                selection.was_read = true;
                Some(seqs)
            }
            State::Scanning { .. } => None,
        }
    }

    fn position(&self, filters: &Filters, rule: Rule) -> Option<usize> {
        self.0
            .iter()
            .position(|selection| selection.rule == rule && selection.filters == *filters)
    }

    fn state(&self, filters: &Filters, rule: Rule) -> Option<&State> {
        self.position(filters, rule).map(|at| &self.0[at].state)
    }

    /// Drops the selections that have long been unread. While the limits are exceeded, also drops those that their consumer has
    /// copied, and then the least recently read. Running scans do not count, or they could displace a result before its first
    /// read.
    pub(super) fn evict(&mut self) {
        self.0
            .retain(|selection| selection.is_scanning() || selection.unread_changes < MAX_UNREAD_CHANGES);
        while self.exceeds_limits() {
            let spent = self.0.iter().position(Selection::is_spent);
            let Some(at) = spent.or_else(|| self.0.iter().position(|selection| !selection.is_scanning()))
            else {
                break;
            };
            self.0.remove(at);
        }
    }

    fn exceeds_limits(&self) -> bool {
        let count = self.0.iter().filter(|selection| !selection.is_scanning()).count();
        let bytes = || self.0.iter().map(Selection::bytes).sum::<u64>();
        count > MAX_SELECTIONS || (count > MIN_KEPT_SELECTIONS && bytes() > MAX_TOTAL_BYTES)
    }

    /// Takes the selection whose scan holds `lock`. There is none if the stream was emptied or replaced meanwhile.
    fn take_scanned(&mut self, lock: &Arc<Mutex<()>>) -> Option<Selection> {
        let at = self.0.iter().position(
            |selection| matches!(&selection.state, State::Scanning { running, .. } if Arc::ptr_eq(running, lock)),
        )?;
        Some(self.0.remove(at))
    }
}

impl StreamState {
    /// Fails with a cache miss if a scan for `filters` would be long and the caller can retry after caching the result.
    pub(super) fn defer_long_scan(
        &self,
        rows: &Rows,
        filters: &Filters,
        rule: Rule,
    ) -> Result<(), StorageError> {
        if !rows.read_mode.defers_scans() {
            return Ok(());
        }
        if self.subjects.selections.state(filters, rule).is_none() && !self.is_long_scan(rows, filters)? {
            return Ok(());
        }
        let error = StorageError::NotCached;
        rows.read_mode.record(&error, || {
            CacheMiss::Selection(SelectionKey {
                stream: self.id,
                filters: filters.iter().map(<[u8]>::to_vec).collect(),
                rule,
            })
        });
        Err(error)
    }
}

impl View {
    /// The sequences of [`last_per_subject`](View::last_per_subject) at or after `from`, for a consumer. `up_to` is not 0.
    pub fn initial_seqs(
        &mut self,
        (id, consumer): (StreamId, ConsumerId),
        filters: &Filters,
        from: u64,
        up_to: u64,
    ) -> Result<SeqSet, StorageError> {
        let rule = Rule::Last { consumer, up_to };
        if let Some((stream, cx)) = self.stream_and_context(id) {
            if let Some(seqs) = stream.subjects.selections.get(filters, rule) {
                return Ok(seqs.copy_from(from));
            }
            stream.defer_long_scan(&cx.rows, filters, rule)?;
        }
        let last = self.last_per_subject(id, filters, up_to)?;
        let mut seqs = SeqSet::default();
        for position in last.iter().filter(|position| position.seq >= from) {
            seqs.insert(position.seq);
        }
        Ok(seqs)
    }

    /// Drops the selections cached for a consumer's [`initial_seqs`](View::initial_seqs).
    pub fn release_initial_seqs(&mut self, (id, owner): (StreamId, ConsumerId)) {
        if let Some(stream) = self.streams.get_mut(&id) {
            let selections = &mut stream.subjects.selections.0;
            selections.retain(
                |selection| !matches!(selection.rule, Rule::Last { consumer, .. } if consumer == owner),
            );
        }
    }

    /// Creates a selection unless it exists, and starts recording the stream's changes in it. The caller holds `lock` until its
    /// scan ends.
    fn begin_selection(&mut self, key: &SelectionKey, filters: &Filters, lock: &Arc<Mutex<()>>) -> Begun {
        let Some((stream, cx)) = self.stream_and_context(key.stream) else {
            return Begun::Nothing;
        };
        match stream.subjects.selections.state(filters, key.rule) {
            Some(State::Scanning { running, .. }) => return Begun::Earlier(Arc::clone(running)),
            Some(State::Ready(_)) => return Begun::Nothing,
            None => {}
        }
        stream.subjects.selections.0.push(Selection {
            filters: filters.clone(),
            rule: key.rule,
            state: State::Scanning {
                running: Arc::clone(lock),
                stored: SeqSet::default(),
                removed: SeqSet::default(),
            },
            unread_changes: 0,
            was_read: false,
        });
        Begun::Scan(stream.snapshot(&cx.rows, filters).map(Box::new))
    }

    /// Completes a selection with the result of its scan.
    fn end_selection(
        &mut self,
        id: StreamId,
        lock: &Arc<Mutex<()>>,
        scanned: Result<SeqSet, StorageError>,
    ) -> Result<(), StorageError> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        let Some(mut selection) = stream.subjects.selections.take_scanned(lock) else {
            return Ok(());
        };
        debug_assert!(
            stream
                .subjects
                .selections
                .position(&selection.filters, selection.rule)
                .is_none(),
            "a stream must have only one selection for the same filters and rule"
        );
        let mut seqs = scanned?;
        // The scan saw a snapshot, so apply what was stored and removed since.
        if let State::Scanning { stored, removed, .. } = &selection.state {
            stored.iter_from(0).for_each(|seq| seqs.insert(seq));
            removed.iter_from(0).for_each(|seq| seqs.remove(seq));
            if seqs.len() == stream.msgs && !stream.is_covered(&selection.filters) {
                stream.record_covering(&selection.filters);
            }
        }
        selection.state = State::Ready(seqs);
        selection.unread_changes = 0;
        stream.subjects.selections.0.push(selection);
        stream.subjects.selections.evict();
        Ok(())
    }
}

/// The caller's next step after [`View::begin_selection`].
enum Begun {
    Nothing,
    /// Another thread is scanning for the selection, and holds this lock until it is done.
    Earlier(Arc<Mutex<()>>),
    /// Scan this snapshot. `None` if the store has no snapshots.
    Scan(Option<Box<(Rows, Subjects)>>),
}

impl GroupMachine {
    /// Builds a selection, or waits for the thread that is already building it. Blocks.
    pub(super) fn fetch_selection(&self, key: &SelectionKey) -> Result<(), StorageError> {
        self.fetch_selection_with(key, || {})
    }

    /// Builds a selection, and calls `after_snapshot` between the snapshot and the scan, so that tests can change the stream
    /// there.
    pub(super) fn fetch_selection_with(
        &self,
        key: &SelectionKey,
        after_snapshot: impl FnOnce(),
    ) -> Result<(), StorageError> {
        let filters = Filters::new(&key.filters);
        let lock = Arc::new(Mutex::new(()));
        let _running = lock.lock();
        let snapshot = match self.with(|view| view.begin_selection(key, &filters, &lock)) {
            Begun::Nothing => return Ok(()),
            Begun::Earlier(running) => {
                drop(running.lock());
                return Ok(());
            }
            Begun::Scan(snapshot) => snapshot,
        };
        after_snapshot();
        let scanned = match snapshot {
            Some(snapshot) => select(&snapshot.0, &snapshot.1, key, &filters),
            None => self.with(|view| match view.stream(key.stream) {
                Some(stream) => select(&view.cx.rows, &stream.subjects, key, &filters),
                None => Ok(SeqSet::default()),
            }),
        };
        self.with(|view| view.end_selection(key.stream, &lock, scanned))
    }
}

/// Scans the subject index for the sequences that match `filters` and the key's rule.
fn select(
    rows: &Rows,
    subjects: &Subjects,
    key: &SelectionKey,
    filters: &Filters,
) -> Result<SeqSet, StorageError> {
    let mut seqs = SeqSet::default();
    subjects.scan(rows, key.stream, filters, |subject, row| {
        let prefix = || block_prefix(rows, key.stream, subject);
        match key.rule {
            Rule::All => scan_postings(rows, &prefix(), row, 0, |seq| {
                seqs.insert(seq);
                ControlFlow::Continue(())
            })?,
            Rule::Last { up_to, .. } if row.last.seq <= up_to => seqs.insert(row.last.seq),
            Rule::Last { up_to, .. } if row.first <= up_to => {
                if let Some(seq) = last_posting_to(rows, &prefix(), row, up_to)? {
                    seqs.insert(seq);
                }
            }
            Rule::Last { .. } => {}
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(seqs)
}
