//! The `mqtt` block: the listener for MQTT clients.

use front_mqtt::config::MqttConfig;
use nats_conf::Node;

use super::draft::{DEFAULT_HOST, validate_port};
use super::reading::{ReadResult, Report, host_port, integer, map_or, text};
use super::tls::{self, Tls};
use super::unsupported;

/// An `mqtt` block, before defaults are applied.
#[derive(Debug, Default)]
pub(super) struct Mqtt {
    host: String,
    /// 0: no listener. -1: any free port.
    port: i64,
    tls: Option<Tls>,
    /// Maximum unacknowledged messages per client; 0 selects the default.
    max_ack_pending: i64,
}

pub(super) fn read_directive(mqtt: &mut Mqtt, node: &Node, report: &mut Report) -> ReadResult<()> {
    unsupported::check_mqtt(node, report)?;
    // The call above has reported all errors, so discard those of this second pass.
    let mut discarded = Report::default();
    discarded.each_key(map_or(node, "")?, |discarded, key, _, node| {
        mqtt.read_key(key, node, discarded)
    });
    Ok(())
}

impl Mqtt {
    fn read_key(&mut self, key: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
        match key {
            "listen" => {
                let address = host_port(node)?;
                (self.host, self.port) = (address.host, address.port);
            }
            "port" => self.port = integer(node)?,
            "host" | "net" => self.host = text(node)?.to_owned(),
            "tls" => self.tls = Some(tls::read_block(node, report)?),
            "max_ack_pending" | "max_pending" | "max_inflight" => self.max_ack_pending = integer(node)?,
            _ => {}
        }
        Ok(())
    }

    /// Applies defaults. Without a port, MQTT is disabled.
    pub fn resolve(self) -> Result<MqttConfig, String> {
        let defaults = MqttConfig::default();
        if self.port == 0 {
            return Ok(MqttConfig {
                enabled: false,
                ..defaults
            });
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
