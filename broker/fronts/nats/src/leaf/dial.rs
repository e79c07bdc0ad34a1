//! The handshake of an outbound leaf connection. It runs on the caller's runtime up to the first INFO and TLS, then on a worker.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use front_common::accept::hand_over;
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use mainstem_core::leaf::{Role, Rules};
use mainstem_net::dial::Dialed;
use tokio::sync::oneshot;
use tokio::time::timeout;
use wire_nats::leaf::{Frame, Limits, Parsed, parse};

use super::accept::WEBSOCKET_PATH;
use super::domains;
use super::encoder::MAX_LINE_BYTES;
use super::end::End;
use super::hello::{self, Connect, Info, PROTOCOL, Permission};
use super::link::{self, Terms};
use super::login::{self, Basis};
use super::remote::{Outcome, Remote};
use super::secrets::Secrets;
use super::session::{Connection, FarSide, LinkFront, Phase, Session, Start, bounded};
use super::url::RemoteUrl;
use crate::front::Front;

/// The session state that only outbound leaf connections have.
pub struct Dial {
    pub(super) remote: Arc<Remote>,
    pub(super) is_tls: bool,
    /// The cluster name that this node sends in CONNECT.
    pub(super) cluster: Option<String>,
    pub(super) ended: oneshot::Sender<Outcome>,
    principal: Principal,
    /// The CONNECT line, until it is sent.
    connect: Vec<u8>,
}

/// Dials a URL, and hands the connection to a worker. The receiver gets the outcome when the connection has ended.
pub(super) async fn attempt(
    front: &Arc<Front>,
    remote: &Arc<Remote>,
    url: &RemoteUrl,
) -> Result<oneshot::Receiver<Outcome>, String> {
    let config = &remote.config;
    login::check_node(front).map_err(|end| end.to_string())?;
    let account = front.node.accounts.by_name(&config.account);
    let account = account.ok_or_else(|| format!("there is no local account {:?}", config.account))?;
    let secrets = Secrets::load(config)?;
    let (dialed, info, is_tls) = connect_to_host(remote, url).await?;
    let principal = Principal::service(&format!("leafnode:{}", config.display_name()), account, None);
    let server = front.info(false);
    let cluster = link::cluster_name(front);
    let connect = Connect {
        login: secrets.login(config, url, &info.nonce)?,
        cluster: cluster.as_ref().unwrap_or(&server.server_name).replace(' ', "_"),
        server_id: server.server_id,
        name: server.server_name,
        version: server.version,
        protocol: PROTOCOL,
        domain: front.node.domain.name().unwrap_or_default().to_owned(),
        headers: server.headers && info.headers,
        jetstream: server.jetstream,
        is_hub: config.is_hub,
        deny_pub: Some(config.deny_imports.clone()).filter(|subjects| !subjects.is_empty()),
        remote_account: config.account.clone(),
        max_payload: Some(Terms::of(front, &principal).max_payload),
        lang: String::new(),
    };
    remote.set_secrets(secrets);
    let (ended, outcome) = oneshot::channel();
    let mut dial = Dial {
        remote: Arc::clone(remote),
        is_tls,
        cluster,
        ended,
        principal,
        connect: Vec::new(),
    };
    connect.encode(&mut dial.connect);
    let accepted = dialed.finish(Start::Dialed(Box::new(dial)));
    let accepted = accepted.map_err(|error| error.to_string())?;
    hand_over::<Session>(&Arc::new(LinkFront(Arc::clone(front))), accepted);
    Ok(outcome)
}

/// Tries each address of the URL's host. Returns the connection, the hub's INFO, and whether TLS is in use.
async fn connect_to_host(remote: &Remote, url: &RemoteUrl) -> Result<(Dialed, Info, bool), String> {
    let limit = Duration::from_millis(remote.config.connect_timeout_ms);
    let addresses = match timeout(limit, tokio::net::lookup_host((url.host.as_str(), url.port))).await {
        Ok(addresses) => addresses.map_err(|error| error.to_string())?,
        Err(_) => return Err("resolving the host timed out".to_owned()),
    };
    let mut failure = "the host has no address".to_owned();
    for address in addresses {
        let mut stage = "a TCP connection";
        let outcome = timeout(limit, connect_to(remote, url, address, &mut stage)).await;
        failure = match outcome {
            Ok(Ok(connected)) => return Ok(connected),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("timed out waiting for {stage}"),
        };
    }
    Err(failure)
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

async fn connect_to(
    remote: &Remote,
    url: &RemoteUrl,
    address: SocketAddr,
    stage: &mut &'static str,
) -> Result<(Dialed, Info, bool), BoxError> {
    let mut dialed = Dialed::connect(address).await?;
    let wants_tls = url.is_tls || remote.requires_tls();
    let is_first = url.is_websocket || remote.config.tls.as_ref().is_some_and(|tls| tls.handshake_first);
    if wants_tls && is_first {
        start_tls(&mut dialed, remote, url, stage).await?;
    }
    if url.is_websocket {
        *stage = "the WebSocket upgrade";
        let path = url.path.strip_suffix(WEBSOCKET_PATH).unwrap_or(&url.path);
        let path = format!("{path}{WEBSOCKET_PATH}");
        dialed.start_websocket(&url.authority(), &path).await?;
    }
    *stage = "INFO (the network or the hub is stalled, or the hub has tls.handshake_first)";
    let info = parse_greeting(&dialed.read_line(MAX_LINE_BYTES).await?)?;
    if is_first {
        return Ok((dialed, info, wants_tls));
    }
    if info.tls_required {
        start_tls(&mut dialed, remote, url, stage).await?;
        remote.require_tls();
    } else if wants_tls {
        return Err("the hub does not offer TLS".into());
    }
    let is_tls = info.tls_required;
    Ok((dialed, info, is_tls))
}

async fn start_tls(
    dialed: &mut Dialed,
    remote: &Remote,
    url: &RemoteUrl,
    stage: &mut &'static str,
) -> Result<(), BoxError> {
    *stage = "the TLS handshake";
    let tls = remote.config.tls.clone().unwrap_or_default();
    // Hubs advertise IP addresses, but their certificates usually have the name that was configured.
    let is_advertised_ip = url.host.parse::<IpAddr>().is_ok() && !remote.config.urls.contains(url);
    let configured = remote.config.urls.first().filter(|_| is_advertised_ip);
    let host = &configured
        .filter(|first| first.host.parse::<IpAddr>().is_err())
        .unwrap_or(url)
        .host;
    let started = dialed
        .start_tls(tls.load()?, tls.server_name.as_ref().unwrap_or(host))
        .await;
    Ok(started.map_err(|error| format!("TLS handshake error: {error}"))?)
}

fn parse_greeting(line: &[u8]) -> Result<Info, String> {
    let limits = Limits {
        max_line: line.len(),
        max_payload: 0,
    };
    let info: Info = match parse(line, &limits) {
        Ok(Parsed::Frame(Frame::Info(json), _)) => hello::decode(json).map_err(|end| end.to_string())?,
        _ => return Err("the server's greeting is not INFO".to_owned()),
    };
    if info.client_id == 0 || info.leafnode_urls.is_none() {
        return Err("attempted to connect to wrong port: it is not a leaf node port".to_owned());
    }
    Ok(info)
}

pub(super) fn send_connect(connection: &Connection, conn: &Rc<Conn>) {
    let mut session = connection.session.borrow_mut();
    let line = session
        .dial
        .as_mut()
        .map(|dial| std::mem::take(&mut dial.connect));
    drop(session);
    let write = |out: &mut Vec<u8>| out.extend(line.unwrap_or_default());
    connection.local.worker.enqueue(conn, write);
}

/// Handles an INFO that follows the initial INFO. On an inbound connection, only its domain conflict is read.
pub(super) fn on_info(connection: &Connection, conn: &Rc<Conn>, json: &[u8]) -> Result<(), End> {
    let info: Info = hello::decode(json)?;
    domains::on_info(connection, conn, &info);
    let mut session = connection.session.borrow_mut();
    let Some(dial) = &session.dial else {
        return Ok(());
    };
    let remote = Arc::clone(&dial.remote);
    let principal = dial.principal.clone();
    let config = &remote.config;
    let urls = match connection.info.ws {
        Some(_) => &info.ws_connect_urls,
        None => &info.leafnode_urls,
    };
    remote.discover(urls.as_deref().unwrap_or_default());
    let rules = Rules {
        incoming: Permission::merge(info.import.as_ref(), &config.deny_imports),
        outgoing: Permission::merge(info.export.as_ref(), &config.deny_exports),
    };
    if let Phase::Linked(linked) = &mut session.phase {
        if (info.import.is_some() || info.export.is_some()) && linked.rules != rules {
            linked.rules = rules.clone();
            let link = Rc::clone(&linked.link);
            drop(session);
            link.set_rules(&connection.local.worker, &rules);
        }
        return Ok(());
    }
    if !info.connect_info {
        return Ok(());
    }
    session.far = FarSide {
        name: bounded(&info.server_name),
        server_id: bounded(&info.server_id),
        cluster: String::new(),
        domain: bounded(&info.domain),
        version: bounded(&info.version),
        account: bounded(&info.remote_account),
        is_hub: !config.is_hub,
        is_mainstem: info.is_mainstem(),
        has_jetstream: info.jetstream,
        has_headers: info.headers,
        max_payload: info.payload_limit(),
    };
    drop(session);
    let name = format!("dialed {}", remote.key);
    let role = if config.is_hub {
        Role::Hub { origin: name }
    } else {
        Role::Spoke { remote: name }
    };
    link::establish(connection, conn, (principal, Basis::Remote), (role, rules), None)?;
    remote.on_linked(conn.id());
    Ok(())
}
