//! Finding records by the times that their producers gave them, which may be in any order.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use mainstem_streams::{Error, Period, StreamRef, Streams};

use crate::records::scan::Scan;

/// The sequence of a record, and its time.
pub(crate) type Hit = (u64, i64);

pub(crate) struct Times<'a> {
    streams: &'a Streams,
    stream: &'a StreamRef,
    /// Each with its last sequence.
    periods: Vec<(Period, u64)>,
}

impl<'a> Times<'a> {
    /// Of the records up to `last_seq`. `is_own`: only producers write to the stream.
    pub(crate) fn new(
        streams: &'a Streams,
        stream: &'a StreamRef,
        is_own: bool,
        last_seq: u64,
    ) -> Result<Self, Error> {
        // Of what nobody has noted it is taken that it was made before it was stored.
        let unnoted = Period {
            first_seq: 0,
            made_ms: i64::MAX,
            ahead_ms: 0,
        };
        let mut periods = vec![(unnoted, last_seq)];
        for period in streams
            .periods(stream)?
            .into_iter()
            .filter(|period| period.first_seq <= last_seq)
        {
            let at = periods.len() - 1;
            let (before, end) = &mut periods[at];
            if is_own {
                *end = period.first_seq - 1;
                periods.push((period, last_seq));
            } else {
                before.ahead_ms = before.ahead_ms.max(period.ahead_ms);
            }
        }
        Ok(Self {
            streams,
            stream,
            periods,
        })
    }

    /// The first record of this time or a later one.
    pub(crate) async fn first_since(&self, timestamp_ms: i64) -> Result<Option<Hit>, Error> {
        for period in &self.periods {
            if let Some(hit) = self.first_in(period, timestamp_ms).await? {
                return Ok(Some(hit));
            }
        }
        Ok(None)
    }

    /// The first record of the highest time.
    pub(crate) async fn newest(mut self) -> Result<Option<Hit>, Error> {
        self.periods.sort_by_key(|(period, _)| Reverse(period.made_ms));
        let mut best = None;
        for period in &self.periods {
            let since_ms = best.map_or(i64::MIN, |(timestamp_ms, _)| timestamp_ms);
            if period.0.made_ms < since_ms {
                break;
            }
            if let Some((seq, timestamp_ms)) = self.first_in(period, period.0.made_ms).await? {
                best = best.max(Some((timestamp_ms, Reverse(seq))));
                continue;
            }
            // Its newest one is not known, or not there any more.
            let mut scan = self.scan(period, since_ms).await?;
            while scan
                .next(since_ms, |record| {
                    best = best.max(Some((record.timestamp_ms, Reverse(record.seq))));
                    ControlFlow::Continue(())
                })
                .await?
            {}
        }
        Ok(best.map(|(timestamp_ms, Reverse(seq))| (seq, timestamp_ms)))
    }

    async fn first_in(&self, period: &(Period, u64), since_ms: i64) -> Result<Option<Hit>, Error> {
        if period.0.made_ms < since_ms {
            return Ok(None);
        }
        let (mut scan, mut hit) = (self.scan(period, since_ms).await?, None);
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

    /// The part of a period in which records of this time or a later one can be.
    async fn scan(&self, (period, last_seq): &(Period, u64), since_ms: i64) -> Result<Scan<'a>, Error> {
        let stored_ns = (since_ms.saturating_sub(period.ahead_ms).max(0) as u64).saturating_mul(1_000_000);
        let from = self
            .streams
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
