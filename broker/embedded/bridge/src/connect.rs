//! Establishes both connections of a bridge, up to the point where messages can be relayed.
//!
//! The local connection comes first, and succeeds only if the cluster can record it. A partitioned node therefore never competes
//! for the peer with the node that has taken over.

use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::RetainForwardRule;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::bridge::{Bridge, Memory};
use crate::config::{BridgeConfig, Version, WillConfig};
use crate::dialect::{Dialect, Negotiation};
use crate::error::{BridgeError, Result};
use crate::link::{Link, Socket};
use crate::pen::Hello;
use crate::pipe::PipeSocket;
use crate::retained::rows;
use crate::subscribe::Confirmed;
use crate::tls;
use crate::topics::{Way, is_filter};
use crate::wire::{Packet, Step, Welcome, code_name};

/// Timeout of each step.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
const INSIDE_KEEP_ALIVE_S: u16 = 60;
/// Maximum number of unacknowledged messages that each broker may send to the bridge.
const WINDOW: u16 = 100;
/// Mosquitto's default. With MQTT 3.1.1 it cannot announce it, and it acknowledges but discards QoS 2 messages beyond it.
const V3_WINDOW: u16 = 20;

pub(crate) const HOME: &str = "this broker";
pub(crate) const PEER: &str = "the peer";

type Early = Vec<(Packet, Instant)>;

/// Both connections, ready to relay.
pub(crate) struct Links {
    pub(crate) home: Link,
    pub(crate) peer: Link,
    pub(crate) home_welcome: Welcome,
    pub(crate) peer_welcome: Welcome,
    /// Packets that the local broker sent before both connections were ready.
    pub(crate) early: Early,
    /// The peer's QoS 2 packet IDs that earlier connections left in the local session.
    pub(crate) leftover_ids: Vec<u16>,
}

pub(crate) async fn connect(bridge: &Bridge, memory: &mut Memory) -> Result<Links> {
    let mut early = Vec::new();
    let (mut home, home_welcome) = in_time("CONNECT", connect_home(bridge, false)).await?;
    let kept = bridge.front.kept(&bridge.config.account, &bridge.home_id).await;
    in_time(
        "SUBSCRIBE",
        subscribe_home(bridge, &mut home, &kept.filters, &mut early),
    )
    .await?;
    let window = home_welcome.limits.window.min(usize::from(WINDOW)) as u16;
    let (peer, peer_welcome) = tokio::select! {
        connected = connect_peer(bridge, memory, window) => connected?,
        unexpected = response(&mut home, &mut early) => {
            unexpected?;
            return Err(home.inbox.malformed("unexpected response"));
        }
    };
    if memory.is_session_lost {
        // The peer will reuse these QoS 2 packet IDs for other messages.
        for id in &kept.received {
            home.outbox.pen.ack(Step::Rel.of(*id));
        }
        for _ in &kept.received {
            in_time("PUBREL", response(&mut home, &mut early)).await?;
        }
        memory.subscriptions.active.clear();
        memory.subscriptions.granted.clear();
        memory.subscriptions.confirmed = Confirmed::default();
        (memory.is_session_lost, memory.ledger.is_peer_reset) = (false, true);
    }
    Ok(Links {
        home,
        peer,
        home_welcome,
        peer_welcome,
        early,
        leftover_ids: kept.received,
    })
}

/// Deletes the bridge's local session, with its backlog, and its rows.
pub(crate) async fn forget(bridge: &Bridge) -> Result<()> {
    let (mut home, _) = in_time("CONNECT", connect_home(bridge, true)).await?;
    home.outbox.pen.disconnect();
    in_time("DISCONNECT", home.outbox.send_all()).await?;
    if let Some(store) = bridge.store().await? {
        let mut versions = Vec::new();
        store.rows(&mut |version, _| versions.push(version)).await?;
        rows::remove(&store, versions).await;
    }
    Ok(())
}

pub(crate) async fn in_time<T>(what: &'static str, step: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(PATIENCE, step)
        .await
        .map_err(|_| BridgeError::Late(what))?
}

async fn connect_home(bridge: &Bridge, is_last: bool) -> Result<(Link, Welcome)> {
    let socket = PipeSocket(bridge.front.connect_inside());
    let mut home = Link::new(HOME, Version::V5, Box::new(socket));
    let hello = Hello {
        client_id: bridge.home_id.clone(),
        login: Some((bridge.config.account.clone(), String::new())),
        clean_start: is_last,
        expiry_s: if is_last { 0 } else { u32::MAX },
        keep_alive_s: INSIDE_KEEP_ALIVE_S,
        window: WINDOW.max(bridge.config.max_inflight.unwrap_or_default()),
        ..Hello::default()
    };
    let welcome = home.handshake(hello).await?;
    Ok((home, welcome))
}

async fn subscribe_home(
    bridge: &Bridge,
    home: &mut Link,
    old: &[(String, u8)],
    early: &mut Early,
) -> Result<()> {
    let wanted = bridge.topics.filters(Way::Out);
    let is_unwanted = |filter: &String| wanted.iter().all(|(wanted, _)| wanted != filter);
    let gone: Vec<_> = old
        .iter()
        .map(|(filter, _)| filter.clone())
        .filter(is_unwanted)
        .collect();
    if !gone.is_empty() {
        home.outbox.pen.unsubscribe(gone);
        response(home, early).await?;
    }
    let (new, invalid): (Vec<_>, Vec<_>) = wanted
        .into_iter()
        .filter(|one| !old.contains(one))
        .partition(|(filter, _)| is_filter(filter));
    for (filter, _) in invalid {
        bridge.note_filter(
            HOME,
            &filter,
            Some("prefix and filter do not form a valid filter".into()),
        );
    }
    if !new.is_empty() {
        home.outbox.pen.subscribe(&new, &RetainForwardRule::Never, None);
        let Packet::Subscribed(codes) = response(home, early).await? else {
            return Err(home.inbox.malformed("unexpected response"));
        };
        for ((filter, _), code) in new.iter().zip(codes) {
            bridge.note_filter(HOME, filter, (code >= 0x80).then(|| code_name(code)));
        }
    }
    Ok(())
}

/// Returns the local broker's next response. Deliveries that arrive first are saved for the relay, except at QoS 0. Cancel safe.
async fn response(home: &mut Link, early: &mut Early) -> Result<Packet> {
    home.outbox.send_all().await?;
    loop {
        match home.inbox.next().await? {
            Packet::Publish(message) if message.qos == QoS::AtMostOnce => {}
            Packet::Ack(ack) if ack.step != Step::Rel => return Ok(Packet::Ack(ack)),
            packet @ (Packet::Publish(_) | Packet::Ack(_)) => early.push((packet, Instant::now())),
            packet => return Ok(packet),
        }
    }
}

async fn connect_peer(bridge: &Bridge, memory: &mut Memory, window: u16) -> Result<(Link, Welcome)> {
    let (full, guess) = (
        Dialect::full(&bridge.config),
        memory.negotiation.guess(&bridge.config),
    );
    let mut outcome = negotiate(bridge, memory, window, guess).await;
    if guess != full
        && memory.negotiation.accepted != Some(guess)
        && let Ok((peer, ..)) = &mut outcome
    {
        // The earlier attempts may have failed only because the peer was down.
        peer.outbox.pen.disconnect();
        in_time("DISCONNECT", peer.outbox.send_all()).await?;
        for dialect in [full, full, guess] {
            outcome = negotiate(bridge, memory, window, dialect).await;
            if !is_refusal(&outcome) {
                break;
            }
        }
    }
    memory.negotiation.refusals += usize::from(is_refusal(&outcome));
    let (peer, welcome, dialect) = outcome?;
    if memory.negotiation.accepted != Some(dialect) {
        for (is_lacking, what) in [
            (
                dialect.bridge_flag != full.bridge_flag,
                "the bridge flag, so it may echo messages and hide retain flags",
            ),
            (dialect.retain != full.retain, "retained messages"),
            (dialect.will_qos != full.will_qos, "the will's QoS"),
        ] {
            if is_lacking {
                tracing::warn!("bridge {}: the peer does not support {what}", bridge.config.name);
            }
        }
    }
    memory.negotiation = Negotiation {
        accepted: Some(dialect),
        refusals: 0,
    };
    Ok((peer, welcome))
}

fn is_refusal<T>(outcome: &Result<T>) -> bool {
    matches!(
        outcome,
        Err(BridgeError::Refused { .. } | BridgeError::Ended { .. })
    )
}

/// Connects, leaving out each feature that a CONNACK refuses.
async fn negotiate(
    bridge: &Bridge,
    memory: &mut Memory,
    window: u16,
    mut dialect: Dialect,
) -> Result<(Link, Welcome, Dialect)> {
    let config = &bridge.config;
    loop {
        let hello = hello(bridge, window, dialect)?;
        let mut peer = Link::new(
            PEER,
            config.version,
            in_time("connection attempt", open(config)).await?,
        );
        // Set in advance, because a reload cancels the handshake.
        let may_be_lost = std::mem::replace(&mut memory.subscriptions.may_be_lost, true);
        let answer = in_time("CONNECT", peer.handshake(hello)).await;
        if matches!(answer, Ok(_) | Err(BridgeError::Refused { .. })) {
            memory.subscriptions.may_be_lost = may_be_lost;
        }
        let mut welcome = match answer {
            Err(error @ BridgeError::Refused { code, .. }) => {
                dialect = dialect.without(code).ok_or(error)?;
                continue;
            }
            welcome => welcome?,
        };
        memory.is_session_lost |= !welcome.session_present;
        let default_window = if config.version == Version::V5 {
            u16::MAX
        } else {
            V3_WINDOW
        };
        let limits = &mut welcome.limits;
        limits.window = limits
            .window
            .min(config.max_inflight.unwrap_or(default_window).into())
            .max(1);
        limits.packet_bytes = limits
            .packet_bytes
            .min(config.max_packet_bytes.unwrap_or(usize::MAX));
        limits.retain &= dialect.retain;
        return Ok((peer, welcome, dialect));
    }
}

/// Opens the snapshot connection. Unless `is_clean`, it has the bridge's session settings.
pub(crate) async fn connect_snapshot(bridge: &Bridge, is_clean: bool) -> Result<(Link, Welcome)> {
    let config = &bridge.config;
    let mut hello = Hello {
        client_id: bridge.snapshot_id(),
        will: None,
        is_marked: false,
        ..hello(bridge, 1, Dialect::full(config))?
    };
    if is_clean {
        (hello.clean_start, hello.expiry_s) = (true, 0);
    }
    let socket = in_time("connection attempt", open(config)).await?;
    let mut link = Link::new(PEER, config.version, socket);
    let welcome = in_time("CONNECT", link.handshake(hello)).await?;
    Ok((link, welcome))
}

/// Builds the CONNECT options for the peer. They announce no maximum packet size: the peer would silently discard larger
/// messages, whereas the bridge stores them as undeliverable.
fn hello(bridge: &Bridge, window: u16, dialect: Dialect) -> Result<Hello> {
    let config = &bridge.config;
    let login = match (&config.user, config.secret()?) {
        (None, None) => None,
        (user, password) => Some((user.clone().unwrap_or_default(), password.unwrap_or_default())),
    };
    let seconds = |ms: u64| ms.div_ceil(1_000);
    Ok(Hello {
        client_id: bridge.peer_id.clone(),
        login,
        clean_start: config.clean_start,
        expiry_s: seconds(config.session_expiry_ms).try_into().unwrap_or(u32::MAX),
        keep_alive_s: seconds(config.keep_alive_ms).try_into().unwrap_or(u16::MAX),
        window,
        will: config.last_will().map(|will| WillConfig {
            qos: dialect.will_qos,
            retain: will.retain && dialect.retain,
            ..will
        }),
        is_marked: dialect.bridge_flag,
    })
}

async fn open(config: &BridgeConfig) -> Result<Box<dyn Socket>> {
    let (host, port) = config.host_and_port();
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    let Some(settings) = &config.tls else {
        return Ok(Box::new(stream));
    };
    let connector = TlsConnector::from(tls::client_config(settings)?);
    match connector.connect(tls::server_name(settings, host)?, stream).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => Err(BridgeError::Certificate(error)),
            _ => Err(error.into()),
        },
    }
}
