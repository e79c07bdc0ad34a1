//! The front's ports, and what a reload and a stop mean for its clients.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::auth::Authenticator;
use mainstem_front::accept::{close_all, gone, open_pairs};
use mainstem_front::ports::{Bound, OpenPorts, Ports};
use mainstem_front::serving::Served;
use wire_mqtt::ReasonCode;

use crate::config::{DEFAULT_PORT, MqttConfig};
use crate::connection::{Local, WithClient};
use crate::error::CloseReason;
use crate::front::Front;
use crate::hello::permissions;
use crate::inside::is_inside;
use crate::session::Session;

/// What browsers have to be told; the second by clients of MQTT 3.1.
const SUBPROTOCOLS: &[&str] = &["mqtt", "mqttv3.1"];

impl Served for Front {
    type Config = MqttConfig;

    fn ports(config: &MqttConfig) -> Option<Ports<'_>> {
        config.enabled.then_some(Ports {
            protocol: "MQTT",
            host: config.host.as_deref(),
            port: config.port,
            default_port: DEFAULT_PORT,
            tls: config.tls.as_ref(),
            websocket: config.websocket.as_ref(),
            subprotocols: SUBPROTOCOLS,
        })
    }

    fn accept(self: &Arc<Self>, bound: Bound) -> OpenPorts {
        bound.open::<Session>(self)
    }

    async fn reload(&self, config: MqttConfig, old: &Arc<Authenticator>) {
        self.configure(config);
        let old = Arc::clone(old);
        self.node.ask_all(move |_| reload_worker(&old)).await;
    }

    async fn end_clients(self: &Arc<Self>, timeout: Duration) {
        let reason = CloseReason::code(ReasonCode::SERVER_SHUTTING_DOWN);
        close_all::<Session>(self, &reason).await;
        gone(&**self, timeout).await;
    }
}

fn reload_worker(old: &Authenticator) {
    let Some(local) = Local::current() else { return };
    let auth = local.front.auth.load();
    for pair in open_pairs::<Session>() {
        let known = pair
            .connection
            .with_client(|client| (client.identity.clone(), client.id.clone()));
        let Some((identity, id)) = known.filter(|_| !is_inside(&pair.connection)) else {
            continue;
        };
        if !auth.still_holds(&identity, old) {
            pair.connection
                .close(CloseReason::code(ReasonCode::NOT_AUTHORIZED));
        } else if let Some(now) = identity.user.as_deref().and_then(|user| auth.identity(user)) {
            pair.conn.set_permissions(permissions(&auth, &now, &id));
            crate::subscribe::recheck(&pair.connection, &pair.conn);
        }
    }
    local.worker.invalidate_routes();
    local.worker.finish_batch();
}
