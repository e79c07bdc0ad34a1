//! Reconciles retained values, which is needed because sessions do not queue QoS 0 messages.
//!
//! Each connection compares three states: the local values, the peer's values as a SUBSCRIBE returns them, and the last values
//! that both sides had. Checkpoints then record what was forwarded, and send the local value wherever the peer ended up with a
//! different one.

mod reader;
mod remote;
pub(crate) mod rows;
mod snapshot;
mod tracker;

use std::collections::{HashMap, HashSet};
use std::mem::{replace, take};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use front_mqtt::BridgeStore;
use mainstem_core::retry::Backoff;
use rumqttc::v5::mqttbytes::QoS;
use tokio::time::sleep;

pub(crate) use self::reader::RetainedReader;
pub(crate) use self::remote::SnapshotFailures;
use self::rows::SyncRecord;
pub(crate) use self::snapshot::{Arrival, RetainedKind};
use self::snapshot::{Phase, RetainedSnapshot, TopicComparison};
pub(crate) use self::tracker::RetainedTracker;
use self::tracker::{ABSENT_DIGEST, Action, LocalRetained, MAX_TOPICS};
use crate::config::Version;
use crate::error::Result;
use crate::flow::FlowMessage;
use crate::relay::Relay;
use crate::subscribe::MIN_COMMON_WINDOW;
use crate::topics::{FlowDirection, matches};
use crate::wire::{Packet, Publish, digest, read};

/// How long a topic must go without changes before its retained value is reconciled, and how long the bridge waits for retained
/// messages that a peer sends late.
const QUIET_PERIOD: Duration = Duration::from_millis(250);
/// Number of topics that are read, sent or probed together.
const TOPICS_PER_BATCH: usize = 64;

/// The result of reading local retained messages.
struct LocalValues<T> {
    by_topic: HashMap<String, (LocalRetained, T)>,
    /// Topics whose values are damaged. They are not compared, because their absence would be taken for a deletion.
    unreadable: HashSet<String>,
}

impl Relay<'_> {
    fn outbound_topic(&self, topic: &str) -> Option<String> {
        self.bridge
            .topics
            .retained_target(topic)
            .filter(|_| self.outward.limits.retain)
    }

    fn is_bidirectional(&self, topic: &str) -> bool {
        self.bridge
            .topics
            .retained_source(topic)
            .is_some_and(|(source, _)| Some(source) == self.outbound_topic(topic))
    }

    /// Reads the local retained messages that match `filters`. `keep` extracts the part of each message that the caller needs.
    async fn read_local_retained<T: Send>(
        &mut self,
        store: &BridgeStore,
        filters: &[String],
        keep: fn(Publish) -> T,
    ) -> Result<LocalValues<T>> {
        let via = self.via;
        let mapping = &self.bridge.topics;
        let mut found = HashMap::new();
        let mut visit = |seq, packet: &[u8]| {
            if found.len() < MAX_TOPICS
                && let Ok(Some(Packet::Publish(mut message))) = read(Version::V5, &mut BytesMut::from(packet))
            {
                let topic = String::from_utf8_lossy(&message.topic).into_owned();
                let local = LocalRetained {
                    digest: digest(&message.payload),
                    seq,
                    is_from_peer: via.is_from_peer(&topic, &message),
                    is_exactly_once: message.qos == QoS::ExactlyOnce && mapping.outbound_qos(&topic) == 2,
                };
                // Clear QoS and packet ID: no session awaits an acknowledgement of this copy.
                (message.qos, message.pkid) = (QoS::AtMostOnce, 0);
                found.insert(topic, (local, keep(message)));
            }
        };
        let unreadable = self
            .relay_during(store.visit_retained(filters, &mut visit))
            .await??;
        Ok(LocalValues {
            by_topic: found,
            unreadable,
        })
    }

    /// Subscribes at the peer, and applies its retained values locally. Returns the filters whose retained values were compared.
    async fn fetch_peer_retained(&mut self) -> Result<Vec<String>> {
        let is_new_session = self.peer_state.tracker.is_peer_reset;
        if !is_new_session && !self.snapshot_filters().is_empty() {
            // From here on a live message supersedes the snapshot. Drain the backlog first, because it may be older than a QoS 0
            // change made during the outage.
            self.wait_for_empty_queue(Duration::MAX).await?;
        }
        self.peer_state.tracker.stale_copies = HashMap::new();
        if let Some(store) = self.store {
            self.find_local_changes(store).await?;
        }
        let tracker = &mut self.peer_state.tracker;
        (tracker.is_peer_reset, tracker.assumes_stored) = (false, !self.bridge.config.snapshot_connection);
        if self.peer_state.subscriptions.confirmed.is_recently_extended() {
            // A newly added filter may have more retained values than fit in the session's queue.
            tracker.snapshot.get_or_insert_default();
        }
        if let Some(snapshot) = &mut tracker.snapshot {
            snapshot.is_new_session = is_new_session;
        }
        // Read the peer's retained values on the snapshot connection before subscribing, but only if there are local values and
        // an earlier subscription. Otherwise no pending live message can be mistaken for an unchanged value.
        let reads_first = !is_new_session && tracker.snapshot.is_some();
        let read = if reads_first {
            self.read_snapshot().await?
        } else {
            HashMap::new()
        };
        let mirrored = self.subscribe_and_confirm(&read, is_new_session).await?;
        self.start_outbound().await?;
        self.await_snapshot().await?;
        let count = self
            .peer_state
            .tracker
            .snapshot
            .as_ref()
            .map_or(0, RetainedSnapshot::seen_count);
        if !reads_first && count >= MIN_COMMON_WINDOW {
            // With this many retained values the session's queue at the peer may have overflowed and dropped some, so also read
            // them on the snapshot connection.
            self.read_snapshot().await?;
        }
        Ok(mirrored)
    }

    pub(crate) async fn subscribe_and_compare(&mut self) -> Result<()> {
        let mirrored = self.fetch_peer_retained().await?;
        let snapshot = self.peer_state.tracker.snapshot.take().unwrap_or_default();
        // Without a persistent session, only a retained value that still matches proves that the peer has not lost all of its
        // retained values.
        let has_kept_state = self.bridge.config.keeps_session() || snapshot.has_match;
        let mut deleted = Vec::new();
        for (topic, expected) in snapshot
            .topics
            .into_iter()
            .filter(|(_, expected)| expected.is_missing())
        {
            let source = self.bridge.topics.retained_source(&topic);
            let was_requested =
                source.is_some_and(|(source, _)| mirrored.iter().any(|filter| matches(&source, filter)));
            let is_shared = self.is_bidirectional(&topic);
            let tracker = &mut self.peer_state.tracker;
            let was_visible = tracker.rows.get(&topic).is_some_and(|row| row.is_visible)
                || tracker
                    .changes
                    .get(&topic)
                    .is_some_and(|change| change.direction == FlowDirection::In);
            let was_at_peer = if is_shared {
                has_kept_state && was_visible
            } else {
                expected.local.is_from_peer
            };
            let is_write_only = self.bridge.config.keeps_session()
                && !was_visible
                && tracker.rows.get(&topic).is_some_and(|row| row.is_hidden);
            if was_requested && was_at_peer {
                deleted.push(topic);
            } else if is_shared && !is_write_only {
                tracker.schedule_resend(&topic);
            }
        }
        self.delete_local_retained(&deleted).await?;
        self.log_repeated_retained();
        Ok(())
    }

    async fn find_local_changes(&mut self, store: &BridgeStore) -> Result<()> {
        let bridge = self.bridge;
        let mut values = self
            .read_local_retained(store, &bridge.topics.retained_filters(), drop)
            .await?;
        let tracker = &self.peer_state.tracker;
        for topic in tracker.rows.keys().chain(tracker.changes.keys()) {
            if !values.unreadable.contains(topic) {
                values.by_topic.entry(topic.clone()).or_default();
            }
        }
        let mut obsolete = Vec::new();
        for (topic, (local, ())) in values.by_topic {
            let is_outbound = self.outbound_topic(&topic).is_some();
            let is_shared = self.is_bidirectional(&topic);
            let tracker = &mut self.peer_state.tracker;
            let is_own = is_outbound && local.digest != ABSENT_DIGEST && !local.is_from_peer;
            if bridge.config.resend_retained && is_own && !tracker.is_in_transit(&topic) {
                tracker.schedule_resend(&topic);
            }
            let has_changed = tracker.has_changed(&topic, local);
            if tracker.is_peer_reset && !has_changed && bridge.config.keeps_session() {
                // Delete the topic's sync record, as before the first connection, so that a value missing at the peer is not
                // mistaken for a deletion.
                obsolete.extend(tracker.rows.remove(&topic).map(|row| row.version));
                tracker.changes.remove(&topic);
            }
            if bridge.topics.retained_source(&topic).is_some() {
                tracker.expect_topic(&topic, local, is_shared);
            }
            let is_known = !tracker.is_peer_reset
                && (tracker.rows.contains_key(&topic) || tracker.changes.contains_key(&topic));
            let is_new = !is_known && !is_shared && !local.is_from_peer;
            if is_outbound && (has_changed || is_new) && !tracker.is_in_transit(&topic) {
                tracker.schedule_resend(&topic);
            }
        }
        self.relay_during(rows::remove(store, obsolete)).await
    }

    /// Waits for the retained messages of the subscriptions just made.
    async fn await_snapshot(&mut self) -> Result<()> {
        if !self
            .peer_state
            .tracker
            .snapshot
            .as_ref()
            .is_some_and(RetainedSnapshot::is_requested)
        {
            return Ok(());
        }
        self.wait_for_empty_queue(Duration::MAX).await?;
        if let Some(snapshot) = &mut self.peer_state.tracker.snapshot
            && snapshot.topics.values().any(TopicComparison::is_missing)
        {
            snapshot.phase = Phase::Lingering;
            self.relay_during(sleep(QUIET_PERIOD)).await?;
            self.wait_for_empty_queue(Duration::MAX).await?;
        }
        self.peer_state.tracker.end_requests();
        Ok(())
    }

    /// Asks the peer for the retained value of each of `topics`. Returns those for which it has none, and that did not change
    /// meanwhile. The peer is known to have some value for the topics in `stored`.
    async fn find_absent(&mut self, topics: &[String], stored: &[String]) -> Result<Vec<String>> {
        let Some(store) = self.store.filter(|_| !topics.is_empty()) else {
            return Ok(Vec::new());
        };
        self.wait_for_empty_queue(Duration::MAX).await?;
        let mapping = &self.bridge.topics;
        let mut probes = Vec::new();
        let mut values = self.read_local_retained(store, topics, drop).await?;
        for topic in topics.iter().filter(|topic| !values.unreadable.contains(*topic)) {
            let (local, ()) = values.by_topic.remove(topic).unwrap_or_default();
            let is_shared = self.is_bidirectional(topic);
            if is_shared || local.is_from_peer {
                self.peer_state
                    .tracker
                    .expect_topic(topic, local, is_shared)
                    .is_stored |= stored.contains(topic) && local.digest != ABSENT_DIGEST;
                probes.extend(mapping.retained_source(topic));
            }
        }
        self.read_topics(&mut probes).await?;
        let granted = self.request_topic_values(&probes).await?;
        self.await_snapshot().await?;
        let snapshot = self.peer_state.tracker.snapshot.take().unwrap_or_default();
        let probed = granted
            .iter()
            .filter_map(|source| Some(mapping.map_topic(FlowDirection::In, source)?.0));
        Ok(probed
            .filter(|topic| {
                snapshot
                    .topics
                    .get(topic)
                    .is_some_and(TopicComparison::is_missing)
            })
            .collect())
    }

    /// Deletes local values that the peer no longer has. Brokers truncate the results of wildcard subscriptions, so each absence
    /// is confirmed by a probe first.
    async fn delete_local_retained(&mut self, candidates: &[String]) -> Result<()> {
        let mut count = 0;
        for batch in candidates.chunks(TOPICS_PER_BATCH) {
            for topic in self.find_absent(batch, &[]).await? {
                self.publish_retained(FlowDirection::In, &topic, topic.clone(), None);
                count += 1;
            }
            self.flush(FlowDirection::In).await?;
        }
        if count > 0 {
            tracing::info!(
                "bridge {}: deleted {count} retained messages that the peer no longer has",
                self.bridge.config.name
            );
        }
        Ok(())
    }

    /// Publishes `message` as a retained value to the receiver in `direction`, or deletes the retained value if it is `None`.
    fn publish_retained(
        &mut self,
        direction: FlowDirection,
        topic: &str,
        outbound_topic: String,
        message: Option<Publish>,
    ) {
        let mut message = message.unwrap_or_else(|| Publish::new(topic, QoS::AtMostOnce, "", None));
        self.via.stamp(direction, topic, &mut message);
        self.peer_state
            .tracker
            .record_forwarded(direction, topic, &message);
        let (flow, from, to) = self.flow(direction);
        flow.publish(FlowMessage::repair(message, outbound_topic), from, to);
    }

    /// Waits until retained messages have been forwarded, and then reconciles those of their topics that see no further change
    /// for [`QUIET_PERIOD`].
    pub(crate) async fn checkpoint(&mut self) -> Result<()> {
        let Some(store) = self.store else {
            return self.relay_until(|_| false).await;
        };
        self.relay_until(|relay| !relay.peer_state.tracker.changes.is_empty())
            .await?;
        let bridge = self.bridge;
        let mut topics = self.peer_state.tracker.begin_round();
        for topic in topics.extract_if(.., |topic| bridge.topics.retained_target(topic).is_none()) {
            self.peer_state.tracker.changes.remove(&topic);
        }
        self.relay_during(sleep(QUIET_PERIOD)).await?;
        topics.retain(|topic| self.peer_state.tracker.is_quiet(topic));
        if !topics.is_empty() {
            self.flush(FlowDirection::In).await?;
        }
        for batch in topics.chunks(TOPICS_PER_BATCH) {
            self.reconcile_batch(store, batch).await?;
        }
        Ok(())
    }

    async fn reconcile_batch(&mut self, store: &BridgeStore, topics: &[String]) -> Result<()> {
        let mut values = self.read_local_retained(store, topics, Some).await?;
        // If a value that was just read is still queued for the peer, delivering it marks its topic as no longer quiet.
        self.await_delivery(store).await?;
        self.flush(FlowDirection::Out).await?;
        let mut saved = Vec::new();
        let mut removed = Vec::new();
        let mut unseen = Vec::new();
        for topic in topics {
            if values.unreadable.contains(topic) {
                if self.peer_state.tracker.is_quiet(topic) {
                    self.peer_state.tracker.changes.remove(topic);
                }
                continue;
            }
            let (local, message) = values.by_topic.remove(topic).unwrap_or_default();
            match (
                self.peer_state.tracker.reconcile(topic, local, Instant::now()),
                self.outbound_topic(topic),
            ) {
                (Some(Action::Push), Some(outbound_topic)) => {
                    self.publish_retained(FlowDirection::Out, topic, outbound_topic, message)
                }
                (Some(Action::Remove(version)), _) => removed.push(version),
                (Some(Action::Save), _) => saved.push(topic.clone()),
                _ => {}
            }
        }
        for topic in &saved {
            if self.is_bidirectional(topic)
                && let Some(row) = self.peer_state.tracker.rows.get_mut(topic)
                && !row.is_visible
                && !replace(&mut row.is_probed, true)
            {
                unseen.push(topic.clone());
            }
        }
        self.save_new_topics().await;
        let saving = rows::save(self.bridge, store, self.rows_of(saved));
        let (versions, ()) = self
            .relay_during(async { tokio::join!(saving, rows::remove(store, removed)) })
            .await?;
        self.set_versions(versions);
        let mut contested = topics.to_vec();
        let tracker = &mut self.peer_state.tracker;
        contested.retain(|topic| {
            !tracker.changes.contains_key(topic) && tracker.crossed_topics.contains_key(topic)
        });
        let mut stored = contested.clone();
        stored.retain(|topic| tracker.crossed_topics.remove(topic) == Some(false));
        contested.retain(|topic| self.is_bidirectional(topic));
        for topic in self.find_absent(&contested, &stored).await? {
            self.peer_state.tracker.schedule_resend(&topic);
        }
        // Probe topics that the peer has never returned. Only after it has returned a topic does a later absence count as a
        // deletion.
        for topic in self.find_absent(&unseen, &unseen).await? {
            self.peer_state
                .tracker
                .rows
                .entry(topic)
                .and_modify(|row| row.is_hidden = true);
        }
        self.log_repeated_retained();
        Ok(())
    }

    /// Waits until the peer has acknowledged all messages that are currently in the local session.
    async fn await_delivery(&mut self, store: &BridgeStore) -> Result<()> {
        let bridge = self.bridge;
        let last = self.relay_during(store.last_message_seq()).await??;
        self.relay_during(async {
            let mut backoff = Backoff::new(Duration::from_millis(2), QUIET_PERIOD);
            while !bridge
                .front
                .has_delivered(&bridge.config.account, &bridge.local_client_id, last)
                .await
            {
                backoff.wait().await;
            }
            // Persist the acknowledgements, because a retained message that is redelivered after a crash would replace a newer
            // one at the peer.
            bridge
                .front
                .save_acknowledgements(&bridge.config.account, &bridge.local_client_id)
                .await;
        })
        .await
    }

    /// Stores the sync records of topics that are forwarded for the first time. Nothing is relayed meanwhile, so the records are
    /// durable before their messages are written to the peer.
    pub(crate) async fn save_new_topics(&mut self) {
        let topics = take(&mut self.peer_state.tracker.new_topics);
        if let Some(store) = self.store {
            let saving = rows::save(self.bridge, store, self.rows_of(topics));
            let versions = saving.await;
            self.set_versions(versions);
        }
    }

    fn rows_of(&self, topics: Vec<String>) -> Vec<(String, SyncRecord)> {
        let rows = &self.peer_state.tracker.rows;
        topics
            .into_iter()
            .filter_map(|topic| rows.get(&topic).map(|row| (topic, *row)))
            .collect()
    }

    fn set_versions(&mut self, versions: Vec<(String, u64)>) {
        for (topic, version) in versions {
            self.peer_state
                .tracker
                .rows
                .entry(topic)
                .and_modify(|row| row.version = version);
        }
    }
}
