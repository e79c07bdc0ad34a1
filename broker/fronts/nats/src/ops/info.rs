//! Sends INFO, and validates INFO from clients.

use std::rc::Rc;

use mainstem_core::Conn;

use crate::connection::Connection;
use crate::error::CloseReason;
use crate::handshake;
use crate::info::Info;

/// Sends INFO; `connect_info` marks the one that answers the first PING.
pub(crate) fn send(connection: &Connection, conn: &Rc<Conn>, connect_info: bool) {
    let info = build(connection, conn, connect_info);
    connection.local.worker.enqueue(conn, |out| info.encode(out));
}

/// Asks one client to reconnect to another node. Returns false if it does not take asynchronous INFO.
pub(crate) fn send_lame_duck(connection: &Connection, conn: &Rc<Conn>) -> bool {
    let takes_info = connection.session.borrow().takes_info();
    if takes_info {
        let info = Info {
            ldm: true,
            ..build(connection, conn, false)
        };
        connection.local.worker.enqueue(conn, |out| info.encode(out));
        connection.local.worker.finish_batch();
    }
    takes_info
}

fn build(connection: &Connection, conn: &Conn, connect_info: bool) -> Info {
    let front = &connection.local.front;
    let facts = &connection.info;
    let mut session = connection.session.borrow_mut();
    let mut info = handshake::client_info(front, conn.id(), &session.nonce, facts.peer, facts.ws.is_some());
    info.max_payload = session.limits.max_payload;
    let plaintext = match facts.ws {
        Some(_) => front.listening().websocket_plaintext,
        None => front.listening().plaintext,
    };
    if let Some(addr) = plaintext.filter(|_| facts.tls.is_none()) {
        (info.tls_required, info.tls_verify, info.tls_available) = (false, false, false);
        info.port = addr.port();
        // Advertise no peers to a plaintext client: nodes announce only their TLS ports.
        info.connect_urls.clear();
    }
    if connect_info {
        info.connect_info = true;
        info.nonce.clear();
        if let Some(identity) = &session.identity {
            info.remote_account.clone_from(&identity.account().name);
            info.acc_is_sys = identity.account().name == front.system_account;
        }
    } else {
        // Do not demand credentials if anonymous clients are accepted.
        info.auth_required &= !front.access.users().advertises_optional_auth();
        if session.info_sent {
            info.nonce.clear();
        }
    }
    session.info_sent = true;
    info
}

/// Handles INFO from a client. It has no effect, but must be a JSON object.
pub(crate) fn validate_client_info(json: &[u8]) -> Result<(), CloseReason> {
    match mainstem_text::json::from_slice::<serde_json::Map<String, serde_json::Value>>(json) {
        Ok(_) => Ok(()),
        Err(error) => Err(CloseReason::BadJson(error.to_string())),
    }
}
