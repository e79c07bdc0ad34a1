//! The AMQP part of the shared [`front_queues::Front`]: ports, further state, and close reasons for a reload or shutdown.

use std::rc::Rc;
use std::sync::atomic::AtomicU64;

use front_common::ports::Ports;
use front_queues::{Protocol, consumers};
use mainstem_core::Conn;
use mainstem_core::auth::Connected;
use mainstem_core::retry::LogThrottle;
use parking_lot::Mutex;
use wire_amqp::ReplyCode;

use crate::config::{AmqpConfig, DEFAULT_PORT, DEFAULT_TLS_PORT};
use crate::connection::Connection;
use crate::connection::dispatch::Session;
use crate::consume::get::RecentRequeues;
use crate::error::CloseReason;
use crate::publish::authorization;

pub type Front = front_queues::Front<Session>;

#[derive(Default)]
pub struct State {
    pub(crate) recent_requeues: RecentRequeues,
    pub(crate) channel_errors: AtomicU64,
    /// Messages that were not routed to any queue.
    pub(crate) unroutable: AtomicU64,
    /// Publishes without confirms that a destination may not have stored.
    pub(crate) unconfirmed_failures: AtomicU64,
    pub(crate) unconfirmed_log: Mutex<LogThrottle>,
}

impl Protocol for Session {
    type Config = AmqpConfig;
    type State = State;
    const CONNECTION_TYPES: [&'static str; 2] = ["AMQP"; 2];

    fn is_enabled(config: &AmqpConfig) -> bool {
        config.enabled
    }

    fn ports(config: &AmqpConfig) -> Ports<'_> {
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

    fn write_deadline_ms(config: &AmqpConfig) -> u64 {
        config.write_deadline_ms
    }

    fn connected(&mut self) -> Option<&mut Connected> {
        Some(&mut self.client.as_mut()?.principal)
    }

    fn reauthorize(connection: &Connection, _: &Rc<Conn>) -> Result<(), String> {
        consumers::recheck(connection)
            .map_err(|denied| authorization::denied_to_refusal(connection, &denied).text)
    }

    fn revoked_reason(text: String) -> CloseReason {
        CloseReason::exception(ReplyCode::CONNECTION_FORCED, text)
    }

    fn shutdown_reason() -> CloseReason {
        let text = "broker forced connection closure with reason 'shutdown'";
        CloseReason::exception(ReplyCode::CONNECTION_FORCED, text)
    }
}
