//! Deduplication: the message IDs within a stream's duplicate window, in time buckets.

use std::collections::VecDeque;

use mainstem_storage::StorageError;

use super::rows::Rows;
use super::runs::Runs;
use crate::command::StreamId;
use crate::keys::msg_id::{self, MsgIdRow};

/// Buckets per duplicate window. IDs expire one bucket at a time.
const BUCKETS_PER_WINDOW: u64 = 4;

/// Maximum IDs per stream. Beyond it, the oldest bucket is dropped early.
const MAX_MSG_IDS: u64 = if cfg!(test) { 40_000 } else { 4_000_000 };

/// A stream's ID buckets, oldest first: each has the time of its first ID and its ID count. The times ascend, except across a
/// rewind of the group's time.
#[derive(Debug, Default)]
pub(crate) struct MsgIds {
    pub(super) buckets: VecDeque<(u64, u64)>,
}

impl MsgIds {
    /// Sequence of the message that was stored with this ID within the window, if any.
    pub(crate) fn get(
        &self,
        (rows, runs): (&Rows, &Runs),
        stream: StreamId,
        id: &[u8],
        window_ns: u64,
        now_ns: u64,
    ) -> Result<Option<u64>, StorageError> {
        for (bucket, _) in self.buckets.iter().rev() {
            let key = msg_id::key(rows.group(), stream, *bucket, id);
            if let Some(value) = rows.get(&key)? {
                let seen = MsgIdRow::decode(&value).map_err(|error| rows.damaged("message ID", error))?;
                let stored_ns = runs.removable_timestamp_ns(seen.seq, seen.timestamp_ns);
                // A move sorts a bucket from the future behind newer ones, which may have the ID too.
                if now_ns.saturating_sub(stored_ns) < window_ns {
                    return Ok(Some(seen.seq));
                }
            }
        }
        Ok(None)
    }

    pub(crate) fn insert(
        &mut self,
        rows: &mut Rows,
        stream: StreamId,
        id: &[u8],
        seen: MsgIdRow,
        window_ns: u64,
    ) {
        let now_ns = seen.timestamp_ns;
        self.expire(rows, stream, now_ns.saturating_sub(window_ns));
        let bucket = match self.buckets.back_mut() {
            // A full bucket is closed early, or all IDs would be dropped together. IDs with the same timestamp stay in one
            // bucket.
            Some((first_ns, count))
                if now_ns.wrapping_sub(*first_ns) < window_ns / BUCKETS_PER_WINDOW
                    && (*count < MAX_MSG_IDS / BUCKETS_PER_WINDOW || now_ns == *first_ns) =>
            {
                *count += 1;
                *first_ns
            }
            _ => {
                self.buckets.push_back((now_ns, 1));
                now_ns
            }
        };
        rows.put(msg_id::key(rows.group(), stream, bucket, id), seen.encode());
    }

    /// Adds an ID from a moved stream to its original bucket.
    pub(super) fn insert_moved(
        &mut self,
        rows: &mut Rows,
        stream: StreamId,
        (bucket, id): (u64, &[u8]),
        seen: MsgIdRow,
    ) -> Result<(), StorageError> {
        let key = msg_id::key(rows.group(), stream, bucket, id);
        if rows.get(&key)?.is_some() {
            return Ok(());
        }
        rows.put(key, seen.encode());
        match self
            .buckets
            .binary_search_by_key(&bucket, |(first_ns, _)| *first_ns)
        {
            Ok(at) => self.buckets[at].1 += 1,
            Err(at) => self.buckets.insert(at, (bucket, 1)),
        }
        Ok(())
    }

    /// Drops the buckets whose IDs all predate `before_ns`, and the oldest ones while over the limit.
    fn expire(&mut self, rows: &mut Rows, stream: StreamId, before_ns: u64) {
        let mut total: u64 = self.buckets.iter().map(|(_, count)| count).sum();
        while let Some((bucket, count)) = self.buckets.front().copied() {
            // All IDs of a bucket are older than the start of any later one.
            let is_old = self
                .buckets
                .iter()
                .skip(1)
                .any(|(later_ns, _)| *later_ns <= before_ns);
            if !is_old && total < MAX_MSG_IDS {
                break;
            }
            total -= count;
            self.buckets.pop_front();
            rows.delete_prefix(&msg_id::bucket_prefix(rows.group(), stream, bucket));
        }
    }
}
