//! Compacting and trimming a stream. A frontend decides what to remove.

use crate::command::{Command, Outcome, StreamId};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::View;
use crate::types::PurgeOptions;
use crate::{Streams, from_storage};

/// Maximum records or writers visited per lookup.
pub(crate) const LOOKUP_LIMIT: usize = 1024;

impl Streams {
    /// Removes the superseded messages in `ranges`, and returns their number. A non-empty `note` is
    /// [stored](crate::Reads::compaction_note) with the stream.
    ///
    /// # Errors
    /// Some of the messages may not have been removed.
    pub async fn compact(
        &self,
        stream: StreamId,
        ranges: Vec<(u64, u64)>,
        note: &[u8],
    ) -> Result<u64, Error> {
        let note = note.into();
        self.repeat_until_done(stream, &Command::Compact { stream, ranges, note })
            .await
    }

    /// Repeats a command until it completes. Returns the number of messages removed.
    pub(crate) async fn repeat_until_done(&self, stream: StreamId, command: &Command) -> Result<u64, Error> {
        let mut total = 0;
        loop {
            match self.propose_to_stream(stream, command).await? {
                Outcome::Refused(error) => return Err(error),
                Outcome::Partial { removed } => total += removed,
                Outcome::Done { removed } => return Ok(total + removed),
                _ => return Ok(total),
            }
        }
    }

    /// Removes the oldest whole records below `below_seq` as long as at least `keep_bytes` remain. Remote messages are
    /// removed in whole objects.
    pub async fn trim(&self, stream: &StreamRef, keep_bytes: u64, below_seq: u64) -> Result<(), Error> {
        let id = stream.id();
        let (_, replica) = self.locate_complete(stream.account(), stream.name())?;
        let last_surplus = |view: &mut View| {
            if view.stream(id).is_some_and(|state| state.has_remote()) {
                let end = view.remote_surplus_end(id, keep_bytes).map_err(from_storage)?;
                return Ok(end.map(|end| end.min(below_seq).saturating_sub(1)));
            }
            let bytes = view.stream(id).map_or(0, |state| state.bytes);
            let mut surplus = bytes.saturating_sub(keep_bytes);
            let spans = view
                .records(id, 1..=u64::MAX, (LOOKUP_LIMIT, surplus))
                .map_err(from_storage)?
                .into_iter()
                .map_while(|span| {
                    let messages = span.last_seq + 1 - span.first_seq - span.deleted.len() as u64;
                    surplus = surplus.checked_sub(messages * u64::from(span.position.size))?;
                    (span.last_seq < below_seq).then_some(span.last_seq)
                });
            Ok(spans.last())
        };
        while let Some(last_seq) = replica.lookup(last_surplus).await? {
            // Purging goes by name, which a new stream may have taken.
            self.by_id(id).ok_or(Error::StreamNotFound)?;
            let purge = PurgeOptions {
                below_seq: last_seq + 1,
                ..PurgeOptions::default()
            };
            if self.purge(stream.account(), stream.name(), purge).await? == 0 {
                break;
            }
        }
        Ok(())
    }
}
