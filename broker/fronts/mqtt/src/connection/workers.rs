//! The store's calls to the connections of a worker.

use std::sync::Arc;

use mainstem_core::account::AccountId;
use mainstem_mqtt_store::Connections;
use mainstem_mqtt_store::message::Message;
use mainstem_mqtt_store::outcomes::Told;
use wire_mqtt::ReasonCode;

use crate::connection::{Local, dispatch};
use crate::consume::{feed, shared};
use crate::error::{CloseReason, HANDED_OVER};

/// The MQTT connections of the calling worker.
pub struct WorkerConnections;

impl Connections for WorkerConnections {
    fn hand_out(&self, account: AccountId, messages: &[Arc<Message>], next: u64) {
        if let Some(local) = Local::current() {
            feed::hand_out(&local, account, messages, next);
        }
    }

    fn told(&self, told: &[Told]) {
        if let Some(local) = Local::current() {
            dispatch::told(&local, told);
            local.own.batch.borrow_mut().send();
            local.worker.finish_batch();
        }
    }

    fn hand_over(&self, conn: u64) {
        if let Some(pair) = Local::current().and_then(|local| local.pair(conn)) {
            pair.connection
                .close(CloseReason::told(ReasonCode::SESSION_TAKEN_OVER, HANDED_OVER));
        }
    }

    fn tend(&self, is_new: bool) {
        if let Some(local) = Local::current() {
            shared::tend(&local, is_new);
        }
    }
}
