//! Reports the failure of a publish on a channel without confirms or transactions.
//!
//! All such publishes of a channel share one operation ID. It is not registered as pending, and only failures reach the worker.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_streams::Error;

use crate::connection::{Connection, WithClient};
use crate::error::Refusal;
use crate::publish::BASIC_PUBLISH;
use crate::session::channel;

const ID_FLAG: u64 = 1 << 63;

/// Returns the operation ID for a channel. `unique` tells it from earlier channels with the same number.
pub(crate) fn operation_id(channel: u16, unique: u64) -> u64 {
    ID_FLAG | (unique << u16::BITS) | u64::from(channel)
}

pub(crate) fn is_unconfirmed(id: u64) -> bool {
    id & ID_FLAG != 0
}

/// Closes the channel of a publish that was refused or given up. As in RabbitMQ, a queue that was deleted, or that refuses it
/// because of its own length limit, closes no channel.
pub(crate) fn on_failure(connection: &Connection, conn: &Rc<Conn>, id: u64, error: &Error) {
    if matches!(error, Error::StoreFailed(_) | Error::StreamNotFound) {
        return;
    }
    let number = id as u16;
    connection.with_client(|client| {
        if client
            .channels
            .get(&number)
            .is_some_and(|channel| channel.unconfirmed_id == Some(id))
        {
            client.failed_channels.insert(number, error.clone());
        }
    });
    close_failed_channels(connection, conn);
}

/// Closes the channels whose publishes were given up, unless a method is in progress, which may still need its channel.
pub(crate) fn close_failed_channels(connection: &Connection, conn: &Rc<Conn>) {
    if connection.session.borrow().step.is_some() {
        return;
    }
    while let Some((number, error)) = connection
        .with_client(|client| client.failed_channels.pop_first())
        .flatten()
    {
        let refusal = Refusal::precondition(format!(
            "messages published on this channel may not have been stored: {error}"
        ));
        if let Err(reason) = channel::refuse(connection, conn, number, refusal, BASIC_PUBLISH) {
            connection.close(reason);
        }
    }
}
