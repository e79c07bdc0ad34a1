//! Relays packets between the two connections of a bridge.
//!
//! Subscribing and reconciling retained values are sequential procedures. They always wait through [`Relay::relay_until`] or
//! [`Relay::relay_during`], which keep relaying packets in the meantime.

use std::future::pending;
use std::mem::take;
use std::pin::{Pin, pin};
use std::time::{Duration, Instant};

use front_mqtt::BridgeStore;
use futures_util::future::try_join_all;
use rumqttc::v5::mqttbytes::QoS;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep_until, timeout};

use crate::bridge::{Bridge, PeerState};
use crate::config::Version;
use crate::connect::{LOCAL, Links, PEER};
use crate::error::{BridgeError, Result};
use crate::events::Event;
use crate::flow::{Flow, FlowMessage, MAX_UNSENT_BYTES};
use crate::link::Link;
use crate::retained::{Arrival, RetainedKind, RetainedReader};
use crate::subscribe::SNAPSHOT_SUBSCRIPTION_ID;
use crate::topics::FlowDirection;
use crate::via::{PriorPassage, Via};
use crate::wire::{AckKind, Packet};
use crate::writer::PacketWriter;

/// Interval between checks of the keep-alives, and of whether this node should still run the bridge.
const TICK_INTERVAL: Duration = Duration::from_secs(1);
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that outbound messages stay paused after connecting, while the peer's retained values are being read.
const MAX_OUTBOUND_PAUSE: Duration = Duration::from_secs(2);

/// The connection that a message arrived on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Session,
    Snapshot,
}

pub(crate) struct Relay<'a> {
    pub(crate) bridge: &'a Bridge,
    pub(crate) peer_state: &'a mut PeerState,
    pub(crate) store: Option<&'a BridgeStore>,
    pub(crate) via: &'a Via,
    pub(crate) local: Link,
    pub(crate) peer: Link,
    /// The second connection to the peer, which reads retained messages, if it is being kept open for further single-topic
    /// lookups.
    pub(crate) snapshot_reader: Option<RetainedReader>,
    pub(crate) outward: Flow,
    pub(crate) inward: Flow,
    /// Number of the peer's QoS 1 and 2 messages that were unacknowledged when it answered the ping `inflight_ping`.
    inflight: usize,
    inflight_ping: u64,
    /// Some of the peer's messages were ignored because the queue was full. The peer resends them on the next connection.
    has_overflowed: bool,
    /// Packets that the local broker delivered while the peer was being connected.
    early: Vec<(Packet, Instant)>,
    outbound_start_at: Option<Instant>,
    ticks: Interval,
}

impl<'a> Relay<'a> {
    pub(crate) fn new(
        bridge: &'a Bridge,
        links: Links,
        peer_state: &'a mut PeerState,
        store: Option<&'a BridgeStore>,
        via: &'a Via,
    ) -> Self {
        let local_side = &links.local_connack;
        let peer = &links.peer_connack;
        let status = &bridge.status;
        let sender_lost_session = !local_side.session_present && peer.session_present;
        let (outward, inward) = take(&mut peer_state.suspects);
        let mut outward = Flow::new(
            PEER,
            peer.limits,
            sender_lost_session,
            status.outward.clone(),
            outward,
        );
        outward.is_paused = true;
        let mut inward = Flow::new(LOCAL, local_side.limits, false, status.inward.clone(), inward);
        inward.leftover_ids.extend(links.leftover_ids);
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            outward,
            inward,
            bridge,
            peer_state,
            store,
            via,
            local: links.local,
            peer: links.peer,
            snapshot_reader: None,
            inflight: 0,
            inflight_ping: 0,
            has_overflowed: false,
            early: links.early,
            outbound_start_at: None,
            ticks,
        }
    }

    /// Relays until a connection fails.
    pub(crate) async fn run(&mut self) -> Result<()> {
        self.peer_state
            .subscriptions
            .watch(self.bridge.topics.filters(FlowDirection::In));
        for (packet, at) in take(&mut self.early) {
            self.handle(FlowDirection::Out, packet, at)?;
        }
        self.process_input().await?;
        self.await_backlog().await?;
        self.subscribe_and_compare().await?;
        loop {
            self.checkpoint().await?;
        }
    }

    /// Reports the bridge as connected and starts sending outbound messages. Until then, a close by the peer cannot be blamed on
    /// a message.
    pub(crate) async fn start_outbound(&mut self) -> Result<()> {
        if !take(&mut self.outward.is_paused) {
            return Ok(());
        }
        let bridge = self.bridge;
        self.publish_state("1");
        self.peer_state.connected_at = Some(Instant::now());
        let event = if bridge.status.record_connected() {
            Event::Connected
        } else {
            Event::Reconnected
        };
        tracing::info!(
            "bridge {} is connected to {}",
            bridge.config.name,
            bridge.config.address
        );
        bridge.publish_event(event, None).await;
        self.process_input().await
    }

    /// Schedules [`Self::start_outbound`] to run within [`MAX_OUTBOUND_PAUSE`].
    pub(crate) fn schedule_outbound_start(&mut self) {
        self.outbound_start_at = Some(Instant::now() + MAX_OUTBOUND_PAUSE);
    }

    fn publish_state(&mut self, state: &'static str) {
        if let Some(topic) = &self.bridge.config.state_topic {
            self.peer
                .outbox
                .writer
                .publish_text(topic, state, self.outward.limits.retain);
        }
    }

    pub(crate) async fn relay_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        while !is_done(self) {
            self.relay_once(pin!(pending::<()>())).await?;
        }
        Ok(())
    }

    pub(crate) async fn relay_during<T>(&mut self, task: impl Future<Output = T>) -> Result<T> {
        let mut task = pin!(task);
        loop {
            if let Some(output) = self.relay_once(task.as_mut()).await? {
                return Ok(output);
            }
        }
    }

    /// Waits until the receiver in `direction` has processed all messages that the bridge has accepted for it so far.
    pub(crate) async fn flush(&mut self, direction: FlowDirection) -> Result<()> {
        self.process_input().await?;
        let last = self.receiver(direction).0.last_number;
        self.relay_until(|relay| relay.receiver(direction).0.has_finished(last))
            .await?;
        self.round_trip(direction).await
    }

    /// Pings the receiver in `direction`, and waits for the response.
    pub(crate) async fn round_trip(&mut self, direction: FlowDirection) -> Result<()> {
        let ping = if direction == FlowDirection::In {
            self.local.ping()
        } else {
            self.peer.ping()
        };
        self.relay_until(|relay| relay.receiver(direction).1.inbox.pongs >= ping)
            .await
    }

    /// Pings the peer, and returns the number of its QoS 1 and 2 messages that the bridge had not acknowledged when the PINGRESP
    /// arrived.
    pub(crate) async fn measure_inflight(&mut self) -> Result<usize> {
        (self.inflight, self.inflight_ping) = (self.inward.outstanding(), self.peer.ping());
        self.relay_until(|relay| relay.peer.inbox.pongs >= relay.inflight_ping)
            .await?;
        Ok(self.inflight)
    }

    fn receiver(&self, direction: FlowDirection) -> (&Flow, &Link) {
        match direction {
            FlowDirection::In => (&self.inward, &self.local),
            FlowDirection::Out => (&self.outward, &self.peer),
        }
    }

    /// Returns a flow, with the writers to its sender and to its receiver.
    pub(crate) fn flow(
        &mut self,
        direction: FlowDirection,
    ) -> (&mut Flow, &mut PacketWriter, &mut PacketWriter) {
        let local_side = &mut self.local.outbox.writer;
        let peer = &mut self.peer.outbox.writer;
        match direction {
            FlowDirection::In => (&mut self.inward, peer, local_side),
            FlowDirection::Out => (&mut self.outward, local_side, peer),
        }
    }

    /// Whether to keep reading from the peer although the inbound queue is full. A full local store may only drain through the
    /// peer's acknowledgements.
    fn may_overflow(&self) -> bool {
        self.inward.is_stalled && self.bridge.config.keeps_session() && self.outward.outstanding() > 0
    }

    pub(crate) fn should_read_peer(&self) -> bool {
        (!self.inward.is_full() || self.may_overflow())
            && self.local.outbox.writer.out.len() < MAX_UNSENT_BYTES / 2
    }

    async fn relay_once<T>(&mut self, task: Pin<&mut impl Future<Output = T>>) -> Result<Option<T>> {
        let reads_peer = self.should_read_peer();
        let retry_at = self
            .inward
            .retry_at
            .into_iter()
            .chain(self.outward.retry_at)
            .min();
        let retry = async move {
            match retry_at {
                Some(at) => sleep_until(at.into()).await,
                None => pending().await,
            }
        };
        tokio::select! {
            read = self.local.inbox.fill() => read?,
            read = self.peer.inbox.fill(), if reads_peer => read?,
            sent = self.local.outbox.send(), if self.local.outbox.has_pending() => sent?,
            sent = self.peer.outbox.send(), if self.peer.outbox.has_pending() => sent?,
            _ = self.ticks.tick() => self.tick().await?,
            () = retry => {}
            output = task => return Ok(Some(output)),
        }
        self.process_input().await.map(|()| None)
    }

    async fn tick(&mut self) -> Result<()> {
        let bridge = self.bridge;
        if bridge.is_owned_by_other_node().await {
            return Err(BridgeError::Moved);
        }
        if self
            .outbound_start_at
            .take_if(|at| *at <= Instant::now())
            .is_some()
        {
            Box::pin(self.start_outbound()).await?;
        }
        if let Some(snapshot_reader) = self
            .snapshot_reader
            .take_if(|snapshot_reader| snapshot_reader.is_idle())
        {
            Box::pin(snapshot_reader.close()).await;
        }
        if self.has_overflowed && self.inward.outstanding() == 0 {
            return Err(BridgeError::Overflow);
        }
        for (flow, counts, side) in [
            (&self.inward, &bridge.status.inward, LOCAL),
            (&self.outward, &bridge.status.outward, PEER),
        ] {
            if counts.set_stalled(flow.is_stalled) {
                tracing::warn!(
                    "bridge {}: {side} is refusing messages for now; they wait at their sender",
                    bridge.config.name
                );
            }
        }
        if !self.should_read_peer() {
            self.peer.inbox.last_received = Instant::now();
        }
        self.local.check_keep_alive()?;
        self.peer.check_keep_alive()
    }

    /// Handles the packets that were read, and stores what must be durable before the next write.
    async fn process_input(&mut self) -> Result<()> {
        let now = Instant::now();
        while let Some(packet) = self.local.inbox.try_next()? {
            self.handle(FlowDirection::Out, packet, now)?;
        }
        while let Some(packet) = self.peer.inbox.try_next()? {
            self.handle(FlowDirection::In, packet, now)?;
        }
        for direction in [FlowDirection::In, FlowDirection::Out] {
            let (flow, from, to) = self.flow(direction);
            flow.retry_at.take_if(|at| *at <= now);
            flow.send_queued(from, to);
            if !flow.rejected.is_empty() {
                Box::pin(self.store_undeliverable(direction)).await?;
            }
        }
        if self.peer_state.tracker.has_new_topics() {
            Box::pin(self.save_new_topics()).await;
        }
        Ok(())
    }

    async fn store_undeliverable(&mut self, direction: FlowDirection) -> Result<()> {
        let rejected = take(&mut self.flow(direction).0.rejected);
        let bridge = self.bridge;
        for (item, _) in rejected.iter().filter(|(item, _)| item.message.retain) {
            let local = if direction == FlowDirection::In {
                &item.message.topic
            } else {
                &item.source_topic
            };
            self.peer_state.tracker.record_refused(
                direction,
                &String::from_utf8_lossy(local),
                &item.message.payload,
            );
        }
        if let Some(store) = self.store {
            let storing: Vec<_> = rejected
                .iter()
                .map(|(item, reason)| item.store_undeliverable(store, reason))
                .collect();
            try_join_all(storing).await?;
        }
        for (item, reason) in rejected {
            let counts = if direction == FlowDirection::In {
                &bridge.status.inward
            } else {
                &bridge.status.outward
            };
            if counts.count_undeliverable() && self.store.is_none() {
                tracing::warn!(
                    "bridge {}: discarding undeliverable messages, because streams are disabled: {reason}",
                    bridge.config.name
                );
            }
            let (flow, from, _) = self.flow(direction);
            flow.acknowledge(&item, from);
        }
        Ok(())
    }

    /// Handles a packet from the sender in `direction`.
    fn handle(&mut self, direction: FlowDirection, packet: Packet, at: Instant) -> Result<()> {
        match packet {
            Packet::Publish(message) if direction == FlowDirection::In => {
                self.receive(FlowMessage::new(message, at))
            }
            Packet::Publish(message) => {
                self.forward(direction, FlowMessage::new(message, at), Source::Session)
            }
            Packet::Ack(ack) if ack.step == AckKind::Rel => {
                let (flow, from, to) = self.flow(direction);
                flow.on_pubrel(ack.id, from, to);
            }
            Packet::Ack(ack) => {
                let (flow, from, to) = self.flow(direction.opposite());
                flow.on_ack(ack, from, to);
            }
            Packet::SubAck(codes) if direction == FlowDirection::In => self.on_suback(codes),
            Packet::UnsubAck if direction == FlowDirection::In => self.peer_state.subscriptions.on_response(),
            Packet::PingResp => {}
            _ => {
                return Err(self
                    .receiver(direction.opposite())
                    .1
                    .inbox
                    .malformed("unexpected response"));
            }
        }
        Ok(())
    }

    /// Handles a message from the session at the peer.
    fn receive(&mut self, item: FlowMessage) {
        self.peer_state.subscriptions.note_message(&item.message);
        if item.message.qos != QoS::AtMostOnce {
            self.inflight += usize::from(self.peer.inbox.pongs < self.inflight_ping);
            self.peer_state.tracker.note_inflight(self.peer.inbox.pongs);
            self.has_overflowed |= self.inward.is_full() && self.may_overflow();
            if self.has_overflowed {
                return;
            }
        }
        self.forward(FlowDirection::In, item, Source::Session);
    }

    /// Whether live messages from the peer keep their retain flag. Plain MQTT 3.1.1 clears it [MQTT-3.3.1-9].
    fn has_retain_as_published(&self) -> bool {
        self.bridge.config.version == Version::V5
            || self
                .peer_state
                .negotiation
                .accepted
                .is_none_or(|dialect| dialect.bridge_flag)
    }

    pub(crate) fn forward(&mut self, direction: FlowDirection, mut item: FlowMessage, connection: Source) {
        let bridge = self.bridge;
        let message = &mut item.message;
        let source = message.topic.clone();
        let source = std::str::from_utf8(&source).unwrap_or_default();
        let Some((target, retain)) = bridge.topics.map_topic(direction, source) else {
            return self
                .flow(direction)
                .0
                .rejected
                .push((item, "no mapping gives the message a permitted topic".into()));
        };
        let local = if direction == FlowDirection::In {
            &*target
        } else {
            source
        };
        message.retain &= retain && self.receiver(direction).0.limits.retain;
        let mut is_marked = false;
        if let Some(properties) = &mut message.properties {
            properties
                .response_topic
                .take_if(|topic| direction == FlowDirection::In && !bridge.topics.allows_response(topic));
            properties.topic_alias = None;
            is_marked = take(&mut properties.subscription_identifiers).contains(&SNAPSHOT_SUBSCRIPTION_ID);
        }
        let has_stamps = direction == FlowDirection::In
            || bridge.config.version == Version::V5
            || message.properties.is_some();
        let passed = if has_stamps {
            self.via.stamp(direction, local, message)
        } else {
            PriorPassage::Never
        };
        let observed = if connection == Source::Snapshot {
            if passed == PriorPassage::Unchanged {
                self.peer_state.tracker.note_own(local);
            }
            self.peer_state.tracker.observe_stored(local, &message.payload)
        } else if direction == FlowDirection::In && message.retain {
            let arrival = Arrival {
                has_snapshot_id: is_marked,
                may_be_live: message.qos != QoS::AtMostOnce && self.has_retain_as_published(),
            };
            self.peer_state
                .tracker
                .observe(source, local, &message.payload, arrival)
        } else {
            RetainedKind::Live
        };
        let is_skipped = match observed {
            RetainedKind::Current => false,
            RetainedKind::Redundant => true,
            RetainedKind::Live => passed == PriorPassage::Unchanged,
            RetainedKind::Conflicting => passed == PriorPassage::Unchanged || message.qos == QoS::AtMostOnce,
        };
        message.retain &= observed != RetainedKind::Conflicting;
        if is_skipped {
            let (flow, from, _) = self.flow(direction);
            return flow.acknowledge(&item, from);
        }
        if passed == PriorPassage::Renamed {
            return self
                .flow(direction)
                .0
                .rejected
                .push((item, "the message is in a loop of bridges".into()));
        }
        if message.retain {
            self.peer_state
                .tracker
                .record_forwarded(direction, local, message);
        }
        let is_repairable = message.retain && direction == FlowDirection::Out;
        message.topic = target.into();
        let (flow, from, to) = self.flow(direction);
        if !flow.publish(item, from, to) && is_repairable {
            self.peer_state.tracker.schedule_resend(source);
        }
    }

    /// Saves the state that the next connection needs, and disconnects. The peer gets a DISCONNECT only if no connection has
    /// failed.
    pub(crate) async fn close(mut self, error: Option<&BridgeError>) {
        let is_outward = error.is_some_and(|error| error.may_be_caused_by_packet(PEER));
        self.peer_state.has_suspect = (is_outward && self.outward.suspect_in_flight())
            || (error.is_some_and(|error| error.may_be_caused_by_packet(LOCAL))
                && self.inward.suspect_in_flight());
        let is_filter =
            (is_outward && !self.peer_state.has_suspect) || matches!(error, Some(BridgeError::Timeout(_)));
        self.peer_state.subscriptions.on_disconnect(is_filter);
        self.peer_state.tracker.on_disconnect(
            self.outward
                .unfinished()
                .chain(self.inward.unfinished())
                .map(|item| &item.message),
        );
        self.peer_state.suspects = (take(&mut self.outward.suspects), take(&mut self.inward.suspects));
        self.bridge.status.inward.set_stalled(false);
        self.bridge.status.outward.set_stalled(false);
        if matches!(error, None | Some(BridgeError::Moved | BridgeError::Overflow)) {
            self.publish_state("0");
            self.peer.outbox.writer.disconnect();
        }
        self.local.outbox.writer.disconnect();
        if let Some(snapshot_reader) = self.snapshot_reader.take() {
            snapshot_reader.close().await;
        }
        // Flush pending acknowledgements on a best-effort basis: each one that gets through avoids a duplicate after
        // reconnecting.
        let sending = async { tokio::join!(self.peer.outbox.send_all(), self.local.outbox.send_all()) };
        let _ = timeout(DISCONNECT_TIMEOUT, sending).await;
    }
}
