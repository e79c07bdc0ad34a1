//! The stream catalog: streams by ID, account and name, and the subjects that they capture.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::StagedStream;
use super::totals::Totals;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::matching;

/// A stream's metadata record: its identity, group and configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamRecord {
    pub id: StreamId,
    pub account: Arc<str>,
    /// The data group that holds the stream.
    pub group: u32,
    pub created_ns: u64,
    pub config: Arc<StreamConfig>,
    pub moves: Moves,
}

impl StreamRecord {
    /// Whether a move has completed since an `earlier` record of the stream. It may be back in the same group.
    pub fn has_moved_since(&self, earlier: &Self) -> bool {
        self.group != earlier.group || self.moves.arrival_move_id != earlier.moves.arrival_move_id
    }
}

/// The state of a stream's moves between groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moves {
    /// ID of the last move that was started, which is also the number of moves.
    pub last_move_id: u64,
    /// Target group of the move in progress.
    pub target_group: Option<u32>,
    /// ID of the move that brought the stream to its group; 0 if it was created there.
    pub arrival_move_id: u64,
}

impl Moves {
    /// ID and target group of the move in progress.
    pub fn current(&self) -> Option<(u64, u32)> {
        Some((self.last_move_id, self.target_group?))
    }
}

/// The metadata records of all streams.
#[derive(Debug, Default)]
pub struct StreamCatalog {
    by_id: BTreeMap<u64, Arc<StreamRecord>>,
    /// IDs of the streams with a move in progress.
    moving: BTreeSet<u64>,
    accounts: HashMap<Arc<str>, Account>,
    totals: Totals,
    groups: BTreeMap<u32, Totals>,
    /// Streams being restored. They count only toward the load of their groups.
    staged: BTreeMap<StreamId, StagedStream>,
    /// Move ID of the last cluster restore that began. Streams of a restore arrive as in a move, with this ID.
    pub last_restore_move_id: u64,
    /// Changes whenever any record does. Not replicated, and never repeats in a process, even after a snapshot replaces the
    /// catalog.
    pub version: u64,
}

#[derive(Debug, Default)]
struct Account {
    by_name: BTreeMap<Box<str>, StreamId>,
    /// Subjects without wildcards.
    literals: HashMap<Box<str>, StreamId>,
    wildcards: Vec<(Box<str>, StreamId)>,
    totals: Totals,
}

impl StreamCatalog {
    pub fn get(&self, id: StreamId) -> Option<Arc<StreamRecord>> {
        self.by_id.get(&id.0).cloned()
    }

    pub fn find(&self, account: &str, name: &str) -> Option<Arc<StreamRecord>> {
        let id = self.accounts.get(account)?.by_name.get(name)?;
        self.get(*id)
    }

    pub fn count(&self, account: &str) -> usize {
        self.accounts
            .get(account)
            .map_or(0, |account| account.by_name.len())
    }

    /// Totals for one account, or for all if `None`.
    pub fn totals(&self, account: Option<&str>) -> Totals {
        let account_totals = |account| self.accounts.get(account).map(|account| account.totals);
        account
            .map_or(Some(self.totals), account_totals)
            .unwrap_or_default()
    }

    /// Totals of a group's streams. A moving stream counts toward its target.
    pub fn group_totals(&self, group: u32) -> Totals {
        self.groups.get(&group).copied().unwrap_or_default()
    }

    fn update_totals(&mut self, record: &StreamRecord, sign: i64) {
        static NEXT_VERSION: AtomicU64 = AtomicU64::new(1);
        self.version = NEXT_VERSION.fetch_add(1, Ordering::Relaxed);
        let account = self.accounts.entry(Arc::clone(&record.account)).or_default();
        let group = self
            .groups
            .entry(record.moves.target_group.unwrap_or(record.group))
            .or_default();
        for totals in [&mut self.totals, &mut account.totals, group] {
            totals.add_stream(&record.config, sign);
        }
    }

    pub fn accounts(&self) -> Vec<Arc<str>> {
        self.accounts.keys().cloned().collect()
    }

    /// All streams, ordered by ID.
    pub fn all(&self) -> impl Iterator<Item = &Arc<StreamRecord>> {
        self.by_id.values()
    }

    /// The streams with IDs above `id`, ordered by ID.
    pub fn after(&self, id: StreamId) -> impl Iterator<Item = &Arc<StreamRecord>> {
        let after = (Bound::Excluded(id.0), Bound::Unbounded);
        self.by_id.range(after).map(|(_, record)| record)
    }

    /// The streams with a move in progress, ordered by ID.
    pub fn moving(&self) -> impl Iterator<Item = &Arc<StreamRecord>> {
        self.moving.iter().filter_map(|id| self.by_id.get(id))
    }

    /// The streams of an account, ordered by name.
    pub fn in_account<'a>(&'a self, account: &str) -> impl Iterator<Item = &'a Arc<StreamRecord>> {
        self.accounts
            .get(account)
            .into_iter()
            .flat_map(|account| account.by_name.values())
            .filter_map(|id| self.by_id.get(&id.0))
    }

    /// Whether a stream other than `except` captures any subject that overlaps with `subjects`.
    pub fn overlaps(&self, account: &str, subjects: &[Box<str>], except: Option<StreamId>) -> bool {
        let Some(account) = self.accounts.get(account) else {
            return false;
        };
        subjects.iter().any(|subject| account.overlaps(subject, except))
    }

    /// Whether a stream can be added. A negative `max_streams` is no limit.
    pub fn check_new(&self, account: &str, config: &StreamConfig, max_streams: i64) -> Result<(), Error> {
        if self.staged().any(|staged| staged.keeps_id) {
            // The cluster stays empty until its restore ends.
            Err(Error::NotAvailable)
        } else if self.find(account, &config.name).is_some() {
            Err(Error::StreamNameInUse)
        } else if max_streams >= 0 && self.count(account) as i64 >= max_streams {
            Err(Error::MaximumStreams)
        } else if self.overlaps(account, &config.subjects, None) {
            Err(Error::SubjectsOverlap)
        } else {
            Ok(())
        }
    }

    pub fn staged(&self) -> impl Iterator<Item = &StagedStream> {
        self.staged.values()
    }

    pub fn get_staged(&self, id: StreamId) -> Option<&StagedStream> {
        self.staged.get(&id)
    }

    pub(super) fn stage(&mut self, staged: StagedStream) {
        self.groups
            .entry(staged.record.group)
            .or_default()
            .add_stream(&staged.record.config, 1);
        self.staged.insert(staged.record.id, staged);
    }

    pub(super) fn unstage(&mut self, id: StreamId) {
        if let Some(StagedStream { record, .. }) = self.staged.remove(&id) {
            self.groups
                .entry(record.group)
                .or_default()
                .add_stream(&record.config, -1);
        }
    }

    pub fn insert(&mut self, record: Arc<StreamRecord>) {
        self.remove(record.id);
        self.update_totals(&record, 1);
        let account = self.accounts.entry(Arc::clone(&record.account)).or_default();
        account.by_name.insert(Box::from(&*record.config.name), record.id);
        for subject in &record.config.subjects {
            if matching::has_wildcard(subject) {
                account.wildcards.push((subject.clone(), record.id))
            } else {
                account.literals.insert(subject.clone(), record.id);
            }
        }
        if record.moves.target_group.is_some() {
            self.moving.insert(record.id.0);
        }
        self.by_id.insert(record.id.0, record);
    }

    pub fn remove(&mut self, id: StreamId) -> Option<Arc<StreamRecord>> {
        let record = self.by_id.remove(&id.0)?;
        self.moving.remove(&id.0);
        self.update_totals(&record, -1);
        if let Some(account) = self.accounts.get_mut(&record.account) {
            account.by_name.remove(&*record.config.name);
            for subject in &record.config.subjects {
                if account.literals.get(subject) == Some(&id) {
                    account.literals.remove(subject);
                }
            }
            account.wildcards.retain(|(_, owner)| *owner != id);
            if account.by_name.is_empty() {
                self.accounts.remove(&record.account);
            }
        }
        Some(record)
    }
}

impl Account {
    fn overlaps(&self, subject: &str, except: Option<StreamId>) -> bool {
        let other = |id: &StreamId| except != Some(*id);
        if self
            .wildcards
            .iter()
            .any(|(wildcard, id)| other(id) && matching::overlap(wildcard, subject))
        {
            return true;
        }
        if matching::has_wildcard(subject) {
            self.literals
                .iter()
                .any(|(literal, id)| other(id) && matching::overlap(subject, literal))
        } else {
            self.literals.get(subject).is_some_and(other)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(id: u64, name: &str, subjects: &[&str]) -> Arc<StreamRecord> {
        Arc::new(StreamRecord {
            id: StreamId(id),
            account: Arc::from("A"),
            group: 1,
            created_ns: 0,
            config: Arc::new(StreamConfig {
                name: name.into(),
                subjects: subjects.iter().map(|subject| Box::from(*subject)).collect(),
                ..StreamConfig::default()
            }),
            moves: Moves::default(),
        })
    }

    fn overlaps(catalog: &StreamCatalog, subject: &str, except: Option<u64>) -> bool {
        catalog.overlaps("A", &[subject.into()], except.map(StreamId))
    }

    #[test]
    fn a_stream_that_returned_to_its_group_has_moved() {
        let earlier = record(1, "S", &[]);
        let mut latest = StreamRecord::clone(&earlier);
        latest.moves.last_move_id = 2;
        assert!(!latest.has_moved_since(&earlier), "aborted moves do not count");
        latest.moves.arrival_move_id = 2;
        assert!(latest.has_moved_since(&earlier));
    }

    #[test]
    fn totals_track_updates_moves_and_deletions() {
        use crate::config::Storage::{File, Memory};
        let mut catalog = StreamCatalog::default();
        for (id, max_bytes, to) in [(1, 7, None), (2, i64::MAX, None), (1, 10, Some(2))] {
            let mut one = Arc::unwrap_or_clone(record(id, &id.to_string(), &[]));
            let config = Arc::make_mut(&mut one.config);
            (config.max_bytes, config.num_replicas, one.moves.target_group) = (max_bytes, 3, to);
            catalog.insert(one.into());
        }
        assert_eq!(catalog.totals(None).reserved_bytes(File), i64::MAX);
        catalog.remove(StreamId(2));
        let queries = [(None, File), (Some("A"), File), (Some("B"), File), (None, Memory)];
        assert_eq!(
            queries.map(|(scope, storage)| catalog.totals(scope).reserved_bytes(storage)),
            [30, 30, 0, 0]
        );
        assert_eq!([1, 2].map(|group| catalog.group_totals(group).streams), [0, 1]);
    }

    #[test]
    fn subjects_of_other_streams_overlap() {
        let mut catalog = StreamCatalog::default();
        catalog.insert(record(1, "one", &["a.b", "c.*"]));
        assert!(overlaps(&catalog, "a.b", None));
        assert!(overlaps(&catalog, "a.*", None));
        assert!(overlaps(&catalog, "c.d", None));
        assert!(overlaps(&catalog, "c.>", None));
        assert!(!overlaps(&catalog, "a.c", None));
        assert!(!overlaps(&catalog, "a.b", Some(1)));
        assert!(!catalog.overlaps("B", &["a.b".into()], None));
    }

    #[test]
    fn released_subjects_no_longer_overlap() {
        let mut catalog = StreamCatalog::default();
        catalog.insert(record(1, "one", &["a", "b.>"]));
        catalog.insert(record(1, "one", &["c"]));
        assert!(!overlaps(&catalog, "a", None) && !overlaps(&catalog, "b.c", None));
        assert!(overlaps(&catalog, "c", None));
        catalog.remove(StreamId(1));
        assert!(!overlaps(&catalog, "c", None));
        assert_eq!(catalog.count("A"), 0);
        assert!(catalog.accounts().is_empty());
    }
}
