//! Finds the messages that a lagging reader must skip to stay within a byte limit.

use crate::command::StreamId;
use crate::error::Error;
use crate::machine::{Position, View};
use crate::matching::Filters;
use crate::replica_manager::replica::Replica;
use crate::{Reads, from_storage};

/// Messages looked up per step.
const LOOKUP_BATCH: usize = 1024;

impl Reads<'_> {
    /// Finds the newest matching messages from `from` on that total at most `max_bytes`. Returns the sequence at which they
    /// start, and the number of older matches. No payloads are read.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub async fn find_skip_position(
        self,
        account: &str,
        stream: &str,
        filters: &Filters,
        from: u64,
        max_bytes: u64,
    ) -> Result<(u64, u64), Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        let bounds = self.bounds(account, stream)?;
        let mut bytes = 0;
        let mut next = from;
        let mut count = 0;
        if bounds.bytes <= max_bytes {
            return Ok((next, count));
        }
        let add = |message: &Position| {
            bytes += u64::from(message.size);
            message.seq < bounds.last_seq
        };
        visit_matches(&replica, record.id, filters, from, add).await?;
        let pass = |message: &Position| {
            if bytes > max_bytes {
                (bytes, next, count) = (
                    bytes.saturating_sub(message.size.into()),
                    message.seq + 1,
                    count + 1,
                );
            }
            bytes > max_bytes
        };
        visit_matches(&replica, record.id, filters, from, pass).await?;
        Ok((next, count))
    }
}

async fn visit_matches(
    replica: &Replica,
    stream: StreamId,
    filters: &Filters,
    mut from: u64,
    mut visit: impl FnMut(&Position) -> bool,
) -> Result<(), Error> {
    loop {
        let query = |view: &mut View| {
            let mut found = Vec::new();
            view.next_matches(stream, filters, from, LOOKUP_BATCH, &mut found)
                .map_err(from_storage)?;
            Ok(found)
        };
        let found = replica.lookup(query).await?;
        match found.last() {
            Some(last) if found.iter().all(&mut visit) => from = last.seq + 1,
            _ => return Ok(()),
        }
        tokio::task::yield_now().await;
    }
}
