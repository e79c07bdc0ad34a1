//! The snapshot connection: a short-lived second client that reads the peer's retained values at QoS 0. It does not identify as
//! a bridge, so only stored values have the retain flag, and they do not fill the queue of the bridge's session.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures_util::future::maybe_done;
use tokio::time::sleep;

use super::{RetainedReader, TOPICS_PER_BATCH};
use crate::connect::{PEER, connect_snapshot};
use crate::error::{BridgeError, Result};
use crate::flow::FlowMessage;
use crate::flow::suspects::RETEST_INTERVAL;
use crate::relay::{Relay, Source};
use crate::subscribe::FILTERS_PER_PACKET;
use crate::topics::{FlowDirection, matches};
use crate::wire::Publish;

/// Limit on the changed values held in memory. Further ones are read in another pass.
const MAX_CHANGED_BYTES: usize = 64 << 20;
/// Takeover score at which the snapshot connection is suspended. A takeover is the peer closing the bridge's connection when the
/// second one opens. The limit is reached by two takeovers in a row, or by six checks during which both connections ended, which
/// is usually a link failure.
const MAX_TAKEOVER_SCORE: u8 = 6;
const TAKEOVER_SCORE: u8 = 3;
/// How long a clustered peer gets to close the bridge's connection after a takeover.
const TAKEOVER_DELAY: Duration = Duration::from_secs(1);
/// How long single-topic lookups of retained values avoid the snapshot connection after it has failed.
const PROBE_BACKOFF: Duration = Duration::from_secs(300);

/// The kind of subscription that a read uses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadScope {
    Filters,
    /// Single topics. The connection stays open, since new topics tend to appear in bursts.
    Topics,
}

/// Failures of the snapshot connection, kept across reconnects.
#[derive(Debug, Default)]
pub(crate) struct SnapshotFailures {
    takeover_score: u8,
    last_takeover: Option<Instant>,
    /// The cause and the time, if the last read failed.
    last: Option<(String, Instant)>,
    /// In the last read, at least one filter returned no retained value, perhaps because the peer's access rules hide them from
    /// this client ID.
    may_be_hidden: bool,
}

/// The result of one pass over the peer's values.
#[derive(Default)]
struct ReadPass {
    /// The number of values returned for each filter that had any. Access rules may hide the other filters' values from this
    /// client ID.
    counts_by_filter: HashMap<String, usize>,
    changed: Vec<FlowMessage>,
    bytes: usize,
}

impl Relay<'_> {
    /// Returns the filters to read on the snapshot connection. QoS 0 filters are omitted: reading them on the session puts no
    /// acknowledged message at risk.
    pub(super) fn snapshot_filters(&self) -> Vec<String> {
        let bridge = self.bridge;
        let granted = &self.peer_state.subscriptions.granted;
        if !bridge.config.snapshot_connection || self.store.is_none() {
            return Vec::new();
        }
        let filters = bridge.topics.filters(FlowDirection::In).into_iter();
        filters
            .filter(|(filter, qos)| {
                *qos > 0 && granted.contains(filter) && bridge.topics.reconciles_retained(filter)
            })
            .map(|(filter, _)| filter)
            .collect()
    }

    /// Reads and applies the peer's retained values for the inbound filters on the snapshot connection; see
    /// [`Self::read_remote`].
    pub(super) async fn read_snapshot(&mut self) -> Result<HashMap<String, usize>> {
        let filters = self.snapshot_filters();
        if filters.is_empty() {
            return Ok(HashMap::new());
        }
        self.schedule_outbound_start();
        let read = self.read_remote(&filters, ReadScope::Filters).await?;
        self.peer_state.snapshot_failures.may_be_hidden = read.len() < filters.len();
        Ok(read)
    }

    /// Looks up the retained values of the QoS 1 and 2 topics in `probes` on the snapshot connection, and removes those for
    /// which the peer returned a value. A lookup on the bridge's own session would queue a copy of the value, which looks like a
    /// live message if it is still queued on the next connection.
    pub(super) async fn read_topics(&mut self, probes: &mut Vec<(String, u8)>) -> Result<()> {
        let failures = &self.peer_state.snapshot_failures;
        let is_usable = self.bridge.config.snapshot_connection
            && failures.takeover_score < MAX_TAKEOVER_SCORE
            && failures
                .last
                .as_ref()
                .is_none_or(|(_, at)| at.elapsed() >= PROBE_BACKOFF);
        let topics: Vec<_> = probes
            .iter()
            .filter(|(_, qos)| *qos > 0)
            .map(|(topic, _)| topic.clone())
            .collect();
        if is_usable && !topics.is_empty() {
            let read = Box::pin(self.read_remote(&topics, ReadScope::Topics)).await?;
            probes.retain(|(topic, _)| !read.contains_key(topic));
            if !probes.is_empty() {
                self.wait_for_empty_queue(Duration::MAX).await?;
            }
        }
        Ok(())
    }

    /// Reads the peer's retained values on the snapshot connection, and applies the changed ones locally. Returns the number of
    /// values per filter, which is empty if that connection failed.
    async fn read_remote(&mut self, filters: &[String], scope: ReadScope) -> Result<HashMap<String, usize>> {
        loop {
            let is_reused = self.snapshot_reader.is_some();
            let pass = match self.read_pass(filters, scope).await {
                Err(BridgeError::Snapshot(_)) if is_reused => continue,
                Err(BridgeError::Snapshot(cause)) => {
                    // If the whole link has failed, that is the error to report.
                    self.round_trip(FlowDirection::Out).await?;
                    self.log_snapshot_failure(cause);
                    return Ok(HashMap::new());
                }
                pass => pass?,
            };
            self.peer_state.snapshot_failures.last = None;
            if !pass.changed.is_empty() {
                // Drain the session's backlog first, so that a change that is also queued there is not forwarded twice.
                self.wait_for_empty_queue(Duration::MAX).await?;
            }
            for (index, item) in pass.changed.into_iter().enumerate() {
                self.forward(FlowDirection::In, item, Source::Snapshot);
                if (index + 1) % TOPICS_PER_BATCH == 0 {
                    self.flush(FlowDirection::In).await?;
                }
            }
            if pass.bytes < MAX_CHANGED_BYTES {
                return Ok(pass.counts_by_filter);
            }
        }
    }

    fn log_snapshot_failure(&mut self, cause: String) {
        let failures = &mut self.peer_state.snapshot_failures;
        if failures.last.as_ref().is_none_or(|(last, _)| *last != cause) {
            let remedy = if failures.takeover_score >= MAX_TAKEOVER_SCORE {
                "Set".to_owned()
            } else {
                format!(
                    "Allow client ID {:?} on the peer, or set",
                    self.bridge.snapshot_client_id()
                )
            };
            tracing::warn!(
                "bridge {}: the snapshot connection failed: {cause}; unchanged retained messages may be forwarded again. \
                 {remedy} snapshot_connection: false",
                self.bridge.config.name
            );
        }
        failures.last = Some((cause, Instant::now()));
    }

    pub(super) fn log_repeated_retained(&mut self) {
        let count @ 1.. = std::mem::take(&mut self.peer_state.tracker.repeated_count) else {
            return;
        };
        let failures = &self.peer_state.snapshot_failures;
        let hint = if failures.last.is_some() {
            "; the snapshot connection is unavailable".to_owned()
        } else if failures.may_be_hidden {
            format!(
                "; if this recurs, check that client ID {:?} can read them on the peer",
                self.bridge.snapshot_client_id()
            )
        } else {
            String::new()
        };
        tracing::info!(
            "bridge {}: forwarded {count} unchanged retained messages that may have been live ones{hint}",
            self.bridge.config.name
        );
    }

    async fn read_pass(&mut self, filters: &[String], scope: ReadScope) -> Result<ReadPass> {
        let mut reader = if let Some(reader) = self.snapshot_reader.take() {
            reader
        } else {
            self.check_takeover().await?;
            RetainedReader::new(
                self.await_snapshot_op(connect_snapshot(self.bridge, true))
                    .await?
                    .0,
            )
        };
        let mut pass = ReadPass::default();
        let per_packet = if scope == ReadScope::Topics {
            FILTERS_PER_PACKET
        } else {
            1
        };
        for chunk in filters.chunks(per_packet) {
            reader.subscribe(chunk, scope == ReadScope::Filters && filters.ends_with(chunk));
            while let Some(mut message) = self.await_snapshot_op(reader.next()).await? {
                let Ok(source) = String::from_utf8(message.topic.to_vec()) else {
                    continue;
                };
                // A value that matches no filter is a late response to an earlier probe.
                let mut is_requested = false;
                for filter in filters.iter().filter(|filter| matches(&source, filter)) {
                    *pass.counts_by_filter.entry(filter.clone()).or_default() += 1;
                    is_requested = true;
                }
                if is_requested
                    && let Some((topic, true)) = self.bridge.topics.map_topic(FlowDirection::In, &source)
                    && self.peer_state.tracker.note_stored(&topic, &message.payload)
                    && pass.bytes < MAX_CHANGED_BYTES
                {
                    copy_out_of_buffer(&mut message);
                    pass.bytes += message.size() + size_of::<FlowMessage>();
                    pass.changed.push(FlowMessage::repair(message, source));
                }
            }
            if scope == ReadScope::Topics {
                self.await_snapshot_op(reader.unsubscribe(chunk)).await?;
            }
        }
        match scope {
            ReadScope::Filters => reader.close().await,
            ReadScope::Topics => self.snapshot_reader = Some(reader),
        }
        Ok(pass)
    }

    /// Checks that a second connection does not take over the bridge's session. Some peers derive the client ID from the user
    /// name, so a clean start would discard that session and its queue. This check therefore connects without a clean start.
    async fn check_takeover(&mut self) -> Result<()> {
        let failures = &self.peer_state.snapshot_failures;
        if failures.takeover_score >= MAX_TAKEOVER_SCORE
            && failures
                .last_takeover
                .is_some_and(|at| at.elapsed() < RETEST_INTERVAL)
        {
            return Err(BridgeError::Snapshot(BridgeError::Takeover.to_string()));
        }
        let mut connecting = Box::pin(maybe_done(connect_snapshot(self.bridge, false)));
        let checked = async {
            self.relay_during(&mut connecting).await?;
            if matches!(connecting.as_mut().output_mut(), Some(Ok((_, welcome))) if welcome.session_present) {
                self.relay_during(sleep(TAKEOVER_DELAY)).await?;
            }
            self.round_trip(FlowDirection::Out).await
        }
        .await;
        let ended = match checked {
            Err(error @ BridgeError::Closed { side: PEER, .. }) => Some(error),
            checked => checked.map(|()| None)?,
        };
        (&mut connecting).await;
        let second = connecting
            .as_mut()
            .take_output()
            .unwrap_or(Err(BridgeError::Timeout("CONNECT")));
        let second = second.map(|(link, _)| RetainedReader::new(link));
        let failures = &mut self.peer_state.snapshot_failures;
        let Some(ended) = ended else {
            failures.takeover_score = 0;
            second
                .map_err(|error| BridgeError::Snapshot(error.to_string()))?
                .close()
                .await;
            return Ok(());
        };
        let has_survived = async { second?.ping_and_close().await }.await.is_ok();
        let (score, error) = if has_survived {
            (TAKEOVER_SCORE, BridgeError::Takeover)
        } else {
            (1, ended)
        };
        failures.takeover_score = failures.takeover_score.saturating_add(score);
        failures.last_takeover = Some(Instant::now());
        Err(error)
    }

    /// Awaits an operation on the snapshot connection while the main connections keep relaying. Its errors become
    /// [`BridgeError::Snapshot`].
    async fn await_snapshot_op<T>(&mut self, step: impl Future<Output = Result<T>>) -> Result<T> {
        self.relay_during(step)
            .await?
            .map_err(|error| BridgeError::Snapshot(error.to_string()))
    }
}

/// Copies a message out of the read buffer, which it would otherwise keep allocated.
fn copy_out_of_buffer(message: &mut Publish) {
    let correlation = message
        .properties
        .as_mut()
        .and_then(|all| all.correlation_data.as_mut());
    for bytes in [&mut message.topic, &mut message.payload]
        .into_iter()
        .chain(correlation)
    {
        *bytes = bytes.to_vec().into();
    }
}
