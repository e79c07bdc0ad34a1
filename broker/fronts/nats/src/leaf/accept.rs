//! The handshake of an inbound leaf connection: send INFO, receive the peer's CONNECT, and answer with another INFO.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use front_common::accept::hand_over;
use mainstem_core::Conn;
use mainstem_core::leaf::{Role, Rules};
use mainstem_net::{Accepted, Greeter};

use super::end::End;
use super::hello::{self, Connect, Info, PROTOCOL, Permission};
use super::link::{self, Terms};
use super::login::{self, Admission};
use super::session::{Connection, FarSide, LinkFront, Phase, Session, Start, bounded, front};
use crate::front::Front;

/// The URL path suffix at which the NATS WebSocket port accepts leaf links.
pub(super) const WEBSOCKET_PATH: &str = "/leafnode";

/// Sends INFO in clear text before TLS starts.
#[derive(Clone)]
pub(super) struct LinkGreeter(pub Arc<Front>);

impl Greeter for LinkGreeter {
    type State = Start;

    fn greet(&self, _peer: SocketAddr, _local: SocketAddr) -> (Bytes, Start) {
        let id = self.0.node.next_conn_id();
        let nonce = crate::handshake::nonce();
        let mut line = Vec::new();
        let greeting = Info {
            nonce: nonce.clone(),
            ..info(&self.0, id, false)
        };
        greeting.encode(&mut line);
        (Bytes::from(line), Start::Greeted { id, nonce })
    }
}

/// Takes over a NATS WebSocket connection if it requests the leaf node path. Returns any other connection to the caller.
pub(crate) fn take_websocket<S>(front: &Arc<Front>, accepted: Accepted<S>) -> Option<Accepted<S>> {
    let path = accepted.ws.as_ref().and_then(|ws| ws.path.split('?').next());
    if front.leaf.config.load().listen.is_none() || !path.is_some_and(|path| path.ends_with(WEBSOCKET_PATH)) {
        return Some(accepted);
    }
    let accepted = Accepted {
        stream: accepted.stream,
        permit: accepted.permit,
        peer: accepted.peer,
        local: accepted.local,
        layers: accepted.layers,
        tls: accepted.tls,
        ws: accepted.ws,
        early_data: accepted.early_data,
        state: None,
    };
    hand_over::<Session>(&Arc::new(LinkFront(Arc::clone(front))), accepted);
    None
}

/// Builds the fields common to every INFO sent on a leaf link.
pub(super) fn info(front: &Front, id: u64, is_websocket: bool) -> Info {
    let server = front.info(is_websocket);
    let config = front.leaf.config.load();
    let tls = config.tls.as_ref().filter(|_| !is_websocket);
    let urls = if is_websocket {
        Vec::new()
    } else {
        Vec::clone(&front.leaf.urls.load())
    };
    Info {
        server_id: server.server_id,
        server_name: server.server_name,
        version: server.version,
        proto: PROTOCOL,
        go: server.go,
        headers: server.headers,
        auth_required: true,
        tls_required: tls.is_some(),
        tls_verify: tls.is_some_and(|tls| tls.verify || tls.verify_and_map),
        max_payload: server.max_payload as i64,
        jetstream: server.jetstream,
        client_id: id,
        domain: front.node.domain.name().unwrap_or_default().to_owned(),
        info_on_connect: true,
        leafnode_urls: Some(urls),
        ws_connect_urls: (is_websocket && !config.no_advertise).then_some(server.connect_urls),
        ..Info::default()
    }
}

pub(super) fn greet(connection: &Connection, conn: &Rc<Conn>) {
    let greeting = Info {
        nonce: connection.session.borrow().nonce.clone(),
        ..info(front(connection), conn.id(), connection.info.ws.is_some())
    };
    connection.local.worker.enqueue(conn, |out| greeting.encode(out));
}

pub(super) fn on_connect(connection: &Connection, conn: &Conn, json: &[u8]) -> Result<(), End> {
    let connect: Connect = hello::decode(json).inspect_err(|_| connection.report_malformed_login(conn))?;
    if !connect.lang.is_empty() {
        return Err(End::WrongPort);
    }
    connection.session.borrow_mut().far = FarSide {
        name: bounded(&connect.name),
        server_id: bounded(&connect.server_id),
        cluster: bounded(&connect.cluster),
        domain: bounded(&connect.domain),
        version: bounded(&connect.version),
        account: bounded(&connect.remote_account),
        is_hub: connect.is_hub,
        is_mainstem: connect.max_payload.is_some(),
        has_jetstream: connect.jetstream,
        has_headers: connect.headers,
        max_payload: connect.max_payload,
    };
    let pending = login::start(connection, conn, connect);
    connection.session.borrow_mut().phase = Phase::LoggingIn(pending);
    Ok(())
}

pub(super) fn poll_login(connection: &Connection, conn: &Rc<Conn>, cx: &mut Context<'_>) -> Poll<()> {
    let outcome = match &mut connection.session.borrow_mut().phase {
        Phase::LoggingIn(pending) => ready!(pending.as_mut().poll(cx)),
        _ => return Poll::Ready(()),
    };
    // After a refusal the session stays paused, so that nothing behind the CONNECT is handled.
    connection.session.borrow_mut().phase = Phase::LoggingIn(Box::pin(std::future::pending()));
    if let Err(reason) = outcome.and_then(|admission| admit(connection, conn, admission)) {
        connection.close(reason);
    }
    connection.local.worker.finish_batch();
    Poll::Ready(())
}

fn admit(connection: &Connection, conn: &Rc<Conn>, admission: Admission) -> Result<(), End> {
    let front = front(connection);
    let session = connection.session.borrow();
    let far = &session.far;
    if link::cluster_name(front).as_ref() == Some(&far.cluster) {
        return Err(End::SameCluster);
    }
    let origin = match (&*far.cluster, &*far.name) {
        ("", "") => format!("{} {}", front.server_id, conn.id()),
        ("", name) | (name, _) => name.to_owned(),
    };
    let role = if far.is_hub {
        let user = link::user_of(&admission.principal);
        Role::Spoke {
            remote: format!("accepted {user:?} {origin:?} {}", far.account),
        }
    } else {
        Role::Hub { origin }
    };
    drop(session);
    // A reload may have happened during the login.
    let principal = front.access.renew(&admission.principal)?;
    let terms = Terms::of(front, &principal);
    let account = &principal.account().name;
    let answer = Info {
        connect_info: true,
        max_payload: terms.max_payload as i64,
        remote_account: account.clone(),
        acc_is_sys: *account == front.system_account,
        import: Permission::of(&terms.subscribe),
        export: Permission::of(&terms.publish),
        ..info(front, conn.id(), connection.info.ws.is_some())
    };
    let rules = Rules {
        outgoing: Permission::merge(None, &admission.unwanted),
        ..Rules::default()
    };
    link::establish(
        connection,
        conn,
        (principal, admission.basis),
        (role, rules),
        Some(&answer),
    )
}
