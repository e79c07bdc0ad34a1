//! The bridge's subscriptions at the peer. Each filter is sent in its own packet, so that a refusal affects no other.

mod confirmed;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::v5::RetainForwardRule;

pub(crate) use self::confirmed::Confirmed;
use crate::config::Version;
use crate::connect::{PEER, STEP_TIMEOUT};
use crate::error::{BridgeError, Result};
use crate::flow::suspects::RETEST_INTERVAL;
use crate::relay::Relay;
use crate::retained::rows;
use crate::topics::{FlowDirection, is_filter, matches};
use crate::wire::{Publish, code_name};

/// The subscription identifier that marks requested retained messages.
pub(crate) const SNAPSHOT_SUBSCRIPTION_ID: usize = 1;
/// Number of connections that may end during a request before the close is treated as a refusal of that request.
const MAX_FAILED_REQUESTS: u8 = 3;
/// Maximum filters in one SUBSCRIBE packet; this is the limit of AWS IoT Core.
pub(crate) const FILTERS_PER_PACKET: usize = 8;
/// The key in [`Subscriptions::failed_requests`] shared by all single-topic lookups of retained values. No filter is empty, so
/// it cannot collide.
const PROBE_KEY: &str = "";
/// Maximum time that the peer's backlog may delay the request for retained values.
const MAX_BACKLOG_WAIT: Duration = Duration::from_secs(60);
/// The smallest default in-flight window among common brokers.
pub(crate) const MIN_COMMON_WINDOW: usize = 10;
/// The smallest default queue length among common brokers. A filter with fewer retained values than this is subscribed again
/// even if it is confirmed, since they cannot overflow the queue.
const MIN_COMMON_QUEUE_LEN: usize = 100;
const MOSQUITTO_DEFAULT_QUEUE_LEN: usize = 1_000;
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum wait between two probes for space in the peer's window.
const MAX_PROBE_WAIT: Duration = Duration::from_secs(2);

/// The two rounds of subscribing on a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Round<'a> {
    /// Before the backlog: the filters that the session may lack.
    Early,
    /// After the backlog: requests retained values, unless the snapshot connection has read them. `read` has its count for each
    /// filter.
    Compare {
        read: &'a HashMap<String, usize>,
        is_new_session: bool,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    /// The filters that the peer's session may have, with the QoS if it was acknowledged.
    pub(crate) active: BTreeMap<String, Option<u8>>,
    /// The filters that the session at the peer is known to have. `stored` is their last persisted list.
    pub(crate) granted: BTreeSet<String>,
    stored: rows::Filters,
    pub(crate) confirmed: Confirmed,
    pub(crate) failed_requests: HashMap<String, (u8, Instant)>,
    /// The request in flight, and the number of responses that it still awaits.
    request: Option<(String, u8)>,
    codes: Vec<u8>,
    /// A CONNECT went unanswered. It may have created an empty session, which the next CONNACK reports as present.
    pub(crate) may_be_lost: bool,
    /// While connecting: the wanted filters with their QoS. `working` holds those that a message or SUBACK has shown to be
    /// active.
    watched: Vec<(String, u8)>,
    working: BTreeSet<String>,
}

impl Subscriptions {
    pub(crate) fn watch(&mut self, filters: Vec<(String, u8)>) {
        self.watched = filters;
        self.working.clear();
    }

    /// Marks a filter as working if it is the only one that matches this message. If the subscription's QoS is unknown, the
    /// message must also have the wanted QoS.
    pub(crate) fn note_message(&mut self, message: &Publish) {
        if self.working.len() == self.watched.len() {
            return;
        }
        let topic = String::from_utf8_lossy(&message.topic);
        let mut matching = self.watched.iter().filter(|(filter, _)| matches(&topic, filter));
        if let (Some((filter, qos)), None) = (matching.next(), matching.next())
            && !self.working.contains(filter)
            && self.active.get(filter).is_some_and(|known| {
                known
                    .or_else(|| self.confirmed.filters.get(filter).copied())
                    .unwrap_or(message.qos as u8)
                    == *qos
            })
        {
            self.working.insert(filter.clone());
        }
    }

    /// Adopts the stored filter list, unless the session is new or this process already tracks it.
    pub(crate) fn restore(&mut self, stored: rows::Filters, is_resumed: bool) {
        if is_resumed && self.active.is_empty() {
            self.active = stored.keys().map(|filter| (filter.clone(), None)).collect();
            self.granted = stored.keys().cloned().collect();
            self.confirmed.filters = stored
                .iter()
                .filter_map(|(filter, qos)| Some((filter.clone(), (*qos)?)))
                .collect();
        }
        self.stored = stored;
    }

    /// Whether `filter`, which has `values` retained values at the peer, need not be subscribed again.
    fn skips_renewal(&self, filter: &str, values: usize) -> bool {
        self.working.contains(filter)
            || (values >= MIN_COMMON_QUEUE_LEN && self.confirmed.filters.contains_key(filter))
    }

    pub(crate) fn on_response(&mut self) {
        if let Some((key, missing)) = self.request.take() {
            match missing {
                2.. => self.request = Some((key, missing - 1)),
                _ => drop(self.failed_requests.remove(&key)),
            }
        }
    }

    pub(crate) fn on_disconnect(&mut self, is_blamed: bool) {
        if let Some((key, _)) = self.request.take().filter(|_| is_blamed) {
            let count = self.failed_requests.get(&key).map_or(0, |(count, _)| *count);
            self.failed_requests
                .insert(key, (count.saturating_add(1), Instant::now()));
        }
    }

    fn has_failed_repeatedly(&self, key: &str) -> bool {
        self.failed_requests
            .get(key)
            .is_some_and(|(count, at)| *count >= MAX_FAILED_REQUESTS && at.elapsed() < RETEST_INTERVAL)
    }
}

impl Relay<'_> {
    pub(crate) fn on_suback(&mut self, codes: Vec<u8>) {
        // Keep the codes of the first SUBACK. A second one answers the immediate resubscription that removes the subscription
        // identifier.
        if self.peer_state.subscriptions.codes.is_empty() {
            self.peer_state.subscriptions.codes = codes;
        }
        self.peer_state.subscriptions.on_response();
        self.peer_state.tracker.on_suback();
    }

    /// Waits for the responses to what was just written, and returns the codes of its SUBACK.
    async fn await_responses(&mut self, key: &str, count: u8) -> Result<Vec<u8>> {
        self.peer_state.subscriptions.request = Some((key.to_owned(), count));
        self.peer_state.subscriptions.codes.clear();
        let start = Instant::now();
        self.relay_until(|relay| {
            relay.peer_state.subscriptions.request.is_none() || start.elapsed() > STEP_TIMEOUT
        })
        .await?;
        if self.peer_state.subscriptions.request.is_some() {
            // The request may only be stuck behind messages on a slow link.
            self.round_trip(FlowDirection::Out).await?;
        }
        match self.peer_state.subscriptions.request {
            Some(_) => Err(BridgeError::Timeout("SUBSCRIBE")),
            None => Ok(std::mem::take(&mut self.peer_state.subscriptions.codes)),
        }
    }

    async fn save_filters(&mut self) {
        let known = &mut self.peer_state.subscriptions;
        let with_qos = |filter: &String| (filter.clone(), known.confirmed.filters.get(filter).copied());
        let filters: rows::Filters = known.granted.iter().map(with_qos).collect();
        if let Some(store) = self.store
            && self.bridge.config.keeps_session()
            && filters != known.stored
            && rows::save_filters(self.bridge, store, &filters).await
        {
            known.stored = filters;
        }
    }

    /// Subscribes to get the retained messages of `filters`. The `permanent` ones are immediately subscribed again without the
    /// subscription identifier, so that live messages lack it. Returns the number of SUBSCRIBE packets written.
    fn request_snapshot(&mut self, filters: &[(String, u8)], permanent: &[(String, u8)]) -> u8 {
        let writer = &mut self.peer.outbox.writer;
        let has_ids = self.outward.limits.subscription_ids;
        self.peer_state.tracker.peer_sends_subscription_ids &= has_ids;
        writer.subscribe(
            filters,
            &RetainForwardRule::OnEverySubscribe,
            has_ids.then_some(SNAPSHOT_SUBSCRIPTION_ID),
        );
        let is_renewed = has_ids && !permanent.is_empty();
        if is_renewed {
            writer.subscribe(permanent, &RetainForwardRule::Never, None);
        }
        let tracker = &mut self.peer_state.tracker;
        tracker.on_subscribe_sent(
            filters.iter().map(|(filter, _)| filter.as_str()),
            self.inward.outstanding() == 0,
            self.peer.ping(),
        );
        if !self.outward.is_paused {
            tracker.apply_outbound();
        }
        1 + u8::from(is_renewed)
    }

    async fn unsubscribe_unwanted(&mut self) -> Result<()> {
        let wanted = self.bridge.topics.filters(FlowDirection::In);
        for filter in self.peer_state.subscriptions.active.clone().into_keys() {
            if wanted.iter().all(|(wanted, _)| *wanted != filter) {
                if !self.peer_state.subscriptions.has_failed_repeatedly(&filter) {
                    self.peer.outbox.writer.unsubscribe(vec![filter.clone()]);
                    self.await_responses(&filter, 1).await?;
                }
                self.peer_state.subscriptions.active.remove(&filter);
                self.peer_state.subscriptions.granted.remove(&filter);
            }
        }
        Ok(())
    }

    /// Subscribes to compare retained values ([`Round::Compare`]), and records the compared filters as confirmed. Returns those
    /// filters.
    pub(crate) async fn subscribe_and_confirm(
        &mut self,
        read: &HashMap<String, usize>,
        is_new_session: bool,
    ) -> Result<Vec<String>> {
        let wanted = self.bridge.topics.filters(FlowDirection::In);
        let known = &mut self.peer_state.subscriptions;
        known.confirmed.retain_valid(
            &wanted,
            |filter| known.working.contains(filter),
            known.may_be_lost,
        );
        for (filter, &values) in read {
            if values >= MOSQUITTO_DEFAULT_QUEUE_LEN && !known.skips_renewal(filter, values) {
                tracing::warn!(
                    "bridge {}: renewing {filter:?} queues up to {values} retained messages on the peer, which drops live ones \
                     if its queue is smaller (Mosquitto: max_queued_messages); MQTT 5 avoids this",
                    self.bridge.config.name
                );
            }
        }
        // Persist the filter list first. Otherwise, after a crash, one resubscribed filter would count as proof of others that
        // an empty session still lacks.
        self.save_filters().await;
        let mirrored = self.subscribe(Round::Compare { read, is_new_session }).await?;
        let known = &mut self.peer_state.subscriptions;
        known
            .confirmed
            .confirm(wanted.into_iter().filter(|(filter, _)| mirrored.contains(filter)));
        known.may_be_lost = false;
        known.watch(Vec::new());
        self.save_filters().await;
        Ok(mirrored)
    }

    /// Subscribes to the inbound filters. Returns those whose retained values are being compared.
    async fn subscribe(&mut self, round: Round<'_>) -> Result<Vec<String>> {
        let bridge = self.bridge;
        let mut mirrored = Vec::new();
        let start = Instant::now();
        let is_v5 = bridge.config.version == Version::V5;
        let mut has_requested = false;
        for (filter, qos) in bridge.topics.filters(FlowDirection::In) {
            let is_mirrored = self.store.is_some() && bridge.topics.reconciles_retained(&filter);
            let known = &self.peer_state.subscriptions;
            // A resumed session may lack a filter, so it is renewed. MQTT 3.1.1 cannot do that without getting the retained messages.
            let is_renewed = match round {
                Round::Early if is_mirrored && !is_v5 && known.granted.contains(&filter) => continue,
                Round::Early => is_v5,
                Round::Compare { read, .. }
                    if read
                        .get(&filter)
                        .is_some_and(|values| known.skips_renewal(&filter, *values)) =>
                {
                    mirrored.push(filter);
                    continue;
                }
                Round::Compare { is_new_session, .. } if is_mirrored => {
                    if std::mem::replace(&mut has_requested, true)
                        && !is_new_session
                        && !self.peer_state.tracker.peer_sends_subscription_ids
                    {
                        // Live messages that wait behind the previous snapshot would arrive after SUBACK.
                        self.wait_for_empty_queue(MAX_BACKLOG_WAIT.saturating_sub(start.elapsed()))
                            .await?;
                    }
                    true
                }
                Round::Compare { .. } => known.may_be_lost && !known.working.contains(&filter),
            };
            let known = &mut self.peer_state.subscriptions;
            let is_compared = is_mirrored && round != Round::Early;
            let refusal = if !is_filter(&filter) {
                Some("prefix and filter do not form a valid filter".to_owned())
            } else if known.has_failed_repeatedly(&filter) {
                Some("it closes the connection or does not respond".to_owned())
            } else if is_renewed || known.active.get(&filter) != Some(&Some(qos)) {
                known.active.insert(filter.clone(), None);
                let request = [(filter.clone(), qos)];
                let packets = if is_compared {
                    self.request_snapshot(&request, &request)
                } else {
                    let rule = if is_mirrored {
                        RetainForwardRule::Never
                    } else {
                        RetainForwardRule::OnNewSubscribe
                    };
                    self.peer.outbox.writer.subscribe(&request, &rule, None);
                    1
                };
                let codes = self.await_responses(&filter, packets).await?;
                let refusal = codes.into_iter().find(|code| *code >= 0x80).map(code_name);
                self.peer_state
                    .subscriptions
                    .working
                    .extend(refusal.is_none().then(|| filter.clone()));
                refusal
            } else {
                None
            };
            if refusal.is_none() {
                self.peer_state
                    .subscriptions
                    .active
                    .insert(filter.clone(), Some(qos));
                if self.peer_state.subscriptions.granted.insert(filter.clone())
                    && is_mirrored
                    && round == Round::Early
                {
                    self.peer_state.subscriptions.confirmed.note_added();
                }
                mirrored.extend(is_compared.then(|| filter.clone()));
            }
            bridge.record_filter_refusal(PEER, &filter, refusal);
        }
        // Unsubscribe last, so that replacing a filter with an overlapping one leaves no gap.
        self.unsubscribe_unwanted().await?;
        Ok(mirrored)
    }

    /// Requests the retained messages of single topics, by subscribing to them briefly. Returns the topics whose subscription
    /// was granted.
    pub(crate) async fn request_topic_values(&mut self, topics: &[(String, u8)]) -> Result<Vec<String>> {
        let wanted = self.bridge.topics.filters(FlowDirection::In);
        let mut granted = Vec::new();
        for (index, chunk) in topics.chunks(FILTERS_PER_PACKET).enumerate() {
            if self.peer_state.subscriptions.has_failed_repeatedly(PROBE_KEY) {
                break;
            }
            if index > 0 && !self.peer_state.tracker.peer_sends_subscription_ids {
                self.wait_for_empty_queue(MAX_PROBE_WAIT).await?;
            }
            let mut filters = Vec::new();
            let mut kept = Vec::new();
            let mut temporary = Vec::new();
            for request_topic_values @ (topic, _) in chunk {
                let permanent = wanted.iter().find(|(filter, _)| filter == topic);
                filters.push(permanent.unwrap_or(request_topic_values).clone());
                temporary.extend(permanent.is_none().then(|| topic.clone()));
                self.peer_state
                    .subscriptions
                    .active
                    .entry(topic.clone())
                    .or_default();
                kept.extend(permanent.cloned());
            }
            let packets = self.request_snapshot(&filters, &kept);
            if !temporary.is_empty() {
                self.peer.outbox.writer.unsubscribe(temporary.clone());
            }
            let codes = self
                .await_responses(PROBE_KEY, packets + u8::from(!temporary.is_empty()))
                .await?;
            self.peer_state
                .subscriptions
                .active
                .retain(|filter, _| !temporary.contains(filter));
            granted.extend(
                filters
                    .into_iter()
                    .zip(codes)
                    .filter(|(_, code)| *code < 0x80)
                    .map(|((topic, _), _)| topic),
            );
        }
        Ok(granted)
    }

    /// Waits for the peer's queued messages first, since they look the same as the retained messages that a SUBSCRIBE returns.
    pub(crate) async fn await_backlog(&mut self) -> Result<()> {
        let may_have_backlog = !self.peer_state.tracker.is_peer_reset
            && !self.bridge.topics.filters(FlowDirection::In).is_empty();
        if may_have_backlog {
            // Subscribe to missing filters before waiting: steady traffic can prolong the wait, and meanwhile the peer queues
            // nothing for a filter that it does not have yet.
            self.subscribe(Round::Early).await?;
            self.save_filters().await;
        }
        // Retry a suspected poison message only on a connection that is known to work.
        if may_have_backlog || !self.outward.suspects.is_empty() {
            self.wait_for_empty_queue(MAX_BACKLOG_WAIT).await?;
        }
        Ok(())
    }

    /// Waits, for at most `limit`, until the peer has no messages queued for the bridge. It has some only while its in-flight
    /// window is full; the window's size is unknown, but a ping shows how much of it is in use.
    pub(crate) async fn wait_for_empty_queue(&mut self, limit: Duration) -> Result<()> {
        let start = Instant::now();
        let mut peak = 0;
        while start.elapsed() < limit {
            let in_use = self.measure_inflight().await?;
            // Mosquitto exceeds its in-flight window after a reconnect, so a drop from a high peak does not at first prove that
            // its queue is empty.
            if in_use * 2 <= peak.min(MIN_COMMON_WINDOW)
                || (in_use < peak && start.elapsed() > MAX_BACKLOG_WAIT)
            {
                break;
            }
            peak = peak.max(in_use);
            self.start_outbound().await?;
            self.flush(FlowDirection::In).await?;
            self.relay_during(tokio::time::sleep(DRAIN_POLL_INTERVAL)).await?;
        }
        Ok(())
    }
}
