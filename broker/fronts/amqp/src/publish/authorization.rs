//! Applies the account's payload limit, and formats the refusals of permission checks.

use mainstem_queues::operations::OperationError;
use mainstem_queues::permissions::Denied;

use crate::connection::{Connection, WithClient};
use crate::error::Refusal;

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
