//! Resolves queue names to streams, creating the queues if needed. Results are cached per connection.

use mainstem_core::Conn;
use mainstem_queues::{Arguments, Lifetime, QueueDeclaration, QueueError};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_stomp::Frame;

use crate::connection::dispatch::{Continuation, PendingTask};
use crate::connection::{Connection, WithClient};
use crate::error::Refusal;

/// Maximum number of cached queues per connection. A full cache is cleared.
const MAX_CACHED_QUEUES: usize = 1_024;

/// A boolean header. Python clients write `True` and `False`.
pub(crate) fn flag(frame: &Frame<'_>, name: &str) -> Option<bool> {
    match &*frame.headers.get(name)? {
        "true" | "True" => Some(true),
        "false" | "False" => Some(false),
        _ => None,
    }
}

/// The lifetime that a frame gives to a `/queue/` that it creates.
pub(crate) fn lifetime(frame: &Frame<'_>) -> Lifetime {
    Lifetime {
        is_transient: flag(frame, "durable") == Some(false),
        is_auto_delete: flag(frame, "auto-delete") == Some(true),
        owner: None,
    }
}

fn to_refusal(error: QueueError, frame: &Frame<'_>, declaration: &QueueDeclaration) -> Refusal {
    match error {
        QueueError::Streams(Error::StreamNotFound) => Refusal::NoQueue(declaration.name.to_string()),
        QueueError::Streams(Error::StreamNameInUse) => Refusal::OtherQueue(declaration.name.to_string()),
        QueueError::Streams(error) => Refusal::Streams(error),
        QueueError::Inequivalent(differs) => Refusal::Inequivalent(differs),
        QueueError::Denied(_) => {
            Refusal::Forbidden(frame.headers.get("destination").unwrap_or_default().into())
        }
        QueueError::InvalidForDefaultType(_) | QueueError::Topology(_) | QueueError::Disabled => {
            Refusal::session(error.to_string())
        }
    }
}

/// Refuses a forbidden SUBSCRIBE before it creates anything.
pub(crate) fn check_subscription(
    connection: &Connection,
    frame: &Frame<'_>,
    declaration: &QueueDeclaration,
) -> Result<(), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let checked =
        connection.with_client(|client| store.queues.check_subscription(&client.principal, declaration));
    checked
        .unwrap_or(Ok(()))
        .map_err(|error| to_refusal(error, frame, declaration))
}

/// Returns the stream of the queue that a SUBSCRIBE consumes, after checking permissions and exclusivity. `None`: a lookup is
/// pending, and the frame must be retried.
pub(crate) fn find_for_subscribe(
    connection: &Connection,
    conn: &Conn,
    frame: &Frame<'_>,
    mut declaration: QueueDeclaration,
) -> Result<Option<StreamRef>, Refusal> {
    check_subscription(connection, frame, &declaration)?;
    // A binding may still be refused, so its consumer is recorded afterwards.
    declaration.is_for_consumer = declaration.binding.is_none();
    if declaration.lifetime.owner.is_some() {
        connection.with_client(|client| client.exclusive_queues.insert(declaration.name.clone()));
    }
    let Some(stream) = find(connection, frame, declaration)? else {
        return Ok(None);
    };
    let store = connection.local.front.store();
    let owner = store.and_then(|store| store.queues.lifetime_of(&stream).owner);
    if owner.is_some_and(|owner| owner != connection.local.front.owner(conn)) {
        let reason = "is exclusive to another connection";
        return Err(Refusal::Destination(frame.require("destination")?.into(), reason));
    }
    Ok(Some(stream))
}

/// Returns a queue's stream. `None`: a lookup is pending, and the frame must be retried.
pub(crate) fn find(
    connection: &Connection,
    frame: &Frame<'_>,
    mut declaration: QueueDeclaration,
) -> Result<Option<StreamRef>, Refusal> {
    declaration.arguments = Arguments::from_headers(frame.headers.iter())?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let cached = connection.with_client(|client| match client.queues.get(&declaration) {
        // The queue may have been deleted since it was cached.
        Some(Ok(stream)) => store.streams.by_id(stream.id()).map(Ok),
        // Report a cached error only once, so that the next frame retries the lookup.
        Some(Err(_)) => client.queues.remove(&declaration),
        None => None,
    });
    if let Some(cached) = cached.flatten() {
        return cached
            .map(Some)
            .map_err(|error| to_refusal(error, frame, &declaration));
    }

    let Some(principal) = connection.with_client(|client| client.principal.clone()) else {
        return Ok(None);
    };
    connection.session.borrow_mut().pending_task = Some(PendingTask::new(async move {
        let runtime = store.runtime.clone();
        let cached = declaration.clone();
        let opening =
            runtime.spawn(async move { store.queues.resolve_queue(&principal, &declaration).await });
        let opened = opening.await.unwrap_or(Err(Error::NotAvailable.into()));
        let continuation: Continuation = Box::new(move |connection, _| {
            connection.with_client(|client| {
                if client.queues.len() >= MAX_CACHED_QUEUES {
                    client.queues.clear();
                }
                client.queues.insert(cached, opened);
            });
            Ok(())
        });
        continuation
    }));
    Ok(None)
}
