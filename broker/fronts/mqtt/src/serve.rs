//! The frontend's listeners, and the handling of reloads and shutdown.

use std::sync::Arc;
use std::time::Duration;

use front_common::accept::{close_all, open_pairs, wait_until_closed};
use front_common::embedded::{self, Embedded};
use front_common::ports::{BoundPorts, OpenPorts, Ports};
use front_common::serving::FrontLifecycle;
use mainstem_auth::Affected;
use mainstem_net::Pipe;
use wire_mqtt::ReasonCode;

use crate::config::{DEFAULT_PORT, MqttConfig};
use crate::connection::Local;
use crate::connection::authentication;
use crate::connection::dispatch::Session;
use crate::error::CloseReason;
use crate::front::Front;

/// Accepted WebSocket subprotocols. MQTT 3.1 clients use the second.
const SUBPROTOCOLS: &[&str] = &["mqtt", "mqttv3.1"];

pub(crate) fn ports(config: &MqttConfig) -> Ports<'_> {
    Ports {
        protocol: "MQTT",
        host: config.host.as_deref(),
        port: config.port,
        default_port: DEFAULT_PORT,
        tls: config.tls.as_ref(),
        websocket: config.websocket.as_ref(),
        subprotocols: SUBPROTOCOLS,
    }
}

impl Front {
    /// Connects a client in this process.
    pub fn connect_embedded(self: &Arc<Self>, client: Arc<Embedded>) -> Pipe {
        embedded::connect::<Session>(self, client)
    }
}

impl FrontLifecycle for Front {
    type Config = MqttConfig;

    fn ports(config: &MqttConfig) -> Option<Ports<'_>> {
        config.enabled.then_some(ports(config))
    }

    fn accept(self: &Arc<Self>, bound: BoundPorts) -> OpenPorts {
        bound.open::<Session>(self)
    }

    async fn reload(&self, config: MqttConfig) {
        self.configure(config);
        self.recheck(Arc::new(Affected::everyone())).await;
    }

    async fn recheck(&self, affected: Arc<Affected>) {
        self.node.query_workers(move |_| recheck_worker(&affected)).await;
    }

    async fn disconnect_clients(self: &Arc<Self>, timeout: Duration) {
        let reason = CloseReason::code(ReasonCode::SERVER_SHUTTING_DOWN);
        close_all::<Session>(self, &reason).await;
        wait_until_closed(&**self, timeout).await;
    }
}

fn recheck_worker(affected: &Affected) {
    let Some(local) = Local::current() else { return };
    for pair in open_pairs::<Session>() {
        let is_affected = pair
            .connection
            .session
            .borrow()
            .connected
            .as_ref()
            .is_none_or(|connected| affected.includes(connected));
        if is_affected && let Err(reason) = authentication::recheck(&pair.connection, &pair.conn) {
            pair.connection.close(reason);
        }
    }
    local.state.batch.borrow_mut().send();
    local.worker.invalidate_routes();
    local.worker.finish_batch();
}
