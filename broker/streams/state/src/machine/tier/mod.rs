//! Tiered storage: the oldest messages of a stream are stored as objects in a bucket, and rows in the state store describe those
//! objects.
//!
//! Objects cover consecutive sequences. Eviction removes uploaded messages from the front of the local stream, and they are
//! *remote* from then on. [`View`](super::View) finds remote messages in downloaded blocks, and reports a missing block as a
//! cache miss. Applying a log entry uses only the rows, never the bucket.

mod apply;
mod block;
mod cache;
mod moving;
mod plan;
mod read;

use std::cell::RefCell;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use mainstem_storage::StorageError;

pub use block::{Block, BlockRef, ObjectBuilder};
pub use cache::{BlockCache, is_remote_index};
pub use moving::{BlockLoss, TierRowsPage};
pub use plan::{TierPlan, TierUsage};
pub use read::BlockRequest;

use super::rows::Rows;
use super::stream::StreamState;
use crate::command::ObjectName;
use crate::keys::tier::{self, ObjectRow, Remote, TierRow, Totals};

/// A stream's tiered storage state.
#[derive(Default)]
pub(super) struct Tier {
    pub(super) row: TierRow,
    /// The most recently read object row, cached because consecutive lookups usually need the same row.
    recent: RefCell<Option<Arc<ObjectRow>>>,
    unmatched: read::UnmatchedRanges,
}

impl Tier {
    pub(super) fn new(row: TierRow) -> Box<Self> {
        Box::new(Self {
            row,
            ..Self::default()
        })
    }
}

impl ObjectRow {
    /// Returns the count and size of all uploaded messages below `seq`. The size of those within this object is prorated.
    fn totals_below(&self, seq: u64) -> Totals {
        let count = self.object.count_below(seq);
        let bytes = u128::from(self.object.bytes) * u128::from(count) / u128::from(self.object.msgs().max(1));
        Totals {
            msgs: self.before.msgs + count,
            bytes: self.before.bytes + bytes as u64,
        }
    }
}

impl StreamState {
    fn remote(&self) -> Remote {
        self.tier.as_ref().map(|tier| tier.row.remote).unwrap_or_default()
    }

    /// Whether some of the stream's messages are only in the bucket.
    #[inline]
    pub fn has_remote(&self) -> bool {
        self.tier
            .as_ref()
            .is_some_and(|tier| tier.row.remote.totals.msgs > 0)
    }

    /// Count and size of the stream's messages that are only in the bucket.
    pub fn remote_totals(&self) -> Totals {
        self.remote().totals
    }

    /// The sequence of the first message, local or remote; the next sequence if the stream is empty.
    #[inline]
    pub fn oldest_seq(&self) -> u64 {
        if self.has_remote() {
            self.remote().first_seq
        } else {
            self.first_seq
        }
    }

    /// Sequence of the stream's first local message, that is, the first one still stored on the replicas.
    #[inline]
    pub fn first_local_seq(&self) -> u64 {
        self.first_seq
    }

    /// The number of local and remote messages.
    pub fn total_msgs(&self) -> u64 {
        self.msgs + self.remote_totals().msgs
    }

    /// The accounted size of the local and remote messages.
    pub fn total_bytes(&self) -> u64 {
        self.bytes + self.remote_totals().bytes
    }

    /// The timestamp from which the expiry of the oldest remote messages is computed: that of their object's last message,
    /// because an object expires as a whole.
    pub fn remote_expiry_ns(&self) -> Option<u64> {
        self.has_remote().then(|| self.remote().first_object_last_ns)
    }

    /// Timestamp of the first remote message. After a purge, this is the timestamp of the first message in that message's object.
    pub fn remote_first_ns(&self) -> Option<u64> {
        self.has_remote().then(|| self.remote().first_ns)
    }

    /// Whether the bucket has a copy of any of the stream's retained messages.
    pub fn has_objects(&self) -> bool {
        self.uploaded_seq() >= self.oldest_seq()
    }

    /// Whether the stream has tiered storage enabled, or still has objects that need maintenance.
    pub fn uses_tier(&self) -> bool {
        let has_rows = |tier: &Tier| tier.row.row_count > 0 || tier.row.pending.is_some();
        self.tier.as_deref().is_some_and(has_rows) || self.config.is_tiered()
    }

    fn uploaded_seq(&self) -> u64 {
        self.tier.as_ref().map_or(0, |tier| tier.row.uploaded_seq)
    }

    /// Whether message `seq` is retained and may have been sent to the bucket.
    pub(super) fn is_exported(&self, seq: u64) -> bool {
        let exported_seq = self.tier.as_ref().map_or(0, |tier| tier.row.exported_seq);
        (self.oldest_seq()..=exported_seq).contains(&seq)
    }

    /// Visits the stream's objects in sequence order, starting with the one that covers `seq`.
    fn visit_objects(
        &self,
        rows: &Rows,
        seq: u64,
        mut visit: impl FnMut(ObjectRow) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        let from = tier::object_key(rows.group(), self.id, seq);
        rows.scan_prefix_from(&from, &tier::objects_prefix(rows.group(), self.id), |_, value| {
            let row = ObjectRow::decode(value).map_err(|error| rows.damaged("object record", error))?;
            Ok(visit(row))
        })
    }

    /// The object that covers `seq`; `None` if `seq` is not uploaded.
    fn object_at(&self, rows: &Rows, seq: u64) -> Result<Option<Arc<ObjectRow>>, StorageError> {
        let Some(tier) = self.tier.as_ref().filter(|tier| seq <= tier.row.uploaded_seq) else {
            return Ok(None);
        };
        let covers = |row: &ObjectRow| (row.object.name.first_seq..=row.object.last_seq()).contains(&seq);
        let mut recent = tier.recent.borrow_mut();
        if !recent.as_deref().is_some_and(covers) {
            *recent = None;
            self.visit_objects(rows, seq, |row| {
                *recent = Some(Arc::new(row));
                ControlFlow::Break(())
            })?;
        }
        Ok(recent.clone())
    }

    /// Whether the object `name` is committed for this stream and not retired.
    fn has_object(&self, rows: &Rows, name: ObjectName) -> Result<bool, StorageError> {
        let found = self.object_at(rows, name.first_seq)?;
        Ok(found.is_some_and(|row| row.object.name == name))
    }

    /// Whether the object `name` can be withdrawn: the stream has that object, and every retained message in it or after it has a
    /// local copy.
    fn can_withdraw(&self, rows: &Rows, name: ObjectName) -> Result<bool, StorageError> {
        Ok(!self.is_discarded()
            && self.has_object(rows, name)?
            && self.next_remote(rows, name.first_seq)?.is_none())
    }

    /// The first uploaded message at or after `seq`, with its object.
    fn next_uploaded(
        &self,
        rows: &Rows,
        mut seq: u64,
    ) -> Result<Option<(u64, Arc<ObjectRow>)>, StorageError> {
        while let Some(row) = self.object_at(rows, seq)? {
            match row.object.next_message(seq) {
                Some(found) => return Ok(Some((found, row))),
                None => seq = row.object.last_seq() + 1,
            }
        }
        Ok(None)
    }

    /// The first remote message at or after `seq`, with its object.
    fn next_remote(&self, rows: &Rows, seq: u64) -> Result<Option<(u64, Arc<ObjectRow>)>, StorageError> {
        if seq >= self.first_seq || !self.has_remote() {
            return Ok(None);
        }
        let found = self.next_uploaded(rows, seq.max(self.oldest_seq()))?;
        Ok(found.filter(|(found, _)| *found < self.first_seq))
    }

    /// Whether message `seq` exists, either locally or in the bucket.
    pub(super) fn is_retained(&self, rows: &Rows, seq: u64) -> Result<bool, StorageError> {
        if seq >= self.first_seq {
            return self.is_live(rows, seq);
        }
        Ok(self
            .next_remote(rows, seq)?
            .is_some_and(|(found, _)| found == seq))
    }

    /// Returns the count and size of the uploaded messages in `seqs`. The range must not start below the stream's oldest message.
    fn uploaded_in(&self, rows: &Rows, seqs: Range<u64>) -> Result<Totals, StorageError> {
        let Some(tier) = self.tier.as_ref().filter(|_| !seqs.is_empty()) else {
            return Ok(Totals::default());
        };
        let totals_below = |seq| {
            let row = self.object_at(rows, seq)?;
            Ok::<_, StorageError>(row.map_or(tier.row.uploaded, |row| row.totals_below(seq)))
        };
        let end = totals_below(seqs.end)?;
        let start = totals_below(seqs.start)?;
        Ok(Totals {
            msgs: end.msgs.saturating_sub(start.msgs),
            bytes: end.bytes.saturating_sub(start.bytes),
        })
    }

    /// The number of remote messages in `seqs`.
    pub(super) fn count_remote_in(&self, rows: &Rows, seqs: Range<u64>) -> Result<u64, StorageError> {
        let seqs = seqs.start.max(self.oldest_seq())..seqs.end.min(self.first_seq);
        Ok(self.uploaded_in(rows, seqs)?.msgs)
    }

    /// Finds, by binary search, the first object that has retained messages and ends at or after the time `at_ns`.
    fn first_object_since(&self, rows: &Rows, at_ns: u64) -> Result<Option<Arc<ObjectRow>>, StorageError> {
        let mut low = self.oldest_seq();
        let mut high = self.uploaded_seq() + 1;
        while low < high {
            let middle = low.midpoint(high);
            match self.object_at(rows, middle)? {
                Some(row) if row.object.last_ns() < at_ns => low = row.object.last_seq() + 1,
                Some(row) => high = row.object.name.first_seq.min(middle),
                None => high = middle,
            }
        }
        self.object_at(rows, low)
    }
}
