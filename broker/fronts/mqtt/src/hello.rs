//! What CONNECT says: what the client wants, and who it is.

use std::sync::Arc;

use mainstem_core::Permissions;
use mainstem_core::auth::{Authenticator, Certificate, Credentials, Identity, Verdict};
use mainstem_front::address;
use wire_mqtt::{Connect, ReasonCode, Version};

use crate::connection::Connection;
use crate::error::CloseReason;
use crate::inside;
use crate::will::Will;

/// What a client wants, kept while it is found out who it is.
#[derive(Clone)]
pub(crate) struct Hello {
    pub(crate) version: Version,
    pub(crate) id: Box<str>,
    pub(crate) is_assigned: bool,
    pub(crate) is_bridge: bool,
    pub(crate) clean_start: bool,
    pub(crate) keep_alive_s: u16,
    pub(crate) expiry_s: u32,
    pub(crate) receive_maximum: u16,
    pub(crate) max_packet_bytes: usize,
    pub(crate) topic_alias_maximum: u16,
    pub(crate) will: Option<Will>,
    pub(crate) shortened: Shortened,
    /// Who says whether it may come in: users may be others when it does.
    pub(crate) auth: Arc<Authenticator>,
}

/// What the client gets less of than it wanted.
#[derive(Clone, Copy, Default)]
pub(crate) struct Shortened {
    pub(crate) keep_alive: bool,
    pub(crate) expiry: bool,
}

pub(crate) fn hello(connection: &Connection, packet: &Connect<'_>) -> Result<Hello, CloseReason> {
    let config = connection.local.front.config.load();
    let is_v5 = packet.version == Version::V5;
    let is_assigned = packet.client_id.is_empty();
    if is_assigned && !is_v5 && !packet.clean_start {
        return Err(CloseReason::code(ReasonCode::CLIENT_IDENTIFIER_NOT_VALID));
    }
    let id = match is_assigned {
        true => assigned_id().into(),
        false => packet.client_id.into(),
    };
    let wanted_s = match (is_v5, packet.clean_start) {
        (true, _) => packet.session_expiry_s,
        (false, true) => 0,
        (false, false) => u32::MAX,
    };
    let most = config.max_keep_alive_s;
    let is_too_long = most > 0 && (packet.keep_alive_s == 0 || packet.keep_alive_s > most);
    Ok(Hello {
        version: packet.version,
        id,
        is_assigned,
        is_bridge: packet.is_bridge,
        clean_start: packet.clean_start,
        keep_alive_s: if is_too_long { most } else { packet.keep_alive_s },
        expiry_s: wanted_s.min(config.max_session_expiry_s),
        receive_maximum: packet.receive_maximum.min(config.max_inflight),
        max_packet_bytes: match packet.max_packet_bytes {
            u32::MAX => usize::MAX,
            bytes => bytes as usize,
        },
        topic_alias_maximum: packet.topic_alias_maximum,
        will: packet.will.as_ref().map(Will::from),
        shortened: Shortened {
            keep_alive: is_too_long,
            expiry: wanted_s > config.max_session_expiry_s,
        },
        auth: connection.local.front.auth.load_full(),
    })
}

/// An id for a client that has none, as long as a UUID.
fn assigned_id() -> String {
    let [a, b, c, d]: [u16; 4] = rand::random();
    let (first, last): (u32, u64) = rand::random();
    format!(
        "auto-{first:08x}-{a:04x}-{b:04x}-{c:04x}-{d:04x}{:08x}",
        last >> 32
    )
}

/// The client's certificate says which user it is, and nothing else does.
pub(crate) fn is_named_by_certificate(connection: &Connection) -> bool {
    let config = connection.local.front.config.load();
    let tls = match (&connection.facts.ws, &config.websocket) {
        (Some(_), Some(websocket)) => websocket.tls.as_ref(),
        _ => config.tls.as_ref(),
    };
    tls.is_some_and(|tls| tls.verify_and_map)
}

/// As `allowed_connection_types` names it.
pub(crate) fn connection_type(connection: &Connection) -> &'static str {
    match connection.facts.ws {
        Some(_) => "MQTT_WS",
        None => "MQTT",
    }
}

pub(crate) fn check(connection: &Connection, auth: &Authenticator, packet: &Connect<'_>) -> Verdict {
    if let Some(identity) = inside::identity(connection, packet) {
        return Verdict::Accepted(identity);
    }
    let certificate = match is_named_by_certificate(connection) {
        true => {
            let peer = connection.facts.tls.as_ref().and_then(|tls| tls.peer.as_ref());
            peer.and_then(|peer| peer.user(|name| auth.find(name), auth.distinguished_names()))
                .map_or(Certificate::Nobody, Certificate::User)
        }
        false => Certificate::Irrelevant,
    };
    let Ok(password) = std::str::from_utf8(packet.password.unwrap_or_default()) else {
        return Verdict::Refused;
    };
    let credentials = Credentials {
        user: packet.username.unwrap_or_default(),
        password,
        certificate,
        connection_type: connection_type(connection),
        ..Credentials::default()
    };
    match auth.check(&credentials) {
        // A token stands in the password, whatever the user is called.
        Verdict::Refused if !password.is_empty() => auth.check(&Credentials {
            user: "",
            password: "",
            token: password,
            ..credentials
        }),
        verdict => verdict,
    }
}

/// What a client may do. `%c` in the subjects of its user is the client's id, `%u` the user's name, each as one token: nothing
/// in them is a wildcard.
pub(crate) fn permissions(
    auth: &Authenticator,
    identity: &Identity,
    client_id: &str,
) -> Option<Arc<Permissions>> {
    let token = |name: &str| {
        let mut token = Vec::new();
        address::name_to_token(name.as_bytes(), &mut token);
        String::from_utf8_lossy(&token).into_owned()
    };
    let user = identity.user.as_deref().unwrap_or_default();
    let fill = |subject: &str| {
        let is_open = subject.contains("%c") || subject.contains("%u");
        let parts: Vec<&str> = subject.split("%c").collect();
        is_open.then(|| {
            let parts: Vec<String> = parts
                .iter()
                .map(|part| part.replace("%u", &token(user)))
                .collect();
            parts.join(&token(client_id))
        })
    };
    let filled = auth.filled_permissions(user, fill);
    filled.or_else(|| identity.permissions.clone())
}
