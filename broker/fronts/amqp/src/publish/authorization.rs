//! Applies the shared [`permissions`] and the account's limits to publishes, and formats their refusals.

use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use mainstem_queues::operations::OperationError;
use mainstem_queues::permissions::{self, Denied};
use mainstem_queues::{subject_of, topics};

use crate::connection::{Connection, WithClient};
use crate::error::Refusal;
use crate::publish::Content;

pub(crate) fn check(
    connection: &Connection,
    rule: impl FnOnce(&Principal) -> Result<(), Denied>,
) -> Result<(), Refusal> {
    let decision = connection
        .with_client(|client| rule(&client.principal))
        .ok_or_else(Refusal::not_open)?;
    decision.map_err(|denied| denied_to_refusal(connection, &denied))
}

/// Checks the routing key, and those in `CC` and `BCC`.
pub(crate) fn check_publish(connection: &Connection, content: &Content) -> Result<(), Refusal> {
    if content.is_response {
        return Ok(());
    }
    check(connection, |principal| {
        content
            .keys()
            .try_for_each(|key| permissions::publish(principal, &content.exchange, key))
    })
}

/// Whether `allow_responses` permits the message. Consumes one of the allowed responses.
pub(crate) fn admit_response(conn: &Conn, content: &Content) -> bool {
    let subject = match &*content.exchange {
        "" => Some(subject_of(&String::from_utf8_lossy(&content.key)).into_bytes()),
        topics::EXCHANGE => topics::routed_subject(&content.key),
        _ => None,
    };
    conn.restricts_publish()
        && content.extra_routing_keys.is_empty()
        && subject.is_some_and(|subject| conn.admit_publish(&subject))
}

pub(crate) fn check_payload(connection: &Connection, bytes: usize) -> Result<(), Refusal> {
    let checked = connection
        .with_client(|client| client.principal.check_payload(bytes))
        .ok_or_else(Refusal::not_open)?;
    checked.map_err(|error| Refusal::precondition(error.to_string()))
}

pub(crate) fn denied_to_refusal(connection: &Connection, denied: &Denied) -> Refusal {
    connection
        .with_client(|client| OperationError::denied(denied, &client.vhost, &client.principal).into())
        .unwrap_or_else(Refusal::not_open)
}
