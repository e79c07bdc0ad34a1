//! The HTTP gateway to NATS, MQTT, AMQP and STOMP.
//!
//! Owns the URLs, and what HTTP lacks: subscriptions and transactions that outlive a request, leases, and idempotency keys. It
//! acts through the clients of `front-clients`, and must not know another frontend or repeat a protocol's rules.

mod api;
mod call;
mod consume;
mod error;
mod publish;
mod session;

use std::sync::Arc;

use axum::http::Method;
use axum::response::IntoResponse;
use front_clients::Clients;
use front_http_common::App;
use send_sync::SendSync;

use crate::error::Error;
use crate::session::registry::Registry;

#[derive(SendSync)]
struct Gateway {
    clients: Arc<Clients>,
    api: api::KnownQueryParams,
    subscriptions: Arc<Registry<consume::subscription::SubscriptionHandle>>,
    transactions: Arc<Registry<session::transaction::SharedTransaction>>,
}

impl Gateway {
    /// Returns this node's ID, or 0 if streams are disabled on it.
    fn node_id(&self) -> u64 {
        self.clients
            .streams
            .load()
            .as_ref()
            .map_or(0, |streams| streams.cluster().node_id())
    }
}

pub fn app(clients: Arc<Clients>) -> App {
    let (router, api) = api::routes();
    let gateway = Gateway {
        clients,
        api,
        subscriptions: Registry::new(),
        transactions: Registry::new(),
    };
    let mut app = App::new(router.with_state(Arc::new(gateway)), |rejection| {
        Error::from(rejection).into_response()
    });
    app.public_paths = &["/", api::OPENAPI_PATH];
    app.consumes_messages = |request| request.method() == Method::GET;
    app
}
