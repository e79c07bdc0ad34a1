//! The options of CONNECT, limited by the configuration.

use mainstem_mqtt_store::will::Will;
use wire_mqtt::{Connect, ReasonCode, Version};

use crate::connection::Connection;
use crate::error::CloseReason;
use crate::publish::PublishSummary;

/// A client's options, kept during authentication and session lookup.
#[derive(Clone)]
pub(crate) struct ConnectOptions {
    pub(crate) version: Version,
    pub(crate) id: Box<str>,
    pub(crate) is_id_assigned: bool,
    pub(crate) is_bridge: bool,
    pub(crate) clean_start: bool,
    pub(crate) keep_alive_s: u16,
    pub(crate) expiry_s: u32,
    pub(crate) receive_maximum: u16,
    pub(crate) max_packet_bytes: usize,
    pub(crate) topic_alias_maximum: u16,
    pub(crate) will: Option<Will>,
    pub(crate) will_summary: Option<PublishSummary>,
    pub(crate) capped: CappedOptions,
}

/// The requested values that the server lowered, which CONNACK must report.
#[derive(Clone, Copy, Default)]
pub(crate) struct CappedOptions {
    pub(crate) keep_alive: bool,
    pub(crate) expiry: bool,
}

pub(crate) fn connect_options(
    connection: &Connection,
    packet: &Connect<'_>,
) -> Result<ConnectOptions, CloseReason> {
    let config = connection.local.front.config.load();
    let is_v5 = packet.version == Version::V5;
    let is_id_assigned = packet.client_id.is_empty();
    if is_id_assigned && !is_v5 && !packet.clean_start {
        return Err(CloseReason::code(ReasonCode::CLIENT_IDENTIFIER_NOT_VALID));
    }
    let id = if is_id_assigned {
        generate_client_id().into()
    } else {
        packet.client_id.into()
    };
    let requested_s = match (is_v5, packet.clean_start) {
        (true, _) => packet.session_expiry_s,
        (false, true) => 0,
        (false, false) => u32::MAX,
    };
    let max_expiry_s = config.session_expiry_limit_s(packet.version);
    let max_keep_alive_s = config.max_keep_alive_s;
    let is_too_long =
        max_keep_alive_s > 0 && (packet.keep_alive_s == 0 || packet.keep_alive_s > max_keep_alive_s);
    Ok(ConnectOptions {
        version: packet.version,
        id,
        is_id_assigned,
        is_bridge: packet.is_bridge,
        clean_start: packet.clean_start,
        keep_alive_s: if is_too_long {
            max_keep_alive_s
        } else {
            packet.keep_alive_s
        },
        expiry_s: requested_s.min(max_expiry_s),
        receive_maximum: packet.receive_maximum.min(config.max_inflight),
        max_packet_bytes: match packet.max_packet_bytes {
            u32::MAX => usize::MAX,
            bytes => bytes as usize,
        },
        topic_alias_maximum: packet.topic_alias_maximum,
        will: packet.will.as_ref().map(Will::from),
        will_summary: packet
            .will
            .as_ref()
            .map(|will| PublishSummary::of(will.payload, will.properties)),
        capped: CappedOptions {
            keep_alive: is_too_long,
            expiry: requested_s > max_expiry_s,
        },
    })
}

/// Generates a UUID-style ID for a client that sent none.
fn generate_client_id() -> String {
    let [a, b, c, d]: [u16; 4] = rand::random();
    let (first, last): (u32, u64) = rand::random();
    format!(
        "auto-{first:08x}-{a:04x}-{b:04x}-{c:04x}-{d:04x}{:08x}",
        last >> 32
    )
}
