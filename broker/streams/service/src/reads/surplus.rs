//! Finds the messages that a lagging reader must skip to stay within a byte limit.

use crate::command::StreamId;
use crate::error::Error;
use crate::machine::{Position, View};
use crate::matching::Filters;
use crate::replicas::lane::Lane;
use crate::{Streams, from_storage};

/// Messages looked up per step.
const MOST: usize = 1024;

impl Streams {
    /// Finds the newest matching messages from `from` on that total at most `max_bytes`. Returns the sequence at which they
    /// start, and the number of older matches. No payloads are read.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    pub async fn surplus(
        &self,
        account: &str,
        stream: &str,
        filters: &Filters,
        from: u64,
        max_bytes: u64,
    ) -> Result<(u64, u64), Error> {
        let ((placed, lane), ends) = (self.locate_whole(account, stream)?, self.ends(account, stream)?);
        let (mut bytes, mut next, mut count) = (0, from, 0);
        if ends.bytes <= max_bytes {
            return Ok((next, count));
        }
        let add = |message: &Position| {
            bytes += u64::from(message.size);
            message.seq < ends.last_seq
        };
        walk(&lane, placed.id, filters, from, add).await?;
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
        walk(&lane, placed.id, filters, from, pass).await?;
        Ok((next, count))
    }
}

async fn walk(
    lane: &Lane,
    stream: StreamId,
    filters: &Filters,
    mut from: u64,
    mut goes_on: impl FnMut(&Position) -> bool,
) -> Result<(), Error> {
    loop {
        let look = |view: &mut View| {
            let mut found = Vec::new();
            view.next_matches(stream, filters, from, MOST, &mut found)
                .map_err(from_storage)?;
            Ok(found)
        };
        let found = lane.look(look).await?;
        match found.last() {
            Some(last) if found.iter().all(&mut goes_on) => from = last.seq + 1,
            _ => return Ok(()),
        }
        tokio::task::yield_now().await;
    }
}
