//! One direction of a bridge. A message keeps its packet ID, and is acknowledged to its sender only after its receiver has
//! acknowledged it. The two brokers' sessions therefore hold everything that is in flight when a connection breaks. No I/O.

mod item;
pub(crate) mod suspects;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rumqttc::v5::mqttbytes::QoS;

pub(crate) use self::item::FlowMessage;
use self::suspects::{PoisonSuspects, SendDecision};
use crate::connect::PEER;
use crate::status::FlowCounters;
use crate::wire::{Ack, AckKind, Limits, code_name};
use crate::writer::PacketWriter;

/// Limits on the messages queued in the bridge, by count and by size. A queue is needed because MQTT 3.1.1 has no flow control.
const MAX_QUEUED_MESSAGES: usize = 1_000;
const MAX_QUEUED_BYTES: usize = 128 << 20;
/// QoS 0 messages are dropped while the receiver's write buffer exceeds this.
pub(crate) const MAX_UNSENT_BYTES: usize = 4 << 20;
/// Initial retry delay of a refused message. It doubles with each refusal, up to 16 times this.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Retries of a message that the peer refuses without a specific reason.
const MAX_RETRIES: u32 = 2;

pub(crate) struct Flow {
    receiver: &'static str,
    pub(crate) limits: Limits,
    waiting: VecDeque<FlowMessage>,
    waiting_bytes: usize,
    in_flight: VecDeque<FlowMessage>,
    /// QoS 2 messages between PUBREC and PUBCOMP, with the topics of retained ones.
    unreleased: HashMap<u16, Option<Bytes>>,
    /// Undeliverable messages with their reasons, to be stored as such and then [acknowledged](Self::acknowledge).
    pub(crate) rejected: Vec<(FlowMessage, String)>,
    /// Set if only the receiver kept its session: the QoS 2 packet IDs used since then. The receiver may still associate any
    /// other ID with an earlier message.
    reused_ids: Option<HashSet<u16>>,
    /// Packet IDs that the receiver remembers from earlier connections. A sender that resumed an older session reuses them,
    /// without DUP.
    pub(crate) leftover_ids: HashSet<u16>,
    /// Packet IDs for which the bridge itself sent PUBREL, to clear the receiver's state from an earlier session. Their PUBCOMP
    /// is not forwarded to the sender.
    self_released_ids: HashSet<u16>,
    pub(crate) is_paused: bool,
    /// The receiver is full, and gets one message at a time until it accepts one.
    pub(crate) is_stalled: bool,
    pub(crate) retry_at: Option<Instant>,
    pub(crate) suspects: PoisonSuspects,
    is_isolating: bool,
    last_sent: Instant,
    pub(crate) last_number: u64,
    counts: Arc<FlowCounters>,
}

impl Flow {
    /// Creates a flow towards `receiver`. `sender_lost_session` means that the sender has a new session, while the receiver
    /// resumed its own.
    pub(crate) fn new(
        receiver: &'static str,
        mut limits: Limits,
        sender_lost_session: bool,
        counts: Arc<FlowCounters>,
        suspects: PoisonSuspects,
    ) -> Self {
        limits.retain &= !suspects.refuses_retain();
        Self {
            receiver,
            limits,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            in_flight: VecDeque::new(),
            unreleased: HashMap::new(),
            rejected: Vec::new(),
            reused_ids: sender_lost_session.then(HashSet::new),
            leftover_ids: HashSet::new(),
            self_released_ids: HashSet::new(),
            is_paused: false,
            is_stalled: false,
            retry_at: None,
            suspects,
            is_isolating: false,
            last_sent: Instant::now(),
            last_number: 0,
            counts,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.waiting.len() >= MAX_QUEUED_MESSAGES || self.waiting_bytes >= MAX_QUEUED_BYTES
    }

    /// The messages that the receiver has not accepted yet.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = &FlowMessage> {
        self.in_flight.iter().chain(&self.waiting)
    }

    pub(crate) fn has_finished(&self, number: u64) -> bool {
        self.unfinished().all(|item| item.number > number)
    }

    /// Returns the number of messages that occupy the sender's window.
    pub(crate) fn outstanding(&self) -> usize {
        self.unreleased.len()
            + self
                .unfinished()
                .filter(|item| item.source_qos != QoS::AtMostOnce)
                .count()
    }

    /// Accepts a message from the sender. Returns false if it has QoS 0 and was dropped.
    pub(crate) fn publish(
        &mut self,
        mut item: FlowMessage,
        from: &mut PacketWriter,
        to: &mut PacketWriter,
    ) -> bool {
        item.drop_trace_context_to_fit(self.limits.packet_bytes);
        let message = &mut item.message;
        // Some MQTT 3.1.1 brokers retransmit on a live connection.
        if message.dup
            && self
                .unfinished()
                .any(|other| other.source_qos != QoS::AtMostOnce && other.message.pkid == message.pkid)
        {
            return true;
        }
        message.retain &= self.limits.retain;
        if message.size() > self.limits.packet_bytes || message.topic.len() > usize::from(u16::MAX) {
            self.counts.count_dropped();
            self.rejected
                .push((item, format!("too large for {}", self.receiver)));
            return true;
        }
        if message.qos == QoS::AtMostOnce {
            // QoS 0 bypasses the queue, unless an older retained value would then overwrite it.
            let topic = &message.topic;
            let must_wait = message.retain
                && (self.is_unreleased(topic) || self.waiting.iter().any(|other| other.retains(topic)));
            if to.out.len() > MAX_UNSENT_BYTES || (must_wait && self.is_full()) {
                self.counts.count_dropped();
                return false;
            }
            if !must_wait {
                self.counts.count_sent();
                to.publish(item.message);
                return true;
            }
        }
        if message.qos > self.limits.qos {
            message.qos = self.limits.qos;
        }
        self.last_number += 1;
        item.number = self.last_number;
        self.enqueue(item);
        self.send_queued(from, to);
        true
    }

    fn enqueue(&mut self, item: FlowMessage) {
        self.waiting_bytes += item.message.size();
        let at = self.waiting.partition_point(|other| other.number < item.number);
        self.waiting.insert(at, item);
    }

    /// Acknowledges a message to its sender. The sender's PUBREL is forwarded in any case, since the receiver may know the ID
    /// from an earlier connection.
    pub(crate) fn acknowledge(&mut self, item: &FlowMessage, from: &mut PacketWriter) {
        let message = &item.message;
        match item.source_qos {
            QoS::AtMostOnce => {}
            QoS::AtLeastOnce => from.ack(AckKind::Ack.with_id(message.pkid)),
            QoS::ExactlyOnce => {
                self.unreleased
                    .insert(message.pkid, message.retain.then(|| message.topic.clone()));
                from.ack(AckKind::Rec.with_id(message.pkid));
            }
        }
    }

    /// Returns the QoS 2 messages between PUBREC and PUBCOMP if they count against the receiver's window, which applies only
    /// towards the peer. The local broker does not need this, and waiting for the peer's PUBRELs would deadlock: after a
    /// reconnect, Mosquitto sends its whole backlog ahead of them, which is more than the bridge reads.
    fn blocking_unreleased(&self) -> Option<&HashMap<u16, Option<Bytes>>> {
        (self.receiver == PEER).then_some(&self.unreleased)
    }

    /// Whether a retained QoS 2 message on `topic` awaits its release. Many brokers apply it only then, so a message with a
    /// lower QoS would overtake it.
    fn is_unreleased(&self, topic: &Bytes) -> bool {
        self.blocking_unreleased()
            .into_iter()
            .flat_map(HashMap::values)
            .flatten()
            .any(|pending| pending == topic)
            || self
                .in_flight
                .iter()
                .any(|item| item.message.qos == QoS::ExactlyOnce && item.retains(topic))
    }

    fn is_packet_id_in_use(&self, id: u16) -> bool {
        self.in_flight.iter().any(|item| item.message.pkid == id)
    }

    /// Sends queued messages while the receiver's window and write buffer allow.
    pub(crate) fn send_queued(&mut self, from: &mut PacketWriter, to: &mut PacketWriter) {
        while !self.is_paused
            && self.retry_at.is_none()
            && self.in_flight.len() + self.blocking_unreleased().map_or(0, HashMap::len) < self.limits.window
            && to.out.len() < MAX_UNSENT_BYTES / 2
            && let Some(FlowMessage { message, .. }) = self.waiting.front()
        {
            let verdict = self.suspects.verdict(message);
            let sends_alone = self.is_stalled || self.is_isolating || verdict != SendDecision::Send;
            if (sends_alone && !self.in_flight.is_empty())
                || self.is_packet_id_in_use(message.pkid)
                || (message.retain && message.qos != QoS::ExactlyOnce && self.is_unreleased(&message.topic))
            {
                return;
            }
            self.waiting_bytes -= message.size();
            if let Some(item) = self.waiting.pop_front() {
                self.send(item, verdict, from, to);
            }
        }
    }

    fn send(
        &mut self,
        mut item: FlowMessage,
        verdict: SendDecision,
        from: &mut PacketWriter,
        to: &mut PacketWriter,
    ) {
        if verdict == SendDecision::Undeliverable {
            self.suspects.mark_poison(&item.message);
            self.counts.count_refused();
            return self.rejected.push((
                item,
                format!(
                    "{} closes the connection when it receives the message",
                    self.receiver
                ),
            ));
        }
        if item.source_qos == QoS::AtMostOnce {
            let mut ids = (1..=u16::MAX / 2).rev();
            item.message.pkid = ids
                .find(|id| !self.is_packet_id_in_use(*id) && !self.unreleased.contains_key(id))
                .unwrap_or(1);
        }
        let Some(mut packet) = item.to_packet() else {
            self.counts.count_dropped();
            return self.acknowledge(&item, from);
        };
        packet.retain &= self.limits.retain && verdict != SendDecision::SendAloneUnretained;
        // With DUP, the local broker stores the retry only in the destinations that refused it.
        packet.dup |= item.refusals > 0 && self.receiver != PEER && packet.qos == QoS::AtLeastOnce;
        let id = packet.pkid;
        if packet.qos == QoS::ExactlyOnce
            && (self
                .reused_ids
                .as_mut()
                .is_some_and(|reused_ids| reused_ids.insert(id))
                || (self.leftover_ids.remove(&id) && !packet.dup))
        {
            self.self_released_ids.insert(id);
            to.ack(AckKind::Rel.with_id(id));
        }
        if item.refusals == 0 {
            self.counts.count_sent();
        }
        if packet.qos == QoS::AtMostOnce {
            packet.dup = false;
            self.acknowledge(&item, from);
        } else {
            (self.is_isolating, self.last_sent) = (verdict != SendDecision::Send, Instant::now());
            self.in_flight.push_back(item);
        }
        to.publish(packet);
    }

    /// Handles the receiver's PUBACK, PUBREC or PUBCOMP.
    pub(crate) fn on_ack(
        &mut self,
        Ack { step, id, code }: Ack,
        from: &mut PacketWriter,
        to: &mut PacketWriter,
    ) {
        if step == AckKind::Comp {
            if !self.self_released_ids.remove(&id) && self.unreleased.remove(&id).is_some() {
                from.ack(AckKind::Comp.with_id(id));
            }
        } else if let Some(at) = self.in_flight.iter().position(|item| item.message.pkid == id)
            && let Some(item) = self.in_flight.remove(at)
        {
            self.limits.retain &= !self.suspects.on_acknowledged(&item.message);
            self.handle_outcome(item, code, from);
        }
        self.send_queued(from, to);
    }

    fn handle_outcome(&mut self, mut item: FlowMessage, code: u8, from: &mut PacketWriter) {
        // Always retry if the receiver is unavailable, busy, or over a window, rate or quota. Retry the peer's unspecific errors
        // a few times.
        if matches!(code, 0x88 | 0x89 | 0x93 | 0x96 | 0x97)
            || (matches!(code, 0x80 | 0x83 | 0x91) && self.receiver == PEER && item.refusals < MAX_RETRIES)
        {
            self.retry_at = Some(Instant::now() + RETRY_DELAY * (1 << item.refusals.min(4)));
            self.is_stalled = true;
            item.refusals = item.refusals.saturating_add(1);
            return self.enqueue(item);
        }
        self.is_stalled &= self.retry_at.is_some();
        if code >= 0x80 {
            self.counts.count_refused();
            return self
                .rejected
                .push((item, format!("refused by {}: {}", self.receiver, code_name(code))));
        }
        // Clear the retain flag of older queued messages on this topic, so that their retry cannot overwrite this newer retained
        // value.
        for older in self
            .waiting
            .iter_mut()
            .take_while(|other| other.number < item.number)
        {
            older.message.retain &= !item.retains(&older.message.topic);
        }
        self.acknowledge(&item, from);
    }

    /// Handles the sender's PUBREL.
    pub(crate) fn on_pubrel(&mut self, id: u16, from: &mut PacketWriter, to: &mut PacketWriter) {
        if self.limits.qos == QoS::ExactlyOnce {
            self.unreleased.entry(id).or_default();
            to.ack(AckKind::Rel.with_id(id));
        } else {
            self.unreleased.remove(&id);
            from.ack(AckKind::Comp.with_id(id));
        }
    }

    /// Raises the poison-message score of each in-flight message after the receiver closed the connection. Returns whether the
    /// close came soon enough after a publish for one of them to be the likely cause.
    pub(crate) fn suspect_in_flight(&mut self) -> bool {
        let in_flight: Vec<_> = self.in_flight.iter().map(|item| &item.message).collect();
        let unsent = self.waiting.iter().map(|item| &item.message);
        self.suspects
            .suspect_in_flight(&in_flight, unsent, self.last_sent.elapsed())
    }
}
