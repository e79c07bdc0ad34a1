//! Finds messages by their content. A request scans for about a second, and its cursors continue from there.
//!
//! The node that has the data scans it, under the caller's permissions: a hidden message is neither compared nor counted.

mod field;
mod governor;
mod matcher;
mod scan;
mod sweep;
mod text;

use std::ops::Range;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use mainstem_streams::LeaderLocation;

pub(super) use self::matcher::Conditions;
pub(crate) use self::scan::ScanMessages;
use self::scan::Slice;
use self::sweep::Match;
use super::entry::Entry;
use super::log::Log;
use super::model::ScanCounts;
use super::window::{PageLimits, Window};
use crate::{Kind, Result};

/// How long one request scans. It stays well below the ten-second timeout of calls between nodes.
pub(super) const SLICE: Duration = Duration::from_secs(1);
/// Maximum partitions that one search request scans concurrently.
const PARALLEL_LOGS: usize = 4;
/// Maximum total size of the matches that one scan of a log returns.
pub(super) const MAX_MATCH_BYTES: usize = 4 << 20;

impl Conditions {
    /// Scans a range of each log, dividing the time budget [`SLICE`] among them. Yields the results in the logs' order.
    pub(super) fn scan_all<'a>(
        &'a self,
        logs: &'a [Log<'_>],
        ranges: &[Range<u64>],
        limits: PageLimits,
    ) -> impl Stream<Item = Result<(Window, ScanCounts)>> + Send + 'a {
        let unfinished = ranges.iter().filter(|range| !range.is_empty()).count();
        let duration = SLICE / unfinished.div_ceil(PARALLEL_LOGS).max(1) as u32;
        let mut scans = Vec::new();
        for (log, range) in logs.iter().zip(ranges) {
            scans.push(log.scan(self, range.clone(), limits, duration));
        }
        stream::iter(scans).buffered(PARALLEL_LOGS)
    }

    /// Scans a range of one log, with the whole time budget [`SLICE`].
    pub(super) async fn scan(&self, log: &Log<'_>, range: Range<u64>, limits: PageLimits) -> Result<Window> {
        Ok(log.scan(self, range, limits, SLICE).await?.0)
    }

    /// Returns the range of offsets or sequences that can hold messages in the search's time range.
    pub(super) async fn bounds(&self, log: &Log<'_>) -> Result<Range<u64>> {
        let Range { start, end } = log.bounds(self.since_ns).await?;
        // `until_ns` cannot narrow a topic's range: producers choose the timestamps, so an old record can be at any offset.
        if self.until_ns.is_none() || log.partition.is_some() {
            return Ok(start..end);
        }
        Ok(start..log.bounds(self.until_ns).await?.start.clamp(start, end))
    }
}

impl Log<'_> {
    async fn scan(
        &self,
        conditions: &Conditions,
        range: Range<u64>,
        limits: PageLimits,
        duration: Duration,
    ) -> Result<(Window, ScanCounts)> {
        if range.is_empty() {
            return Ok((Window::of_matches(Vec::new(), range), ScanCounts::default()));
        }
        let call = ScanMessages {
            stream: self.stream.id().0,
            kind: self.kind,
            name: self.name.clone(),
            partition: self.partition,
            filters: self.filters.clone(),
            owner: self.principal.owner().map(str::to_owned),
            conditions: conditions.clone(),
            range,
            limits: PageLimits {
                bytes: limits.bytes.min(MAX_MATCH_BYTES),
                ..limits
            },
            duration,
        };
        let slice = self.call_scan(&call).await?;
        let entries = slice.matches.into_iter().filter_map(|found| match found {
            Match::Message(message) => Entry::from_stored(
                self.kind,
                &self.name,
                &message.0,
                self.principal,
                &self.service.clock,
            ),
            Match::Record(record) => Some(Entry::from_record(record, &self.name, self.partition?)),
        });
        Ok((Window::of_matches(entries.collect(), slice.unread), slice.counts))
    }

    /// Scans on this node if it can read the log, and otherwise on the leader.
    async fn call_scan(&self, call: &ScanMessages) -> Result<Slice> {
        let store = self.service.store()?;
        let stream = &self.stream;
        let is_leader = store.streams.cluster().leader_location(stream) == LeaderLocation::Local;
        if is_leader
            || (self.partition.is_none()
                && store
                    .streams
                    .cluster()
                    .has_replica(stream.account(), stream.name()))
        {
            match call.scan(self.service, self.principal).await {
                Err(error) if error.kind == Kind::Unavailable && !is_leader => {}
                result => return result,
            }
        }
        // The stream's leader could not enforce a restricted system user's permissions: that user has no
        // identity in this account.
        if call.owner.is_none() && self.principal.is_restricted() {
            return Err(Kind::Forbidden.with(format!(
                "permission denied to search another account's {:?} through this node: ask its leader, or add the \
                 account to the user's virtual_hosts",
                stream.name()
            )));
        }
        self.service.call_leader(stream, call).await.map_err(|error| {
            if error.kind != Kind::Unavailable {
                return error;
            }
            error.kind.with(format!(
                "the leader of {:?} is unavailable, or runs a release that cannot search: {error}",
                stream.name()
            ))
        })
    }
}
