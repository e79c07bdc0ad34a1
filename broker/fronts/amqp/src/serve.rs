//! The front's ports, and what a reload and a stop mean for its clients.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::auth::Authenticator;
use mainstem_front::accept::{close_all, gone, open_pairs};
use mainstem_front::ports::{Bound, OpenPorts, Ports};
use mainstem_front::serving::Served;
use wire_amqp::ReplyCode;

use crate::config::{AmqpConfig, DEFAULT_PORT, DEFAULT_TLS_PORT};
use crate::connection::{Local, WithClient};
use crate::error::CloseReason;
use crate::front::Front;
use crate::rights;
use crate::session::Session;

impl Served for Front {
    type Config = AmqpConfig;

    fn ports(config: &AmqpConfig) -> Option<Ports<'_>> {
        config.enabled.then_some(Ports {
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
        })
    }

    fn accept(self: &Arc<Self>, bound: Bound) -> OpenPorts {
        bound.open::<Session>(self)
    }

    async fn reload(&self, config: AmqpConfig, old: &Arc<Authenticator>) {
        self.configure(config);
        let old = Arc::clone(old);
        self.node.ask_all(move |_| reload_worker(&old)).await;
    }

    async fn end_clients(self: &Arc<Self>, timeout: Duration) {
        let why = "broker forced connection closure with reason 'shutdown'";
        close_all::<Session>(self, &CloseReason::told(ReplyCode::CONNECTION_FORCED, why)).await;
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
            pair.connection.close(CloseReason::told(
                ReplyCode::CONNECTION_FORCED,
                "user was deleted or its credentials changed",
            ));
        } else if let Some(now) = identity.user.as_deref().and_then(|user| auth.identity(user)) {
            pair.conn.set_permissions(now.permissions);
            rights::recheck(&pair.connection, &pair.conn);
        }
    }
    local.worker.invalidate_routes();
    local.worker.finish_batch();
}
