//! MQTT workload: persistent sessions whose clients move between nodes. Acknowledged messages must reach each session in order
//! (exactly once at QoS 2), and new subscribers must see retained values. The members of a shared subscription must together
//! receive every message (exactly once at QoS 2).

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstem_tests::mqtt::{Login, Packet, Publish, Version, Wire};
use mainstem_tests::random::Random;
use parking_lot::Mutex;

use crate::torture::run_state::{Findings, RunState, Violation, with_timeout};

/// Number of publishers for each of QoS 1 and QoS 2.
const PUBLISHERS_PER_QOS: u64 = 2;
const SUBSCRIBERS: u64 = 2;
/// IDs of the sessions that are members of the shared subscription.
const SHARED_MEMBER_IDS: Range<u64> = SUBSCRIBERS..SUBSCRIBERS + 2;
/// Number of messages that a publisher sends before it waits for their acknowledgements.
const PIPELINE_DEPTH: u64 = 4;
/// Timeout for a response. The broker may wait several seconds for a new leader.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for draining the sessions.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const END_MARKER: &str = "end";
/// After this many messages, a publisher sets a retained value and reads it back through a random node.
const RETAIN_EVERY: u64 = 20;

/// MQTT acknowledgement packet types.
pub const PUBACK: u8 = 4;
pub const PUBREC: u8 = 5;
pub const PUBREL: u8 = 6;
pub const PUBCOMP: u8 = 7;

/// The message numbers that one session received from each publisher, in arrival order and including duplicates.
#[derive(Debug, Default)]
struct SessionHistory {
    numbers: BTreeMap<u64, Vec<u64>>,
    /// QoS 2 packet IDs for which the broker has not yet sent PUBREL.
    unreleased: HashSet<u16>,
    has_ended: bool,
}

#[derive(Clone)]
pub struct MqttWorkload {
    nodes: Arc<[SocketAddr]>,
    world: Arc<RunState>,
    /// Whether the broker may refuse messages. This disables pipelining, because a resent message would follow the ones
    /// pipelined after it.
    may_refuse: bool,
    /// Each publisher's last acknowledged number; all earlier ones were acknowledged too.
    sent: Arc<Mutex<BTreeMap<u64, u64>>>,
    histories: Arc<Mutex<BTreeMap<u64, SessionHistory>>>,
}

impl MqttWorkload {
    /// Creates the sessions and their subscriptions, so that they receive everything published afterwards.
    pub async fn begin(
        nodes: Arc<[SocketAddr]>,
        world: &Arc<RunState>,
        may_refuse: bool,
    ) -> Result<MqttWorkload> {
        let sessions = MqttWorkload {
            nodes,
            world: Arc::clone(world),
            may_refuse,
            sent: Arc::default(),
            histories: Arc::default(),
        };
        for id in 0..SHARED_MEMBER_IDS.end {
            let mut wire = login("s", id).connect(sessions.nodes[0]).await?;
            let filter = if SHARED_MEMBER_IDS.contains(&id) {
                "$share/g/t/#"
            } else {
                "t/#"
            };
            ensure!(wire.subscribe(filter, 2).await? == 2, "QoS 2 is not granted");
            sessions.histories.lock().insert(id, SessionHistory::default());
        }
        Ok(sessions)
    }

    /// Returns each client's name and future. A future runs until the run ends, and yields the client's number of responses.
    pub fn clients(&self, random: &mut Random) -> Vec<(String, impl Future<Output = u64> + Send + use<>)> {
        let mut clients = Vec::new();
        for id in 0..2 * PUBLISHERS_PER_QOS {
            let name = format!("the MQTT publisher {id}");
            clients.push((name, self.clone().run(true, id, random.split())));
        }
        for id in 0..SHARED_MEMBER_IDS.end {
            let name = format!("the MQTT session {id}");
            clients.push((name, self.clone().run(false, id, random.split())));
        }
        clients
    }

    async fn run(self, is_publisher: bool, id: u64, mut random: Random) -> u64 {
        let mut publisher = Publisher::new("", id);
        if self.may_refuse {
            publisher.window = 1;
        }
        let mut responses = 0;
        while !self.world.is_over() {
            let address = self.nodes[random.within(0..self.nodes.len() as u64) as usize];
            // Ignore the cause of the error: the next connection continues from the same state.
            let ended = if is_publisher {
                self.publish(&mut publisher, address, &mut random, &mut responses)
                    .await
            } else {
                self.receive(id, address, &mut random, &mut responses).await
            };
            if ended.is_err() {
                self.world.sleep_before_retry().await;
            }
        }
        responses
    }

    async fn publish(
        &self,
        publisher: &mut Publisher,
        address: SocketAddr,
        random: &mut Random,
        responses: &mut u64,
    ) -> Result<()> {
        let mut wire = with_timeout(RESPONSE_TIMEOUT, login("p", publisher.id).connect(address)).await?;
        let is_known = wire.session_present || publisher.last_acknowledged == 0;
        self.world.findings.check(is_known, Violation::Lost, || {
            format!("the session of publisher {}", publisher.id)
        });
        for _ in 0..random.within(20..200) {
            if self.world.is_over() {
                return Ok(());
            }
            with_timeout(RESPONSE_TIMEOUT, publisher.publish_window(&mut wire)).await?;
            self.sent.lock().insert(publisher.id, publisher.last_acknowledged);
            self.world.record_ack();
            *responses += 1;
            if publisher.last_acknowledged.is_multiple_of(RETAIN_EVERY) {
                self.check_retained_value(publisher, &mut wire, random).await?;
            }
        }
        Ok(())
    }

    /// Publishes a retained value, and checks that after the PUBACK a new subscriber on any node sees it or a newer one.
    async fn check_retained_value(
        &self,
        publisher: &Publisher,
        wire: &mut Wire,
        random: &mut Random,
    ) -> Result<()> {
        let topic = format!("r/{}", publisher.id);
        let number = publisher.last_acknowledged;
        let message = Publish::new(&topic, number.to_string()).qos(1).retained();
        let code = with_timeout(RESPONSE_TIMEOUT, wire.publish(&message)).await?;
        ensure!(code < 0x80, "refused with {code:#x}");
        let address = self.nodes[random.within(0..self.nodes.len() as u64) as usize];
        let seen = async {
            let mut reader = Login::v5(&format!("r{}", publisher.id)).connect(address).await?;
            reader.subscribe(&topic, 0).await?;
            // The retained message arrives before PINGRESP or not at all.
            reader.round_trip().await
        };
        let Ok(seen) = with_timeout(RESPONSE_TIMEOUT, seen).await else {
            return Ok(());
        };
        let value = seen
            .first()
            .and_then(|message| message.payload_text().parse::<u64>().ok());
        self.world
            .findings
            .check(value >= Some(number), Violation::Stale, || {
                format!("{topic} is {value:?} after {number} was acknowledged; {address} sent {seen:?}")
            });
        Ok(())
    }

    async fn receive(
        &self,
        id: u64,
        address: SocketAddr,
        random: &mut Random,
        responses: &mut u64,
    ) -> Result<()> {
        let mut wire = with_timeout(RESPONSE_TIMEOUT, login("s", id).connect(address)).await?;
        self.world
            .findings
            .check(wire.session_present, Violation::Lost, || {
                format!("the session {id}")
            });
        let packets = random.within(50..600);
        for _ in 0..packets {
            if self.world.is_over() {
                break;
            }
            let packet = with_timeout(RESPONSE_TIMEOUT, wire.packet()).await?;
            *responses += 1;
            // Occasionally disconnect without sending the acknowledgement.
            let skip_ack = random.within(0..50) == 0;
            self.handle(id, &mut wire, packet, skip_ack).await?;
            if skip_ack {
                break;
            }
        }
        Ok(())
    }

    async fn handle(&self, id: u64, wire: &mut Wire, packet: Packet, skip_ack: bool) -> Result<()> {
        let (kind, packet_id) = match packet {
            Packet::Publish(message) => {
                let is_new =
                    message.qos != 2 || self.with_history(id, |got| got.unreleased.insert(message.packet_id));
                if is_new {
                    self.record_delivery(id, &message);
                }
                (if message.qos == 2 { PUBREC } else { PUBACK }, message.packet_id)
            }
            Packet::Ack {
                kind: PUBREL,
                packet_id,
                ..
            } => {
                self.with_history(id, |got| got.unreleased.remove(&packet_id));
                (PUBCOMP, packet_id)
            }
            other => bail!("{other:?}"),
        };
        if skip_ack {
            Ok(())
        } else {
            wire.ack(kind, packet_id).await
        }
    }

    fn with_history<R>(&self, id: u64, access: impl FnOnce(&mut SessionHistory) -> R) -> R {
        access(self.histories.lock().entry(id).or_default())
    }

    fn record_delivery(&self, id: u64, message: &Publish) {
        if message.payload_text() == END_MARKER {
            return self.with_history(id, |got| got.has_ended = true);
        }
        let publisher_id = message
            .topic
            .strip_prefix("t/")
            .and_then(|publisher_id| publisher_id.parse().ok());
        match (publisher_id, message.payload_text().parse()) {
            (Some(publisher_id), Ok(number)) => self.with_history(id, |got| {
                got.numbers.entry(publisher_id).or_default().push(number)
            }),
            _ => self
                .world
                .findings
                .add(Violation::Invented, format!("{message:?}")),
        }
    }

    /// Drains the sessions, and compares the received messages with the acknowledged ones.
    pub async fn check(&self) {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        for id in 0..SUBSCRIBERS {
            while !self.with_history(id, |got| got.has_ended) {
                let drained = with_timeout(DRAIN_TIMEOUT, self.drain(id)).await;
                if Instant::now() > deadline {
                    let description = format!("the session {id} does not come to an end: {drained:?}");
                    return self.world.findings.add(Violation::Stuck, description);
                }
            }
        }
        let _ = with_timeout(DRAIN_TIMEOUT, async {
            tokio::select! {
                () = self.drain_member(SHARED_MEMBER_IDS.start) => Ok(()),
                () = self.drain_member(SHARED_MEMBER_IDS.start + 1) => Ok(()),
            }
        })
        .await;
        let shared_deliveries = self.shared_deliveries();
        let sent = self.sent.lock();
        let got = self.histories.lock();
        for (id, got) in got.range(..SUBSCRIBERS) {
            check(&sent, &got.numbers, *id, &self.world.findings);
        }
        check(
            &sent,
            &shared_deliveries,
            SHARED_MEMBER_IDS.start,
            &self.world.findings,
        );
    }

    /// Returns the message numbers that all members of the shared subscription received, by publisher. They are sorted, because
    /// a shared subscription has no order.
    fn shared_deliveries(&self) -> BTreeMap<u64, Vec<u64>> {
        let mut shared_deliveries: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for (publisher_id, numbers) in self
            .histories
            .lock()
            .range(SHARED_MEMBER_IDS)
            .flat_map(|(_, got)| &got.numbers)
        {
            shared_deliveries
                .entry(*publisher_id)
                .or_default()
                .extend(numbers);
        }
        shared_deliveries
            .values_mut()
            .for_each(|numbers| numbers.sort_unstable());
        shared_deliveries
    }

    /// Receives as member `id` of the shared subscription, until all members together have every acknowledged message.
    async fn drain_member(&self, id: u64) {
        let receive = async || -> Result<()> {
            let mut wire = login("s", id).connect(self.nodes[0]).await?;
            loop {
                let packet = wire.packet().await?;
                self.handle(id, &mut wire, packet, false).await?;
            }
        };
        let mut receiving = std::pin::pin!(async {
            while receive().await.is_err() {
                self.world.sleep_before_retry().await;
            }
        });
        loop {
            let shared_deliveries = self.shared_deliveries();
            let has = |publisher_id: &u64, number: u64| {
                shared_deliveries
                    .get(publisher_id)
                    .is_some_and(|numbers| numbers.binary_search(&number).is_ok())
            };
            if self
                .sent
                .lock()
                .iter()
                .all(|(publisher_id, last)| (1..=*last).all(|number| has(publisher_id, number)))
            {
                return;
            }
            let _ = tokio::time::timeout(Duration::from_secs(1), &mut receiving).await;
        }
    }

    async fn drain(&self, id: u64) -> Result<()> {
        let mut wire = login("s", id).connect(self.nodes[0]).await?;
        let mut publisher = Login::v5("end").connect(self.nodes[0]).await?;
        publisher
            .publish(&Publish::new("t/end", END_MARKER).qos(1))
            .await?;
        while !self.with_history(id, |got| got.has_ended) {
            let packet = wire.packet().await?;
            self.handle(id, &mut wire, packet, false).await?;
        }
        Ok(())
    }

    /// Returns the number of acknowledged messages.
    pub fn acknowledged_count(&self) -> u64 {
        self.sent.lock().values().sum()
    }
}

fn login(kind: &str, id: u64) -> Login {
    Login::v5(&format!("{kind}{id}")).persistent()
}

/// Publishes consecutive numbers from 1, one window at a time, and resends unacknowledged messages.
#[derive(Default)]
pub struct Publisher {
    topic: String,
    id: u64,
    qos: u8,
    window: u64,
    /// The last acknowledged number.
    pub last_acknowledged: u64,
    /// Whether an earlier connection already sent the current window.
    is_sent: bool,
    /// Number of messages in the window that got their PUBACK or PUBREC.
    acked_in_window: u64,
}

impl Publisher {
    /// Even IDs publish with QoS 1, odd ones with QoS 2.
    pub fn new(prefix: &str, id: u64) -> Self {
        Self {
            topic: format!("{prefix}t/{id}"),
            id,
            qos: 1 + (id % 2) as u8,
            window: PIPELINE_DEPTH,
            ..Self::default()
        }
    }

    pub async fn publish_window(&mut self, wire: &mut Wire) -> Result<()> {
        let packet_id = |last_acknowledged: u64| (last_acknowledged % 60_000) as u16 + 1;
        let first = self.last_acknowledged + 1;
        let last = self.last_acknowledged + self.window;
        let unacked = first + self.acked_in_window..=last;
        let dup = std::mem::replace(&mut self.is_sent, true);
        for last_acknowledged in unacked.clone() {
            let message = Publish {
                packet_id: packet_id(last_acknowledged),
                dup,
                ..Publish::new(&self.topic, last_acknowledged.to_string()).qos(self.qos)
            };
            wire.send(message.encode(Version::V5)).await?;
            // Sleep briefly, so that the pipelined messages end up in several Raft log entries.
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        for last_acknowledged in unacked {
            let code = wire
                .expect_ack(
                    if self.qos == 2 { PUBREC } else { PUBACK },
                    packet_id(last_acknowledged),
                )
                .await?;
            ensure!(code < 0x80, "refused with {code:#x}");
            self.acked_in_window += 1;
        }
        if self.qos == 2 {
            for last_acknowledged in first..=last {
                wire.ack(PUBREL, packet_id(last_acknowledged)).await?;
                wire.expect_ack(PUBCOMP, packet_id(last_acknowledged))
                    .await
                    .context("PUBCOMP")?;
            }
        }
        (self.last_acknowledged, self.is_sent, self.acked_in_window) = (last, false, 0);
        Ok(())
    }
}

/// Checks a session for loss, duplicates and reordering. `sent` has each publisher's last number, and `got` the numbers received
/// from each.
pub fn check(sent: &BTreeMap<u64, u64>, got: &BTreeMap<u64, Vec<u64>>, session: u64, findings: &Findings) {
    for (publisher_id, last) in sent {
        let numbers = got.get(publisher_id).map(Vec::as_slice).unwrap_or_default();
        let mut seen = HashSet::new();
        let mut highest = 0;
        for &number in numbers {
            let is_new = seen.insert(number);
            findings.check(is_new || publisher_id.is_multiple_of(2), Violation::Twice, || {
                format!("session {session} got {number} of {publisher_id} twice, with QoS 2")
            });
            findings.check(!is_new || number > highest, Violation::Disorder, || {
                format!("session {session} got {number} of {publisher_id} after {highest}")
            });
            highest = highest.max(number);
        }
        let missing = (1..=*last).find(|number| !seen.contains(number));
        findings.check(missing.is_none(), Violation::Lost, || {
            format!("session {session} never got {missing:?} of {publisher_id}, which was acknowledged")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_duplicates_and_reordering_are_found() {
        let sent = BTreeMap::from([(0, 3), (1, 3)]);
        let cases = [
            (vec![1, 2, 3], vec![1, 2, 3], vec![]),
            (vec![1, 2, 2, 1, 3], vec![1, 2, 3, 4], vec![]),
            (vec![1, 2, 3], vec![1, 2, 2, 3], vec![Violation::Twice]),
            (vec![1, 3], vec![1, 2, 3], vec![Violation::Lost]),
            (vec![1, 3, 2], vec![1, 2, 3], vec![Violation::Disorder]),
        ];
        for (first, second, expected) in cases {
            let findings = Findings::default();
            let got = BTreeMap::from([(0, first), (1, second)]);
            check(&sent, &got, 0, &findings);
            assert_eq!(findings.kinds(), expected);
        }
    }
}
