//! The front's ports, and what a reload and a stop mean for its clients.

use std::sync::Arc;
use std::time::Duration;

use front_common::Pair;
use front_common::accept::{close_all, gone, open_pairs};
use front_common::embedded::{self, Embedded};
use front_common::ports::{Bound, OpenPorts, Ports};
use front_common::serving::Served;
use mainstem_core::auth::AuthError;
use mainstem_net::Pipe;

use crate::config::{DEFAULT_PORT, StompConfig};
use crate::connection::dispatch::Session;
use crate::connection::{Local, WithClient};
use crate::consume::subscribe;
use crate::error::{CloseReason, Kind};
use crate::front::Front;

/// Without and with WebSocket.
pub(crate) const CONNECTION_TYPES: [&str; 2] = ["STOMP", "STOMP_WS"];

pub(crate) fn ports(config: &StompConfig) -> Ports<'_> {
    Ports {
        protocol: "STOMP",
        host: config.host.as_deref(),
        port: config.port,
        default_port: DEFAULT_PORT,
        tls: config.tls.as_ref(),
        websocket: config.websocket.as_ref(),
        subprotocols: &["v12.stomp", "v11.stomp", "v10.stomp"],
    }
}

impl Front {
    /// Connects a client in this process.
    pub fn connect_embedded(self: &Arc<Self>, client: Arc<Embedded>) -> Pipe {
        embedded::connect::<Session>(self, client)
    }
}

impl Served for Front {
    type Config = StompConfig;

    fn ports(config: &StompConfig) -> Option<Ports<'_>> {
        config.enabled.then(|| ports(config))
    }

    fn accept(self: &Arc<Self>, bound: Bound) -> OpenPorts {
        bound.open::<Session>(self)
    }

    async fn reload(&self, config: StompConfig) {
        self.config.store(Arc::new(config));
        self.node.ask_all(|_| reload_worker()).await;
    }

    async fn end_clients(self: &Arc<Self>, timeout: Duration) {
        let why = "server is shutting down: reconnect to another node";
        close_all::<Session>(self, &CloseReason::told(Kind::Stopping, why, None)).await;
        gone(&**self, timeout).await;
    }
}

fn reload_worker() {
    let Some(local) = Local::current() else { return };
    for pair in open_pairs::<Session>() {
        if let Err(why) = recheck(&pair) {
            // Nothing may be delivered while the connection closes.
            local.worker.unsubscribe_all(&pair.conn);
            pair.connection.close(CloseReason::refused(why));
        }
    }
    local.worker.invalidate_routes();
    local.worker.finish_batch();
}

fn recheck(Pair { connection, conn }: &Pair<Session>) -> Result<(), String> {
    let (local, config) = (&connection.local, connection.local.front.config.load());
    let endpoint = ports(&config).endpoint(CONNECTION_TYPES, &connection.facts);
    let renewed = connection.with_client(|client| {
        endpoint
            .recheck(&local.front.access, &mut client.principal)
            .map(|()| client.principal.clone())
    });
    match renewed {
        None => return Ok(()),
        Some(Ok(principal)) => local.worker.set_principal(conn, &principal),
        Some(Err(AuthError::Credentials)) => {
            return Err("user was deleted or its credentials changed".to_owned());
        }
        Some(Err(error)) => return Err(error.to_string()),
    }
    match subscribe::recheck(connection, conn) {
        true => Ok(()),
        false => Err("a subscription is no longer authorized".to_owned()),
    }
}
