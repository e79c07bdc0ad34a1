//! The initial INFO and the authentication of CONNECT.

use std::net::SocketAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use front_common::ConnectionInfo;
use front_common::login::Endpoint;
use mainstem_auth::{CalloutDetails, Credentials, Login};
use mainstem_core::limits::Limit;
use mainstem_net::Greeter;
use wire_nats::encode;

use crate::config::NatsConfig;
use crate::front::Front;
use crate::info::Info;
use crate::session::Session;

/// The client ID and nonce sent in the INFO that precedes the TLS handshake.
pub struct Greeting {
    pub id: u64,
    pub nonce: String,
}

/// Sends INFO in clear text before TLS starts.
#[derive(Clone)]
pub struct NatsGreeter(pub Arc<Front>);

impl Greeter for NatsGreeter {
    type State = Greeting;

    fn greet(&self, peer: SocketAddr, _local: SocketAddr) -> (Bytes, Greeting) {
        let greeting = Greeting {
            id: self.0.node.next_conn_id(),
            nonce: nonce(),
        };
        let mut line = Vec::new();
        client_info(&self.0, greeting.id, &greeting.nonce, peer, false).encode(&mut line);
        (Bytes::from(line), greeting)
    }

    fn throttled_response(&self) -> Bytes {
        Limit::NatsHandshakeRate.report("refused a TLS handshake");
        let mut line = Vec::new();
        encode::error(
            &mut line,
            "Connection throttling is active. Please try again later.",
        );
        Bytes::from(line)
    }
}

/// Generates a nonce: eleven random bytes in base64, as in nats-server.
pub fn nonce() -> String {
    let bytes: [u8; 11] = rand::random();
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Builds the INFO for one client.
pub fn client_info(front: &Front, id: u64, nonce: &str, peer: SocketAddr, websocket: bool) -> Info {
    let mut info = front.info(websocket);
    info.client_id = id;
    info.client_ip = peer.ip().to_canonical().to_string();
    if front.access.users().needs_nonce() {
        info.nonce = nonce.to_owned();
    }
    info
}

pub(crate) fn endpoint<'a>(config: &'a NatsConfig, facts: &'a ConnectionInfo) -> Endpoint<'a> {
    let (connection_type, config) = match (&facts.ws, &config.websocket) {
        (Some(_), Some(websocket)) => ("WEBSOCKET", websocket.tls.as_ref()),
        _ => ("STANDARD", config.tls.as_ref()),
    };
    Endpoint {
        embedded: None,
        connection_type,
        address: facts.peer.ip(),
        config,
        tls: facts.tls.as_deref(),
        refuses_anonymous: false,
    }
}

/// Authenticates the credentials from CONNECT, which are empty if the client sent none.
pub fn authenticate(front: &Front, id: u64, label: &str, facts: &ConnectionInfo, session: &Session) -> Login {
    let options = &session.options;
    let signature = URL_SAFE_NO_PAD
        .decode(&options.sig)
        .or_else(|_| STANDARD.decode(&options.sig))
        .unwrap_or_default();
    let config = front.config.load();
    let no_auth_user = match (&facts.ws, &config.websocket) {
        (Some(_), Some(websocket)) => websocket.no_auth_user.as_deref(),
        _ => None,
    };
    let credentials = Credentials {
        user: &options.user,
        password: &options.pass,
        token: &options.auth_token,
        nkey: &options.nkey,
        jwt: &options.jwt,
        signature: &signature,
        nonce: session.nonce.as_bytes(),
        no_auth_user,
        client: CalloutDetails {
            id,
            name: &options.name,
            lang: &options.lang,
            version: &options.version,
            protocol: options.protocol,
            signature: &options.sig,
            ..CalloutDetails::default()
        },
        ..Credentials::default()
    };
    endpoint(&config, facts).authenticate(&front.access, label, credentials)
}
