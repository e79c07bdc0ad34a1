//! Counts the messages in a range of sequences.

use std::ops::Range;

use mainstem_storage::StorageError;

use super::View;
use crate::command::StreamId;

impl View {
    /// The number of messages with a sequence in `seqs`. Reads one bit for each local sequence, and only if the stream has gaps.
    pub fn count_in(&self, id: StreamId, seqs: Range<u64>) -> Result<u64, StorageError> {
        let Some(stream) = self.stream(id) else {
            return Ok(0);
        };
        let remote = stream.count_remote_in(&self.cx.rows, seqs.clone())?;
        let first = seqs.start.max(stream.first_seq);
        let end = seqs.end.min(stream.last_seq + 1);
        if first >= end {
            return Ok(remote);
        }
        let deleted = if stream.num_deleted() > 0 {
            stream.deleted.count(&self.cx.rows, id, first, end - 1)?
        } else {
            0
        };
        Ok(remote + end - first - deleted)
    }
}
