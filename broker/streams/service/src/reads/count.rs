//! Counts the messages that follow given sequences, without reading them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::View;
use crate::matching::Filters;
use crate::{Reads, from_storage};

/// Sequences counted per acquisition of the group's lock. Their deletion bitmap has at most 128 KiB.
const STEP_SEQS: u64 = 1 << 20;

/// A stream's local sequence range and message count when counting starts.
struct Extent {
    seqs: Range<u64>,
    msgs: u64,
}

impl<'a> Reads<'a> {
    /// Returns the last sequence in the local replica, and the number of messages at or after each of `starts`. Writes continue
    /// meanwhile, so a message that is removed during the call may or may not count.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    #[crate::boxed]
    pub async fn count_from_each(
        self,
        account: &'a str,
        stream: &str,
        starts: &BTreeSet<u64>,
    ) -> Result<(u64, BTreeMap<u64, u64>), Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        let id = record.id;
        let extent = replica.machine.with(|view| {
            view.stream(id).map(|stream| Extent {
                seqs: stream.first_local_seq()..stream.last_seq + 1,
                msgs: stream.msgs,
            })
        });
        let extent = extent.ok_or(Error::NotAvailable)?;
        let replica = &replica;
        let count_step = move |seqs: Range<u64>| async move {
            if seqs.end - seqs.start == STEP_SEQS {
                tokio::task::yield_now().await;
            }
            let query = |view: &mut View| view.count_in(id, seqs.clone()).map_err(from_storage);
            replica.lookup(query).await
        };
        let mut counts = extent.count_from_each(starts, count_step).await?;
        // Counting remote messages reads two rows, however many they are.
        for (start, count) in counts.range_mut(..extent.seqs.start) {
            *count += count_step(*start..extent.seqs.start).await?;
        }
        Ok((extent.seqs.end - 1, counts))
    }

    /// Counts the matching messages from `seq` on in the local replica.
    #[crate::boxed]
    pub async fn count_from(self, stream: &'a StreamRef, filters: &Filters, seq: u64) -> Result<u64, Error> {
        let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        let scan = replica
            .lookup(|view| view.scan_count(stream.id(), filters, seq).map_err(from_storage))
            .await?;
        replica.readers.finish(scan).await
    }
}

impl Extent {
    /// Counts the messages at or after each of `starts`, from the nearer end of the stream and visiting no sequence twice. For a
    /// reader near either end, the cost is thus independent of the stream's length.
    async fn count_from_each<F: Future<Output = Result<u64, Error>>>(
        &self,
        starts: &BTreeSet<u64>,
        count_step: impl Fn(Range<u64>) -> F,
    ) -> Result<BTreeMap<u64, u64>, Error> {
        let Range { start: first, end } = self.seqs;
        let middle = first.midpoint(end);
        let mut counts = BTreeMap::new();
        let mut counted_to = first;
        let mut before = 0;
        for &start in starts.range(..middle) {
            before += self.count(counted_to..start, &count_step).await?;
            counted_to = counted_to.max(start);
            counts.insert(start, self.msgs.saturating_sub(before));
        }
        let mut counted_from = end;
        let mut after = 0;
        for &start in starts.range(middle..).rev() {
            after += self.count(start..counted_from, &count_step).await?;
            counted_from = counted_from.min(start);
            counts.insert(start, after);
        }
        Ok(counts)
    }

    async fn count<F: Future<Output = Result<u64, Error>>>(
        &self,
        mut seqs: Range<u64>,
        count_step: &impl Fn(Range<u64>) -> F,
    ) -> Result<u64, Error> {
        let has_gaps = self.msgs < self.seqs.end.saturating_sub(self.seqs.start);
        if !has_gaps {
            return Ok(seqs.end.saturating_sub(seqs.start));
        }
        let mut count = 0;
        while !seqs.is_empty() {
            let step_end = seqs.end.min(seqs.start.saturating_add(STEP_SEQS));
            count += count_step(seqs.start..step_end).await?;
            seqs.start = step_end;
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Counts in a stream that has every even sequence of `seqs`. Also returns how many sequences were examined.
    async fn count_even(seqs: Range<u64>, starts: &[u64]) -> (Vec<u64>, u64) {
        let even = |seqs: &Range<u64>| seqs.end.div_ceil(2) - seqs.start.div_ceil(2);
        let extent = Extent {
            msgs: even(&seqs),
            seqs,
        };
        let examined = Cell::new(0);
        let count_step = |seqs: Range<u64>| {
            assert!(seqs.end - seqs.start <= STEP_SEQS);
            examined.set(examined.get() + seqs.end - seqs.start);
            std::future::ready(Ok(even(&seqs)))
        };
        let starts = starts.iter().copied().collect();
        let counts = extent.count_from_each(&starts, count_step).await.unwrap();
        (counts.into_values().collect(), examined.get())
    }

    #[tokio::test]
    async fn only_existing_messages_count() {
        let starts = [1, 10, 11, 14, 15, 16, 20, 21, u64::MAX];
        assert_eq!(count_even(10..21, &starts).await.0, [6, 6, 5, 4, 3, 3, 1, 0, 0]);
        assert_eq!(count_even(10..10, &[1, 10, 11]).await, (vec![0, 0, 0], 0));
    }

    #[tokio::test]
    async fn the_cost_depends_on_the_distance_from_the_nearer_end() {
        const END: u64 = 1 << 30;
        assert_eq!(
            count_even(2..END, &[1, 4, END - 6]).await,
            (vec![END / 2 - 1, END / 2 - 2, 3], 8)
        );
        let far = [END - 5 * STEP_SEQS, END - 4 * STEP_SEQS];
        assert_eq!(
            count_even(2..END, &far).await,
            (vec![5 * STEP_SEQS / 2, 2 * STEP_SEQS], 5 * STEP_SEQS)
        );
    }
}
