//! Background searches for publishes that expect the last sequence of a wildcard. The leader finds the last match without the
//! state lock, and adds it to later log entries as a [hint](LastMatch).

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use mainstem_record::{EntryBuilder, EntryReader};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::route::LeaderRoute;
use super::undecided::{DECISION_TIMEOUT, is_undecided};
use crate::command::{LastMatch, Outcome, StreamId, expected_wildcard, publish_target};
use crate::from_storage;
use crate::machine::View;

/// The streams in which a publish recently needed a wildcard search. While there are none, log entries are not inspected.
#[derive(Default)]
pub(super) struct Searches(HashMap<StreamId, Search>);

struct Search {
    task: JoinHandle<()>,
    /// When a publish last needed this search or used its result.
    needed_at: Instant,
}

impl Searches {
    /// Starts searches for the wildcard conditions that were too costly to check while applying `entry`. A stream runs one search
    /// task at a time. Publishes that the running task does not cover start a search when they are retried.
    pub(super) fn start(&mut self, route: &LeaderRoute, entry: &EntryReader<'_>, outcomes: &[Outcome]) {
        let Some(replica) = route.state.load_full() else {
            return;
        };
        // Collect the wildcard filters by stream.
        let mut wanted: HashMap<StreamId, Vec<Box<[u8]>>> = HashMap::new();
        for ordinal in (0..outcomes.len()).filter(|ordinal| is_undecided(&outcomes[*ordinal])) {
            if let Some(stream) = entry.command(ordinal).and_then(publish_target)
                && let Some(filter) = expected_wildcard(entry, ordinal)
            {
                wanted.entry(stream).or_default().push(filter.into());
            }
        }
        // Start a task for each stream that has none running.
        let now = Instant::now();
        for (stream, mut filters) in wanted {
            if let Some(search) = self.0.get_mut(&stream)
                && !search.task.is_finished()
            {
                search.needed_at = now;
                continue;
            }
            filters.dedup();
            let machine = replica.machine.clone();
            let readers = replica.readers.clone();
            let task = tokio::spawn(async move {
                for filter in filters {
                    let prepare = |view: &mut View| {
                        view.prepare_last_match_hint(stream, &filter)
                            .map_err(from_storage)
                    };
                    if let Err(error) = readers.lookup(&machine, prepare).await {
                        tracing::warn!(stream = stream.0, %error, "cannot find the last match of a wildcard");
                        return;
                    }
                    if now.elapsed() > DECISION_TIMEOUT {
                        return;
                    }
                    tokio::task::yield_now().await;
                }
            });
            self.0.insert(stream, Search { task, needed_at: now });
        }
    }

    /// Appends to a log entry the known last matches of the wildcards that its publishes are conditional on.
    pub(super) fn add_hints(&mut self, route: &LeaderRoute, data: Bytes) -> Bytes {
        if self.0.is_empty() {
            return data;
        }
        self.0
            .retain(|_, search| search.needed_at.elapsed() < DECISION_TIMEOUT);
        self.with_hints(route, &data).unwrap_or(data)
    }

    /// Returns a copy of the log entry with `LastMatch` hints appended, or `None` if no hint applies.
    fn with_hints(&mut self, route: &LeaderRoute, data: &[u8]) -> Option<Bytes> {
        let entry = EntryReader::new(data).ok()?;
        let wanted: BTreeSet<(StreamId, &[u8])> = (0..entry.count())
            .filter_map(|ordinal| {
                let stream = publish_target(entry.command(ordinal)?)?;
                self.0.get(&stream)?;
                Some((stream, expected_wildcard(&entry, ordinal)?))
            })
            .collect();
        if wanted.is_empty() {
            return None;
        }
        let hints: Vec<LastMatch> = route.state.load_full()?.machine.with(|view| {
            let wanted = wanted.into_iter();
            wanted
                .filter_map(|(stream, filter)| view.last_match_hint(stream, filter))
                .collect()
        });
        if hints.is_empty() {
            return None;
        }
        let mut out = EntryBuilder::with_capacity(entry.timestamp_ns(), data.len()).stepped(true);
        for ordinal in 0..entry.count() {
            out.push(entry.command(ordinal)?);
        }
        for hint in hints {
            out.push_with(|out| hint.encode(out));
            self.0.get_mut(&hint.stream)?.needed_at = Instant::now();
        }
        Some(out.finish())
    }
}
