//! Finds records by producer timestamp. Timestamps may be in any order.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use mainstem_streams::{Error, StreamRef, Streams, TimestampPeriod};

use crate::records::scan::Scan;

/// A record's sequence and timestamp.
pub(crate) type Hit = (u64, i64);

/// A record's timestamp and sequence, ordered so that the first record with the highest timestamp is the greatest.
type Rank = (i64, Reverse<u64>);

/// The sequences at the end of a period that are searched first for its newest record.
const TAIL_SEQS: u64 = 16;

pub(crate) struct TimestampSearch<'a> {
    streams: &'a Streams,
    stream: &'a StreamRef,
    /// The stream's periods (ranges of sequences for which it tracks the highest producer timestamp), each with its last
    /// sequence.
    periods: Vec<(TimestampPeriod, u64)>,
}

impl<'a> TimestampSearch<'a> {
    /// Searches the records up to `last_seq`. `is_own`: only Kafka producers write to the stream.
    pub(crate) fn new(
        streams: &'a Streams,
        stream: &'a StreamRef,
        is_own: bool,
        last_seq: u64,
    ) -> Result<Self, Error> {
        // Records outside any recorded period are assumed to have been created before they were stored.
        let untracked = TimestampPeriod {
            first_seq: 0,
            max_produced_ms: i64::MAX,
            max_ahead_ms: 0,
        };
        let mut periods = vec![(untracked, last_seq)];
        for period in streams
            .reads()
            .timestamp_periods(stream)?
            .into_iter()
            .filter(|period| period.first_seq <= last_seq)
        {
            let at = periods.len() - 1;
            let (before, end) = &mut periods[at];
            if is_own {
                *end = period.first_seq - 1;
                periods.push((period, last_seq));
            } else {
                before.max_ahead_ms = before.max_ahead_ms.max(period.max_ahead_ms);
            }
        }
        Ok(Self {
            streams,
            stream,
            periods,
        })
    }

    /// The first record at or after `timestamp_ms`.
    pub(crate) async fn first_since(&self, timestamp_ms: i64) -> Result<Option<Hit>, Error> {
        for period in &self.periods {
            if let Some(hit) = self.first_in(period, timestamp_ms).await? {
                return Ok(Some(hit));
            }
        }
        Ok(None)
    }

    /// The first record with the highest timestamp.
    pub(crate) async fn newest(mut self) -> Result<Option<Hit>, Error> {
        self.periods
            .sort_by_key(|(period, _)| Reverse(period.max_produced_ms));
        let mut best = None;
        for period in &self.periods {
            if period.0.max_produced_ms < lower_bound_ms(best) {
                break;
            }
            if let Some((seq, timestamp_ms)) = self.first_in(period, period.0.max_produced_ms).await? {
                best = best.max(Some((timestamp_ms, Reverse(seq))));
                continue;
            }
            // The period's newest record is unknown or deleted, so scan for it. Its last records come first: they usually rule out
            // the older ones, which may be in tiered storage.
            let tail_seq = period.1.saturating_sub(TAIL_SEQS).max(period.0.first_seq);
            best = newest_of(Scan::new(self.streams, self.stream, tail_seq, period.1), best).await?;
            best = newest_of(self.scan(period, lower_bound_ms(best)).await?, best).await?;
        }
        Ok(best.map(|(timestamp_ms, Reverse(seq))| (seq, timestamp_ms)))
    }

    async fn first_in(&self, period: &(TimestampPeriod, u64), since_ms: i64) -> Result<Option<Hit>, Error> {
        if period.0.max_produced_ms < since_ms {
            return Ok(None);
        }
        let mut scan = self.scan(period, since_ms).await?;
        let mut hit = None;
        while scan
            .next(since_ms, |record| {
                if record.timestamp_ms < since_ms {
                    return ControlFlow::Continue(());
                }
                hit = Some((record.seq, record.timestamp_ms));
                ControlFlow::Break(())
            })
            .await?
        {}
        Ok(hit)
    }

    /// Scans the part of a period that can contain records at or after `since_ms`.
    async fn scan(
        &self,
        (period, last_seq): &(TimestampPeriod, u64),
        since_ms: i64,
    ) -> Result<Scan<'a>, Error> {
        let stored_ns =
            (since_ms.saturating_sub(period.max_ahead_ms).max(0) as u64).saturating_mul(1_000_000);
        let from = self
            .streams
            .reads()
            .seq_at(self.stream.account(), self.stream.name(), stored_ns)
            .await?;
        Ok(Scan::new(
            self.streams,
            self.stream,
            from.max(period.first_seq),
            *last_seq,
        ))
    }
}

fn lower_bound_ms(best: Option<Rank>) -> i64 {
    best.map_or(i64::MIN, |(timestamp_ms, _)| timestamp_ms)
}

/// The greatest of `best` and the scan's records.
async fn newest_of(mut scan: Scan<'_>, mut best: Option<Rank>) -> Result<Option<Rank>, Error> {
    while scan
        .next(lower_bound_ms(best), |record| {
            best = best.max(Some((record.timestamp_ms, Reverse(record.seq))));
            ControlFlow::Continue(())
        })
        .await?
    {}
    Ok(best)
}
