//! The AMQP part of the shared [`front_queues::Front`]: ports, and close reasons for a reload or shutdown.

use std::rc::Rc;

use front_common::ports::Ports;
use front_queues::amqp::{AmqpSession, State};
use front_queues::{Protocol, consumers};
use mainstem_core::Conn;
use mainstem_core::auth::Connected;
use wire_amqp::ReplyCode;

use crate::config::AmqpConfig;
use crate::connection::Connection;
use crate::connection::dispatch::Session;
use crate::error::CloseReason;
use crate::publish::authorization;

pub type Front = front_queues::Front<Session>;

impl AmqpSession for Session {}

impl Protocol for Session {
    type Config = AmqpConfig;
    type State = State;
    type OtherVersion = front_amqp10::ConnectionState;
    const CONNECTION_TYPES: [&'static str; 2] = ["AMQP"; 2];

    fn is_enabled(config: &AmqpConfig) -> bool {
        config.enabled
    }

    fn ports(config: &AmqpConfig) -> Ports<'_> {
        config.ports()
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
