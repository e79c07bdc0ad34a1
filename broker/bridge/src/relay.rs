//! Passes messages on between two connections for as long as both are there.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use rumqttc::v5::mqttbytes::v5::PublishProperties;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::bridge::{Bridge, End, Memory, stopped};
use crate::config::Version;
use crate::connect::{HOME, INSIDE_KEEP_ALIVE_S, Links, PEER};
use crate::error::BridgeError;
use crate::flow::{Flow, MAX_WAITING_BYTES};
use crate::link::Link;
use crate::pen::Pen;
use crate::topics::Way;
use crate::wire::{Packet, Publish, Step, read};

/// User property that names the bridges which a message has passed. It passes none of them a second time.
const VIA: &str = "Bridge-Via";
/// Time between two looks at whether the bridge is still this node's, and whether anything has to be said.
const LOOK: Duration = Duration::from_secs(1);
/// How long the last words may take.
const FAREWELL: Duration = Duration::from_secs(1);
/// Retained messages that were read and have not gone yet.
const RETAINED_AHEAD: usize = 64;

/// When retained messages of this side may go out: the peer's come first, and where both have one of the same topic, it is the
/// peer's by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// The peer is sending its own.
    Peers,
    /// It has sent them, and they are on their way to this broker.
    Passing,
    /// This broker is asked whether it has them.
    Asked,
    Ours,
}

struct Relay<'a> {
    bridge: &'a Bridge,
    /// The bridge, as [`VIA`] has it.
    mark: String,
    home: Link,
    peer: Link,
    outward: Flow,
    inward: Flow,
    beats: [Beat; 2],
    turn: Turn,
}

/// When a side has to hear something.
struct Beat {
    every: Duration,
    last: Instant,
}

impl Beat {
    fn new(keep_alive: Duration) -> Self {
        Self {
            every: keep_alive / 2,
            last: Instant::now(),
        }
    }

    /// Asks the side whether it is there, if it is time to.
    fn look(&mut self, link: &mut Link, side: &'static str) -> Result<(), BridgeError> {
        if link.inbox.last_heard.elapsed() > 3 * self.every {
            return Err(BridgeError::Silent { side });
        }
        if self.last.elapsed() >= self.every {
            self.last = Instant::now();
            link.outbox.pen.ping();
        }
        Ok(())
    }
}

/// Returns when the bridge is to end, or has become another node's.
pub(crate) async fn run(
    bridge: &Bridge,
    links: Links,
    memory: &mut Memory,
    stop: &mut watch::Receiver<bool>,
) -> Result<End, BridgeError> {
    let origin = bridge.front.origin(&bridge.config.account).await;
    let mark = format!("{}.{:x}", bridge.config.name, origin.unwrap_or(bridge.start));
    let (early_home, early_peer) = links.early;
    let (home, peer) = (&links.home_welcome, &links.peer_welcome);
    let begins_anew = !home.session_present && peer.session_present;
    let asked = Duration::from_millis(bridge.config.keep_alive_ms);
    // 0: the side does not look at it. The bridge does.
    let keep_alive = |asked, said: Option<u16>| {
        let said = said.filter(|said| *said > 0);
        said.map_or(asked, |said| Duration::from_secs(said.into()))
    };
    let inside = Duration::from_secs(INSIDE_KEEP_ALIVE_S.into());
    let mut relay = Relay {
        outward: Flow::new(peer.limits, begins_anew, bridge.status.outward.clone()),
        inward: Flow::new(home.limits, false, bridge.status.inward.clone()),
        beats: [
            Beat::new(keep_alive(inside, home.keep_alive_s)),
            Beat::new(keep_alive(asked, peer.keep_alive_s)),
        ],
        turn: Turn::Peers,
        bridge,
        mark,
        home: links.home,
        peer: links.peer,
    };
    relay.inward.clear(&links.forgotten, &mut relay.home.outbox.pen);
    if let Some(topic) = &bridge.config.state_topic {
        relay.peer.outbox.pen.announce(topic, "1");
    }
    // What it has retained comes before the answer.
    relay.peer.outbox.pen.ping();
    for packet in early_home {
        relay.heard_home(packet)?;
    }
    for packet in early_peer {
        relay.heard_peer(packet)?;
    }
    let end = relay.pass(memory, stop).await?;
    relay.part().await;
    Ok(end)
}

impl Relay<'_> {
    async fn pass(
        &mut self,
        memory: &mut Memory,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<End, BridgeError> {
        let bridge = self.bridge;
        let filters = memory.retained.clone();
        let (sender, mut retained) = mpsc::channel(RETAINED_AHEAD);
        let account = &bridge.config.account;
        let copying = async move { bridge.front.retained(account, &filters, &sender).await };
        let mut copying = std::pin::pin!(copying);
        // Reading is over; nothing was left out; and all were handed on.
        let (mut is_read, mut is_whole, mut is_copied) = (false, false, memory.retained.is_empty());
        let mut looks = interval(LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let takes_more = !self.inward.is_full() && self.home.outbox.pen.out.len() < MAX_WAITING_BYTES;
            let is_copying = self.turn == Turn::Ours && !is_copied;
            let is_room = self.peer.outbox.pen.out.len() < MAX_WAITING_BYTES / 2;
            tokio::select! {
                read = self.home.inbox.fill() => read?,
                read = self.peer.inbox.fill(), if takes_more => read?,
                sent = self.home.outbox.send(), if self.home.outbox.has_more() => sent?,
                sent = self.peer.outbox.send(), if self.peer.outbox.has_more() => sent?,
                _ = looks.tick() => {
                    if bridge.is_elsewhere().await {
                        return Ok(End::Moved);
                    }
                    if !takes_more {
                        self.peer.inbox.last_heard = Instant::now();
                    }
                    self.beats[0].look(&mut self.home, HOME)?;
                    self.beats[1].look(&mut self.peer, PEER)?;
                }
                () = stopped(stop) => return Ok(End::Stopped),
                read = &mut copying, if is_copying && !is_read => {
                    is_read = true;
                    match read {
                        Ok(()) => is_whole = true,
                        // The next connection tries it again.
                        Err(error) => tracing::warn!(
                            "bridge {}: failed to forward retained messages: {error}",
                            bridge.config.name
                        ),
                    }
                }
                packet = retained.recv(), if is_copying && is_room => match packet {
                    Some(packet) => self.copy(&packet),
                    None => is_copied = true,
                },
            }
            while let Some(packet) = self.home.inbox.take()? {
                self.heard_home(packet)?;
            }
            while let Some(packet) = self.peer.inbox.take()? {
                self.heard_peer(packet)?;
            }
            if is_whole && is_copied && !self.peer.outbox.has_more() {
                memory.retained.clear();
            }
            if self.turn == Turn::Passing && !self.inward.is_waiting() {
                self.turn = Turn::Asked;
                self.home.outbox.pen.ping();
            }
        }
    }

    /// A retained message that was there before the bridge.
    fn copy(&mut self, packet: &[u8]) {
        if let Ok(Some(Packet::Publish(message))) = read(Version::V5, &mut BytesMut::from(packet))
            && let Passing::On(message) = self.carry(Way::Out, message)
            && message.retain
        {
            let (home, peer) = (&mut self.home.outbox.pen, &mut self.peer.outbox.pen);
            self.outward.publish(message, home, peer);
        }
    }

    fn heard_home(&mut self, packet: Packet) -> Result<(), BridgeError> {
        if self.turn == Turn::Asked && matches!(packet, Packet::Pong) {
            self.turn = Turn::Ours;
        }
        let packet = self.prepare(Way::Out, packet);
        let (home, peer) = (&mut self.home.outbox.pen, &mut self.peer.outbox.pen);
        let is_known = hand_on(packet, (&mut self.outward, &mut self.inward), home, peer);
        is_known.ok_or_else(|| self.home.inbox.malformed("unexpected response"))
    }

    fn heard_peer(&mut self, packet: Packet) -> Result<(), BridgeError> {
        if self.turn == Turn::Peers && matches!(packet, Packet::Pong) {
            self.turn = Turn::Passing;
        }
        let packet = self.prepare(Way::In, packet);
        let (home, peer) = (&mut self.home.outbox.pen, &mut self.peer.outbox.pen);
        let is_known = hand_on(packet, (&mut self.inward, &mut self.outward), peer, home);
        is_known.ok_or_else(|| self.peer.inbox.malformed("unexpected response"))
    }

    fn prepare(&self, way: Way, packet: Packet) -> Passing {
        match packet {
            Packet::Publish(message) => self.carry(way, message),
            packet => Passing::Other(packet),
        }
    }

    /// The message as the other side gets it, if it does.
    fn carry(&self, way: Way, mut message: Publish) -> Passing {
        let topic = std::str::from_utf8(&message.topic).ok();
        let Some((topic, retain)) = topic.and_then(|topic| self.bridge.topics.carry(way, topic)) else {
            return Passing::Skipped(message);
        };
        let properties = message.properties.get_or_insert_with(PublishProperties::default);
        let mut passed = properties.user_properties.iter();
        if passed.any(|(name, bridge)| name == VIA && *bridge == self.mark) {
            return Passing::Skipped(message);
        }
        properties
            .user_properties
            .push((VIA.to_owned(), self.mark.clone()));
        let is_forbidden = |topic: &mut String| way == Way::In && !self.bridge.topics.allows_response(topic);
        properties.response_topic.take_if(is_forbidden);
        properties.topic_alias = None;
        properties.subscription_identifiers.clear();
        message.topic = topic.into();
        message.retain &= retain;
        Passing::On(message)
    }

    /// Says goodbye on both sides.
    async fn part(&mut self) {
        let pen = &mut self.peer.outbox.pen;
        if let Some(topic) = &self.bridge.config.state_topic {
            pen.announce(topic, "0");
        }
        pen.disconnect();
        self.home.outbox.pen.disconnect();
        // Who does not take them sees the connection end.
        let _ = timeout(FAREWELL, self.peer.outbox.send_all()).await;
        let _ = timeout(FAREWELL, self.home.outbox.send_all()).await;
    }
}

/// What a side has sent.
enum Passing {
    On(Publish),
    Skipped(Publish),
    Other(Packet),
}

/// Handles what a side sends. `flows`: that of its messages, and that of those which it gets. `None`: it makes no sense now.
fn hand_on(
    passing: Passing,
    (sending, getting): (&mut Flow, &mut Flow),
    own: &mut Pen,
    other: &mut Pen,
) -> Option<()> {
    match passing {
        Passing::On(message) => sending.publish(message, own, other),
        Passing::Skipped(message) => sending.skip(&message, own),
        Passing::Other(Packet::Ack(ack)) if ack.step == Step::Rel => sending.release(ack.id, own, other),
        Passing::Other(Packet::Ack(ack)) => getting.answer(ack, other, own),
        Passing::Other(Packet::Pong) => {}
        Passing::Other(_) => return None,
    }
    Some(())
}
