//! Callbacks through which the MQTT store reaches a worker's connections.

use std::sync::Arc;

use mainstem_core::account::AccountId;
use mainstem_mqtt_store::Connections;
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::outcomes::TicketOutcome;
use wire_mqtt::ReasonCode;

use crate::connection::{Local, dispatch};
use crate::consume::{feed, shared};
use crate::error::{CloseReason, HANDED_OVER};

/// The MQTT connections of the calling worker.
pub struct WorkerConnections;

impl Connections for WorkerConnections {
    fn dispatch_messages(&self, account: AccountId, messages: &[Arc<Message>], next: u64) {
        if let Some(local) = Local::current() {
            feed::deliver_on_worker(&local, account, messages, next);
        }
    }

    fn on_outcomes(&self, outcomes: &[TicketOutcome]) {
        if let Some(local) = Local::current() {
            dispatch::on_publish_outcomes(&local, outcomes);
            local.state.batch.borrow_mut().send();
            local.worker.finish_batch();
        }
    }

    fn close_for_takeover(&self, conn: u64) {
        if let Some(pair) = Local::current().and_then(|local| local.pair(conn)) {
            pair.connection.close(CloseReason::with_text(
                ReasonCode::SESSION_TAKEN_OVER,
                HANDED_OVER,
            ));
        }
    }

    fn refresh_shared_members(&self, reset_requests: bool) {
        if let Some(local) = Local::current() {
            shared::refresh_members(&local, reset_requests);
        }
    }
}
