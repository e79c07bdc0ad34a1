//! The `mqtt` block: the listener for MQTT clients.

use front_mqtt::config::MqttConfig;
use nats_conf::{Node, Position};

use super::draft::{DEFAULT_HOST, validate_port};
use super::reading::{ReadResult, Report, host_port, integer, map, map_or, refuse_if_on, text};
use super::schema::{self, Key, Kind};
use super::tls::{self, Tls};

/// Go's type assertion error, for blocks that have no message of their own in nats-server.
const NOT_A_MAP: &str = "interface conversion: interface {} is %T, not map[string]interface {}";

const SIMPLE_AUTHORIZATION: &[Key] = &[
    Key {
        names: &["user", "username", "pass", "password", "token"],
        kind: Kind::Text,
    },
    Key {
        names: &["timeout"],
        kind: Kind::Timeout("authorization"),
    },
];

const MQTT: &[Key] = &[
    Key {
        names: &["listen"],
        kind: Kind::HostPort,
    },
    Key {
        names: &["port", "stream_replicas", "consumer_replicas"],
        kind: Kind::Integer,
    },
    Key {
        names: &["max_ack_pending", "max_pending", "max_inflight"],
        kind: Kind::Range(0, 0xffff, "invalid value, should be in [0..65535] range"),
    },
    Key {
        names: &["host", "net", "no_auth_user", "js_domain"],
        kind: Kind::Text,
    },
    Key {
        names: &["tls"],
        kind: Kind::Tls,
    },
    Key {
        names: &["authorization", "authentication"],
        kind: Kind::Map(SIMPLE_AUTHORIZATION, NOT_A_MAP),
    },
    Key {
        names: &[
            "ack_wait",
            "ackwait",
            "js_api_timeout",
            "api_timeout",
            "consumer_inactive_threshold",
            "consumer_auto_cleanup",
        ],
        kind: Kind::Duration,
    },
    Key {
        names: &[
            "consumer_memory_storage",
            "reject_qos2_publish",
            "downgrade_qos2_subscribe",
        ],
        kind: Kind::Bool,
    },
];

/// An `mqtt` block, before defaults are applied.
#[derive(Debug, Default)]
pub(super) struct Mqtt {
    host: String,
    /// 0: no listener. -1: any free port.
    port: i64,
    tls: Option<Tls>,
    /// Maximum unacknowledged messages per client; 0 selects the default.
    max_ack_pending: i64,
    /// The JetStream domain that is to store sessions and retained messages.
    js_domain: String,
    js_domain_at: Option<Position>,
}

pub(super) fn read_directive(mqtt: &mut Mqtt, node: &Node, report: &mut Report) -> ReadResult<()> {
    let keys = map_or(node, "Expected mqtt to be a map, got %T")?;
    let errors_before = report.errors.len();
    schema::check(MQTT, keys, report);
    if report.errors.len() == errors_before {
        report.each_key(keys, |report, key, written, node| {
            mqtt.read_key(key, written, node, report)
        });
    }
    Ok(())
}

impl Mqtt {
    fn read_key(&mut self, key: &str, written: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
        match key {
            "listen" => {
                let address = host_port(node)?;
                (self.host, self.port) = (address.host, address.port);
            }
            "port" => self.port = integer(node)?,
            "host" | "net" => self.host = text(node)?.to_owned(),
            // The schema check has reported the warnings of this block.
            "tls" => self.tls = Some(tls::read_block(node, &mut Report::default())?),
            "max_ack_pending" | "max_pending" | "max_inflight" => self.max_ack_pending = integer(node)?,
            "authorization" | "authentication" if has_credentials(node)? => {
                report.refuse(node, "authorization in the mqtt block");
            }
            "no_auth_user" if !text(node)?.is_empty() => {
                report.refuse(node, "no_auth_user in the mqtt block")
            }
            "reject_qos2_publish" => refuse_if_on("rejecting QoS 2 messages", node, report)?,
            "js_domain" => {
                text(node)?.clone_into(&mut self.js_domain);
                self.js_domain_at = Some(node.at.clone());
            }
            _ => report.warn_unsupported(node, &format!("{written} of MQTT")),
        }
        Ok(())
    }

    /// Applies defaults. Without a port, MQTT is disabled. `own_domain` is this server's JetStream domain.
    pub fn resolve(self, own_domain: &str) -> Result<MqttConfig, String> {
        let defaults = MqttConfig::default();
        if self.port == 0 {
            return Ok(MqttConfig {
                enabled: false,
                ..defaults
            });
        }
        let has_other_domain = !self.js_domain.is_empty() && self.js_domain != own_domain;
        if has_other_domain && let Some(at) = &self.js_domain_at {
            return Err(format!(
                "{at}: storing MQTT sessions in another JetStream domain is not supported"
            ));
        }
        let host = Some(self.host).filter(|host| !host.is_empty());
        Ok(MqttConfig {
            host: Some(host.unwrap_or_else(|| DEFAULT_HOST.to_owned())),
            port: Some(validate_port(self.port)?),
            tls: self.tls.map(Tls::for_listener).transpose()?,
            max_inflight: match u16::try_from(self.max_ack_pending) {
                Ok(0) | Err(_) => defaults.max_inflight,
                Ok(messages) => messages,
            },
            ..defaults
        })
    }
}

/// Whether an `authorization` block sets more than a timeout.
fn has_credentials(node: &Node) -> ReadResult<bool> {
    Ok(map(node)?
        .iter()
        .any(|(key, _)| !key.eq_ignore_ascii_case("timeout")))
}
