//! The front's ports, and what a reload and a stop mean for its clients.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::auth::Authenticator;
use mainstem_front::accept::{close_all, gone, open_pairs};
use mainstem_front::ports::{Bound, OpenPorts, Ports};
use mainstem_front::serving::Served;

use crate::config::{DEFAULT_PORT, StompConfig};
use crate::connection::{Local, WithClient};
use crate::error::{CloseReason, Kind};
use crate::front::Front;
use crate::session::Session;
use crate::subscribe;

impl Served for Front {
    type Config = StompConfig;

    fn ports(config: &StompConfig) -> Option<Ports<'_>> {
        config.enabled.then_some(Ports {
            protocol: "STOMP",
            host: config.host.as_deref(),
            port: config.port,
            default_port: DEFAULT_PORT,
            tls: config.tls.as_ref(),
            websocket: config.websocket.as_ref(),
            subprotocols: &["v12.stomp", "v11.stomp", "v10.stomp"],
        })
    }

    fn accept(self: &Arc<Self>, bound: Bound) -> OpenPorts {
        bound.open::<Session>(self)
    }

    async fn reload(&self, config: StompConfig, old: &Arc<Authenticator>) {
        self.config.store(Arc::new(config));
        let old = Arc::clone(old);
        self.node.ask_all(move |_| reload_worker(&old)).await;
    }

    async fn end_clients(self: &Arc<Self>, timeout: Duration) {
        let why = "server is shutting down: reconnect to another node";
        close_all::<Session>(self, &CloseReason::told(Kind::Stopping, why, None)).await;
        gone(&**self, timeout).await;
    }
}

fn reload_worker(old: &Authenticator) {
    let Some(local) = Local::current() else { return };
    let auth = local.front.auth.load();
    for pair in open_pairs::<Session>() {
        let Some(identity) = pair.connection.with_client(|client| client.identity.clone()) else {
            continue;
        };
        if !auth.still_holds(&identity, old) {
            pair.connection.close(CloseReason::refused(
                "user was deleted or its credentials changed",
            ));
        } else if let Some(now) = identity.user.as_deref().and_then(|user| auth.identity(user)) {
            pair.conn.set_permissions(now.permissions);
            subscribe::recheck(&pair.connection, &pair.conn);
        }
    }
    local.worker.invalidate_routes();
    local.worker.finish_batch();
}
