//! Both connections of a bridge, from the first byte to the last subscription.
//!
//! The one inside comes first: it is let in only where the cluster can write down that it is there. So a node that is cut off from
//! the others leaves the peer to the one that has taken over.

use std::time::Duration;

use rumqttc::v5::mqttbytes::QoS;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::bridge::{Bridge, Memory};
use crate::config::Version;
use crate::error::BridgeError;
use crate::link::{Link, Socket};
use crate::pen::Hello;
use crate::tls;
use crate::topics::Way;
use crate::wire::{Packet, Welcome};

/// How long each step may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often the connection inside has to say something.
pub(crate) const INSIDE_KEEP_ALIVE_S: u16 = 60;
/// Messages under way on each connection.
const WINDOW: u16 = 100;
/// No message that goes over the bridge has it: brokers begin with 1.
const SUBSCRIBE_ID: u16 = u16::MAX;

pub(crate) const HOME: &str = "this broker";
pub(crate) const PEER: &str = "the peer";

/// Both sides, ready for messages.
pub(crate) struct Links {
    pub(crate) home: Link,
    pub(crate) peer: Link,
    pub(crate) home_welcome: Welcome,
    pub(crate) peer_welcome: Welcome,
    /// Ids that this broker remembers of messages that the peer has forgotten.
    pub(crate) forgotten: Vec<u16>,
    /// What came before both were ready.
    pub(crate) early: (Vec<Packet>, Vec<Packet>),
}

pub(crate) async fn connect(bridge: &Bridge, memory: &mut Memory) -> Result<Links, BridgeError> {
    let kept = bridge.front.kept(&bridge.config.account, &bridge.home_id).await;
    let (mut early_home, mut early_peer) = (Vec::new(), Vec::new());
    let (mut home, home_welcome) = in_time("CONNECT", connect_home(bridge, false)).await?;
    let old: &[_] = match home_welcome.session_present {
        true => &kept.filters,
        false => &[],
    };
    let outward = bridge.topics.filters(Way::Out);
    let subscribing = subscribe(&mut home, HOME, old, &outward, false, &mut early_home);
    let new = in_time("SUBSCRIBE", subscribing).await?;
    memory.retained.extend(new.into_iter().map(|(filter, _)| filter));
    let connecting = async {
        let (mut peer, welcome) = connect_peer(bridge, memory, &home_welcome).await?;
        if !welcome.session_present {
            memory.filters.clear();
            memory.retained = outward.into_iter().map(|(filter, _)| filter).collect();
        }
        let inward = bridge.topics.filters(Way::In);
        let subscribing = subscribe(&mut peer, PEER, &memory.filters, &inward, true, &mut early_peer);
        in_time("SUBSCRIBE", subscribing).await?;
        memory.filters = inward;
        Ok::<_, BridgeError>((peer, welcome))
    };
    let (peer, peer_welcome) = tokio::select! {
        connected = connecting => connected?,
        error = hold(&mut home, &mut early_home) => return Err(error),
    };
    let forgotten = match peer_welcome.session_present {
        true => Vec::new(),
        false => kept.received,
    };
    Ok(Links {
        home,
        peer,
        home_welcome,
        peer_welcome,
        forgotten,
        early: (early_home, early_peer),
    })
}

/// Ends the session that a bridge has here, with all that waits in it.
pub(crate) async fn forget(bridge: &Bridge) -> Result<(), BridgeError> {
    let (mut home, _) = in_time("CONNECT", connect_home(bridge, true)).await?;
    home.outbox.pen.disconnect();
    in_time("DISCONNECT", home.outbox.send_all()).await
}

async fn in_time<T>(
    what: &'static str,
    step: impl Future<Output = Result<T, BridgeError>>,
) -> Result<T, BridgeError> {
    timeout(PATIENCE, step)
        .await
        .map_err(|_| BridgeError::Late(what))?
}

async fn connect_home(bridge: &Bridge, is_last: bool) -> Result<(Link, Welcome), BridgeError> {
    let socket = bridge.front.connect_inside().await?;
    let mut home = Link::new(HOME, Version::V5, Box::new(socket));
    home.outbox.pen.hello(Hello {
        client_id: bridge.home_id.clone(),
        login: Some((bridge.config.account.clone(), String::new())),
        clean_start: is_last,
        expiry_s: if is_last { 0 } else { u32::MAX },
        keep_alive_s: INSIDE_KEEP_ALIVE_S,
        window: WINDOW,
        ..Hello::default()
    });
    let welcome = home.welcome().await?;
    Ok((home, welcome))
}

async fn connect_peer(
    bridge: &Bridge,
    memory: &mut Memory,
    home: &Welcome,
) -> Result<(Link, Welcome), BridgeError> {
    let config = &bridge.config;
    let password = config.secret()?;
    let (host, port) = config.host_and_port();
    let opening = async {
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        let socket: Box<dyn Socket> = match &config.tls {
            None => Box::new(stream),
            Some(settings) => {
                let connector = TlsConnector::from(tls::client_config(settings)?);
                let name = tls::server_name(settings, host)?;
                Box::new(connector.connect(name, stream).await?)
            }
        };
        Ok::<_, BridgeError>(socket)
    };
    let mut peer = Link::new(
        PEER,
        config.version,
        in_time("connection attempt", opening).await?,
    );
    let login = match (&config.user, password) {
        (None, None) => None,
        (user, password) => Some((user.clone().unwrap_or_default(), password.unwrap_or_default())),
    };
    let seconds = |ms: u64| ms.div_ceil(1_000);
    peer.outbox.pen.hello(Hello {
        client_id: bridge.peer_id.clone(),
        login,
        clean_start: config.clean_start,
        expiry_s: seconds(config.session_expiry_ms).try_into().unwrap_or(u32::MAX),
        keep_alive_s: seconds(config.keep_alive_ms).try_into().unwrap_or(u16::MAX),
        window: home.limits.window.min(usize::from(WINDOW)) as u16,
        packet_bytes: u32::try_from(home.limits.packet_bytes).ok(),
        will: config.state_topic.clone(),
        is_marked: !memory.is_unmarked,
    });
    let welcome = in_time("CONNECT", peer.welcome()).await;
    if config.version == Version::V3_1_1
        && matches!(
            &welcome,
            Err(BridgeError::Refused { .. } | BridgeError::Ended { .. })
        )
    {
        // The next attempt goes without the mark that it may not know, the one after that with it again.
        memory.is_unmarked = !memory.is_unmarked;
    }
    Ok((peer, welcome?))
}

/// Makes a session's subscriptions those that are wanted. The ones that it has stay as they are; the others are returned.
async fn subscribe(
    link: &mut Link,
    side: &'static str,
    old: &[(String, u8)],
    wanted: &[(String, u8)],
    has_retained: bool,
    early: &mut Vec<Packet>,
) -> Result<Vec<(String, u8)>, BridgeError> {
    let is_wanted = |filter: &str| wanted.iter().any(|(wanted, _)| wanted == filter);
    let gone = old.iter().map(|(filter, _)| filter.clone());
    let gone: Vec<_> = gone.filter(|filter| !is_wanted(filter)).collect();
    let new: Vec<_> = wanted.iter().filter(|one| !old.contains(one)).cloned().collect();
    let pen = &mut link.outbox.pen;
    let mut answers = usize::from(!gone.is_empty()) + usize::from(!new.is_empty());
    if !gone.is_empty() {
        pen.unsubscribe(SUBSCRIBE_ID - 1, gone);
    }
    if !new.is_empty() {
        pen.subscribe(SUBSCRIBE_ID, &new, has_retained);
    }
    link.outbox.send_all().await?;
    while answers > 0 {
        match link.inbox.next().await? {
            Packet::Unsubscribed => answers -= 1,
            Packet::Subscribed(taken) => {
                if let Some(at) = taken.iter().position(|is_taken| !is_taken) {
                    let filter = new.get(at).map(|(filter, _)| filter.clone()).unwrap_or_default();
                    return Err(BridgeError::Filter { side, filter });
                }
                answers -= 1;
            }
            packet => early.push(packet),
        }
    }
    Ok(new)
}

/// Takes what comes while the peer is not there yet: messages of QoS 0 do not wait for it. Returns when the connection has ended.
async fn hold(home: &mut Link, early: &mut Vec<Packet>) -> BridgeError {
    loop {
        match home.inbox.next().await {
            Ok(Packet::Publish(message)) if message.qos == QoS::AtMostOnce => {}
            Ok(packet) => early.push(packet),
            Err(error) => return error,
        }
    }
}
