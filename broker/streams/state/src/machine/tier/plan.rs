//! Decides which tiered storage work a stream's leader does next.

use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use crate::command::{ObjectName, RetiredObject, StreamId, TierObject};
use crate::keys::tier;
use crate::machine::rows::Rows;
use crate::machine::stream::StreamState;
use crate::machine::{View, is_ahead};

/// Maximum rows that one lookup reads for each kind of work, such as eviction or deletion.
const MAX_ROWS: usize = 256;

/// A stream's size, split between local storage and the bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierUsage {
    pub local_bytes: u64,
    pub remote_bytes: u64,
    /// The part of `local_bytes` that awaits upload.
    pub backlog_bytes: u64,
}

/// The tiered storage work that is due for one stream.
#[derive(Debug, Default)]
pub struct TierPlan {
    pub usage: TierUsage,
    /// Whether a [`Retire`](crate::command::TierStep::Retire) step is due, to mark unneeded objects or an abandoned upload for
    /// deletion.
    pub needs_retire: bool,
    /// Sequence of the stream's first local message, that is, the first one still stored on the replicas.
    pub first_local_seq: u64,
    /// Sequence below which the local copies of uploaded messages are due for eviction; `None` if no eviction is due.
    pub evict_below: Option<u64>,
    /// Retired objects whose deletion delay has passed.
    pub deletable: Vec<RetiredObject>,
    /// First sequence of the next object to upload.
    pub upload_seq: u64,
    /// The timestamp of the oldest message that may be uploaded now.
    pub backlog_since_ns: Option<u64>,
    /// Estimated size of the part of the upload backlog that precedes any open transaction.
    pub stable_backlog_bytes: u64,
}

impl StreamState {
    fn tier_usage(&self, rows: &Rows) -> Result<TierUsage, StorageError> {
        let mut backlog_bytes = 0;
        if self.config.is_tiered() && self.next_live(rows, self.uploaded_seq() + 1)?.is_some() {
            let copied = self.uploaded_in(rows, self.first_seq..self.uploaded_seq() + 1)?;
            backlog_bytes = self.bytes.saturating_sub(copied.bytes);
        }
        Ok(TierUsage {
            local_bytes: self.bytes,
            remote_bytes: self.remote_totals().bytes,
            backlog_bytes,
        })
    }

    fn needs_retire(&self, rows: &Rows) -> Result<bool, StorageError> {
        let Some(tier) = &self.tier else { return Ok(false) };
        let mut needs_retire = tier.row.pending.is_some() || tier.row.is_discarded;
        self.visit_objects(rows, 0, |first| {
            needs_retire |= first.object.last_seq() < self.oldest_seq() || self.config.discards_tier();
            ControlFlow::Break(())
        })?;
        Ok(needs_retire)
    }

    /// Walks the objects from `seq` on while `is_excess` holds, and returns the sequence that follows the last such object.
    /// `is_excess` receives each object and the number of bytes from `seq` to that object's end.
    fn end_of_excess(
        &self,
        rows: &Rows,
        seq: u64,
        is_excess: impl Fn(&TierObject, u64) -> bool,
    ) -> Result<Option<u64>, StorageError> {
        let mut end = None;
        let mut start_bytes = None;
        let mut count = 0;
        self.visit_objects(rows, seq, |row| {
            let start_bytes = *start_bytes.get_or_insert_with(|| row.totals_below(seq).bytes);
            count += 1;
            if count > MAX_ROWS || !is_excess(&row.object, row.totals_below(u64::MAX).bytes - start_bytes) {
                return ControlFlow::Break(());
            }
            end = Some(row.object.last_seq() + 1);
            ControlFlow::Continue(())
        })?;
        Ok(end)
    }

    fn evict_below(&self, rows: &Rows, now_ns: u64) -> Result<Option<u64>, StorageError> {
        let retention = self.config.local_retention();
        let end = self.end_of_excess(rows, self.first_seq, |object, bytes| {
            retention
                .age_ns
                .is_some_and(|age_ns| object.last_ns().saturating_add(age_ns) <= now_ns)
                || retention
                    .bytes
                    .is_some_and(|kept| self.bytes.saturating_sub(bytes) >= kept)
        })?;
        Ok(end.filter(|end| self.eviction_end().min(*end) > self.first_seq))
    }

    fn retired_before(&self, rows: &Rows, before_ns: u64) -> Result<Vec<RetiredObject>, StorageError> {
        let mut found = Vec::new();
        rows.scan_prefix(&tier::retired_prefix(rows.group(), self.id), |_, value| {
            let object =
                tier::decode_retired(value).map_err(|error| rows.damaged("retired object", error))?;
            if object.retired_ns > before_ns || found.len() == MAX_ROWS {
                return Ok(ControlFlow::Break(()));
            }
            found.push(object);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }
}

impl View {
    pub fn tier_usage(&self, id: StreamId) -> Result<TierUsage, StorageError> {
        self.stream(id).map_or(Ok(TierUsage::default()), |stream| {
            stream.tier_usage(&self.cx.rows)
        })
    }

    pub fn tier_plan(
        &mut self,
        id: StreamId,
        now_ns: u64,
        delete_delay_ns: u64,
    ) -> Result<TierPlan, StorageError> {
        // An uploaded object's timestamps cannot be corrected, so uploads wait while the Raft group's clock may be wrong.
        let is_time_settled = self.unconfirmed_step.is_none() && !is_ahead(self.last_ns, now_ns);
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(TierPlan::default());
        };
        let rows = &cx.rows;
        let mut plan = TierPlan {
            usage: stream.tier_usage(rows)?,
            needs_retire: stream.needs_retire(rows)?,
            first_local_seq: stream.first_seq,
            evict_below: stream.evict_below(rows, now_ns)?,
            deletable: stream.retired_before(rows, now_ns.saturating_sub(delete_delay_ns))?,
            upload_seq: stream.uploaded_seq() + 1,
            ..TierPlan::default()
        };
        if is_time_settled
            && stream.config.uploads()
            && let Some(seq) = stream.first_live_in(rows, plan.upload_seq, stream.stable_seq())?
        {
            plan.backlog_since_ns = stream.position(rows, seq)?.map(|position| position.timestamp_ns);
            let stable = u128::from(plan.usage.backlog_bytes) * u128::from(stream.stable_seq() + 1 - seq);
            plan.stable_backlog_bytes = (stable / u128::from(stream.last_seq + 1 - seq)) as u64;
        }
        Ok(plan)
    }

    /// Whether the object `name` is committed for stream `id` and not retired.
    pub fn has_object(&self, id: StreamId, name: ObjectName) -> Result<bool, StorageError> {
        self.stream(id)
            .map_or(Ok(false), |stream| stream.has_object(&self.cx.rows, name))
    }

    /// Whether a [`Withdraw`](crate::command::TierStep::Withdraw) step for this object would be accepted.
    pub fn can_withdraw(&self, id: StreamId, name: ObjectName) -> Result<bool, StorageError> {
        self.stream(id)
            .map_or(Ok(false), |stream| stream.can_withdraw(&self.cx.rows, name))
    }

    /// Returns the sequence that follows the oldest whole objects that can be removed while the stream keeps at least
    /// `keep_bytes`.
    pub fn remote_surplus_end(&self, id: StreamId, keep_bytes: u64) -> Result<Option<u64>, StorageError> {
        let Some(stream) = self.stream(id) else {
            return Ok(None);
        };
        let surplus = stream.total_bytes().saturating_sub(keep_bytes);
        stream.end_of_excess(&self.cx.rows, stream.oldest_seq(), |_, bytes| bytes <= surplus)
    }

    /// Returns one page of the stream's objects that have retained messages at or after `seq`.
    pub fn objects_from(&self, id: StreamId, seq: u64) -> Result<Vec<TierObject>, StorageError> {
        let mut objects = Vec::new();
        if let Some(stream) = self.stream(id) {
            stream.visit_objects(&self.cx.rows, seq.max(stream.oldest_seq()), |row| {
                objects.push(row.object);
                if objects.len() == MAX_ROWS {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            })?;
        }
        Ok(objects)
    }
}
