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

use crate::bridge::{Bridge, PeerState};
use crate::config::{BridgeConfig, Version, WillConfig};
use crate::dialect::{Dialect, Negotiation};
use crate::error::{BridgeError, Result};
use crate::link::{Link, Socket};
use crate::pipe::PipeSocket;
use crate::retained::rows;
use crate::subscribe::Confirmed;
use crate::tls;
use crate::topics::{FlowDirection, is_filter};
use crate::wire::{AckKind, ConnAck, Packet, code_name};
use crate::writer::ConnectOptions;

/// Timeout of each step of connection setup, such as CONNECT or SUBSCRIBE.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const LOCAL_KEEP_ALIVE_S: u16 = 60;
/// Maximum number of unacknowledged messages that each broker may send to the bridge.
const RECEIVE_MAXIMUM: u16 = 100;
/// In-flight limit assumed for an MQTT 3.1.1 peer, which cannot announce its own. The value is Mosquitto's default; Mosquitto
/// acknowledges but discards QoS 2 messages beyond it.
const V3_DEFAULT_MAX_INFLIGHT: u16 = 20;

pub(crate) const LOCAL: &str = "this broker";
pub(crate) const PEER: &str = "the peer";

type EarlyPackets = Vec<(Packet, Instant)>;

/// Both connections, ready to relay.
pub(crate) struct Links {
    pub(crate) local: Link,
    pub(crate) peer: Link,
    pub(crate) local_connack: ConnAck,
    pub(crate) peer_connack: ConnAck,
    /// Packets that the local broker sent before both connections were ready.
    pub(crate) early: EarlyPackets,
    /// The peer's QoS 2 packet IDs that earlier connections left in the local session.
    pub(crate) leftover_ids: Vec<u16>,
}

pub(crate) async fn connect(bridge: &Bridge, peer_state: &mut PeerState) -> Result<Links> {
    let mut early = Vec::new();
    let (mut local, local_connack) = with_timeout("CONNECT", connect_local(bridge, false)).await?;
    let session = bridge
        .front
        .session_summary(&bridge.config.account, &bridge.local_client_id)
        .await;
    with_timeout(
        "SUBSCRIBE",
        subscribe_local(bridge, &mut local, &session.filters, &mut early),
    )
    .await?;
    let window = local_connack.limits.window.min(usize::from(RECEIVE_MAXIMUM)) as u16;
    let (peer, peer_connack) = tokio::select! {
        connected = connect_peer(bridge, peer_state, window) => connected?,
        unexpected = next_response(&mut local, &mut early) => {
            unexpected?;
            return Err(local.inbox.malformed("unexpected response"));
        }
    };
    if peer_state.is_session_lost {
        // The peer will reuse these QoS 2 packet IDs for other messages.
        for id in &session.received {
            local.outbox.writer.ack(AckKind::Rel.with_id(*id));
        }
        for _ in &session.received {
            with_timeout("PUBREL", next_response(&mut local, &mut early)).await?;
        }
        peer_state.subscriptions.active.clear();
        peer_state.subscriptions.granted.clear();
        peer_state.subscriptions.confirmed = Confirmed::default();
        (peer_state.is_session_lost, peer_state.tracker.is_peer_reset) = (false, true);
    }
    Ok(Links {
        local,
        peer,
        local_connack,
        peer_connack,
        early,
        leftover_ids: session.received,
    })
}

/// Deletes the bridge's local session, including its backlog, and its persisted retained-message sync state.
pub(crate) async fn delete_session(bridge: &Bridge) -> Result<()> {
    let (mut local, _) = with_timeout("CONNECT", connect_local(bridge, true)).await?;
    local.outbox.writer.disconnect();
    with_timeout("DISCONNECT", local.outbox.send_all()).await?;
    if let Some(store) = bridge.store().await? {
        let mut versions = Vec::new();
        store.visit_rows(&mut |version, _| versions.push(version)).await?;
        rows::remove(&store, versions).await;
    }
    Ok(())
}

pub(crate) async fn with_timeout<T>(what: &'static str, step: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(STEP_TIMEOUT, step)
        .await
        .map_err(|_| BridgeError::Timeout(what))?
}

async fn connect_local(bridge: &Bridge, ends_session: bool) -> Result<(Link, ConnAck)> {
    let socket = PipeSocket(bridge.front.connect_in_process());
    let mut local = Link::new(LOCAL, Version::V5, Box::new(socket));
    let options = ConnectOptions {
        client_id: bridge.local_client_id.clone(),
        login: Some((bridge.config.account.clone(), String::new())),
        clean_start: ends_session,
        expiry_s: if ends_session { 0 } else { u32::MAX },
        keep_alive_s: LOCAL_KEEP_ALIVE_S,
        window: RECEIVE_MAXIMUM.max(bridge.config.max_inflight.unwrap_or_default()),
        ..ConnectOptions::default()
    };
    let connack = local.handshake(options).await?;
    Ok((local, connack))
}

async fn subscribe_local(
    bridge: &Bridge,
    local: &mut Link,
    old: &[(String, u8)],
    early: &mut EarlyPackets,
) -> Result<()> {
    let wanted = bridge.topics.filters(FlowDirection::Out);
    let is_unwanted = |filter: &String| wanted.iter().all(|(wanted, _)| wanted != filter);
    let stale: Vec<_> = old
        .iter()
        .map(|(filter, _)| filter.clone())
        .filter(is_unwanted)
        .collect();
    if !stale.is_empty() {
        local.outbox.writer.unsubscribe(stale);
        next_response(local, early).await?;
    }
    let (new, invalid): (Vec<_>, Vec<_>) = wanted
        .into_iter()
        .filter(|one| !old.contains(one))
        .partition(|(filter, _)| is_filter(filter));
    for (filter, _) in invalid {
        bridge.record_filter_refusal(
            LOCAL,
            &filter,
            Some("prefix and filter do not form a valid filter".into()),
        );
    }
    if !new.is_empty() {
        local
            .outbox
            .writer
            .subscribe(&new, &RetainForwardRule::Never, None);
        let Packet::SubAck(codes) = next_response(local, early).await? else {
            return Err(local.inbox.malformed("unexpected response"));
        };
        for ((filter, _), code) in new.iter().zip(codes) {
            bridge.record_filter_refusal(LOCAL, filter, (code >= 0x80).then(|| code_name(code)));
        }
    }
    Ok(())
}

/// Returns the local broker's next response. Deliveries that arrive first are saved for the relay, except at QoS 0. Cancel safe.
async fn next_response(local: &mut Link, early: &mut EarlyPackets) -> Result<Packet> {
    local.outbox.send_all().await?;
    loop {
        match local.inbox.next().await? {
            Packet::Publish(message) if message.qos == QoS::AtMostOnce => {}
            Packet::Ack(ack) if ack.step != AckKind::Rel => return Ok(Packet::Ack(ack)),
            packet @ (Packet::Publish(_) | Packet::Ack(_)) => early.push((packet, Instant::now())),
            packet => return Ok(packet),
        }
    }
}

async fn connect_peer(bridge: &Bridge, peer_state: &mut PeerState, window: u16) -> Result<(Link, ConnAck)> {
    let full = Dialect::full(&bridge.config);
    let guess = peer_state.negotiation.next_dialect(&bridge.config);
    let mut outcome = negotiate(bridge, peer_state, window, guess).await;
    if guess != full
        && peer_state.negotiation.accepted != Some(guess)
        && let Ok((peer, ..)) = &mut outcome
    {
        // A reduced feature set was accepted, but earlier attempts may have failed only because the peer was down, so retry with
        // all features.
        peer.outbox.writer.disconnect();
        with_timeout("DISCONNECT", peer.outbox.send_all()).await?;
        for dialect in [full, full, guess] {
            outcome = negotiate(bridge, peer_state, window, dialect).await;
            if !is_refusal(&outcome) {
                break;
            }
        }
    }
    peer_state.negotiation.refusals += usize::from(is_refusal(&outcome));
    let (peer, connack, dialect) = outcome?;
    if peer_state.negotiation.accepted != Some(dialect) {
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
    peer_state.negotiation = Negotiation {
        accepted: Some(dialect),
        refusals: 0,
    };
    Ok((peer, connack))
}

fn is_refusal<T>(outcome: &Result<T>) -> bool {
    matches!(
        outcome,
        Err(BridgeError::Refused { .. } | BridgeError::Closed { .. })
    )
}

/// Connects, leaving out each feature that a CONNACK refuses.
async fn negotiate(
    bridge: &Bridge,
    peer_state: &mut PeerState,
    window: u16,
    mut dialect: Dialect,
) -> Result<(Link, ConnAck, Dialect)> {
    let config = &bridge.config;
    loop {
        let options = connect_options(bridge, window, dialect)?;
        let mut peer = Link::new(
            PEER,
            config.version,
            with_timeout("connection attempt", open_socket(config)).await?,
        );
        // Assume that the session may be lost until a CONNACK arrives: a reload can cancel the handshake after CONNECT was sent.
        let may_be_lost = std::mem::replace(&mut peer_state.subscriptions.may_be_lost, true);
        let result = with_timeout("CONNECT", peer.handshake(options)).await;
        if matches!(result, Ok(_) | Err(BridgeError::Refused { .. })) {
            peer_state.subscriptions.may_be_lost = may_be_lost;
        }
        let mut connack = match result {
            Err(error @ BridgeError::Refused { code, .. }) => {
                dialect = dialect.without(code).ok_or(error)?;
                continue;
            }
            connack => connack?,
        };
        peer_state.is_session_lost |= !connack.session_present;
        let default_window = if config.version == Version::V5 {
            u16::MAX
        } else {
            V3_DEFAULT_MAX_INFLIGHT
        };
        let limits = &mut connack.limits;
        limits.window = limits
            .window
            .min(config.max_inflight.unwrap_or(default_window).into())
            .max(1);
        limits.packet_bytes = limits
            .packet_bytes
            .min(config.max_packet_bytes.unwrap_or(usize::MAX));
        limits.retain &= dialect.retain;
        return Ok((peer, connack, dialect));
    }
}

/// Opens the second connection to the peer, which reads retained messages. Unless `is_clean`, it uses the bridge's clean-start
/// and session-expiry settings.
pub(crate) async fn connect_snapshot(bridge: &Bridge, is_clean: bool) -> Result<(Link, ConnAck)> {
    let config = &bridge.config;
    let mut options = ConnectOptions {
        client_id: bridge.snapshot_client_id(),
        will: None,
        has_bridge_flag: false,
        ..connect_options(bridge, 1, Dialect::full(config))?
    };
    if is_clean {
        (options.clean_start, options.expiry_s) = (true, 0);
    }
    let socket = with_timeout("connection attempt", open_socket(config)).await?;
    let mut link = Link::new(PEER, config.version, socket);
    let connack = with_timeout("CONNECT", link.handshake(options)).await?;
    Ok((link, connack))
}

/// Builds the CONNECT options for the peer. They announce no maximum packet size: the peer would silently discard larger
/// messages, whereas the bridge stores them as undeliverable.
fn connect_options(bridge: &Bridge, window: u16, dialect: Dialect) -> Result<ConnectOptions> {
    let config = &bridge.config;
    let login = match (&config.user, config.read_password()?) {
        (None, None) => None,
        (user, password) => Some((user.clone().unwrap_or_default(), password.unwrap_or_default())),
    };
    Ok(ConnectOptions {
        client_id: bridge.peer_client_id.clone(),
        login,
        clean_start: config.clean_start,
        expiry_s: config.session_expiry_s(),
        keep_alive_s: config
            .keep_alive_ms
            .div_ceil(1_000)
            .try_into()
            .unwrap_or(u16::MAX),
        window,
        will: config.last_will().map(|will| WillConfig {
            qos: dialect.will_qos,
            retain: will.retain && dialect.retain,
            ..will
        }),
        has_bridge_flag: dialect.bridge_flag,
    })
}

async fn open_socket(config: &BridgeConfig) -> Result<Box<dyn Socket>> {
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
