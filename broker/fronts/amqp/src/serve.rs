//! The front's ports, and what a reload and a stop mean for its clients.

use std::sync::Arc;
use std::time::Duration;

use front_common::Pair;
use front_common::accept::{close_all, gone, open_pairs};
use front_common::embedded::{self, Embedded};
use front_common::ports::{Bound, OpenPorts, Ports};
use front_common::serving::Served;
use front_queues::consumers;
use mainstem_core::auth::AuthError;
use mainstem_net::Pipe;
use wire_amqp::ReplyCode;

use crate::config::{AmqpConfig, DEFAULT_PORT, DEFAULT_TLS_PORT};
use crate::connection::dispatch::Session;
use crate::connection::{Local, WithClient};
use crate::error::CloseReason;
use crate::front::Front;
use crate::publish::authorization;

/// Without and with WebSocket.
pub(crate) const CONNECTION_TYPES: [&str; 2] = ["AMQP"; 2];

pub(crate) fn ports(config: &AmqpConfig) -> Ports<'_> {
    Ports {
        protocol: "AMQP",
        host: config.host.as_deref(),
        port: config.port,
        default_port: match config.tls {
            Some(_) => DEFAULT_TLS_PORT,
            None => DEFAULT_PORT,
        },
        tls: config.tls.as_ref(),
        websocket: None,
        subprotocols: &[],
    }
}

impl Front {
    /// Connects a client in this process.
    pub fn connect_embedded(self: &Arc<Self>, client: Arc<Embedded>) -> Pipe {
        embedded::connect::<Session>(self, client)
    }
}

impl Served for Front {
    type Config = AmqpConfig;

    fn ports(config: &AmqpConfig) -> Option<Ports<'_>> {
        config.enabled.then(|| ports(config))
    }

    fn accept(self: &Arc<Self>, bound: Bound) -> OpenPorts {
        bound.open::<Session>(self)
    }

    async fn reload(&self, config: AmqpConfig) {
        self.config.store(Arc::new(config));
        self.node.ask_all(|_| reload_worker()).await;
    }

    async fn end_clients(self: &Arc<Self>, timeout: Duration) {
        let why = "broker forced connection closure with reason 'shutdown'";
        close_all::<Session>(self, &CloseReason::told(ReplyCode::CONNECTION_FORCED, why)).await;
        gone(&**self, timeout).await;
    }
}

fn reload_worker() {
    let Some(local) = Local::current() else { return };
    for pair in open_pairs::<Session>() {
        if let Err(why) = recheck(&pair) {
            // Nothing may be delivered while the connection closes.
            local.worker.unsubscribe_all(&pair.conn);
            pair.connection
                .close(CloseReason::told(ReplyCode::CONNECTION_FORCED, why));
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
    consumers::recheck(connection).map_err(|denied| authorization::refused(connection, &denied).text)
}
