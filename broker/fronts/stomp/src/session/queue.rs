//! Resolves queue names to streams, creating the queues if needed. Results are cached per connection.

use mainstem_core::Conn;
use mainstem_queues::{Arguments, Life, QueueError, Wish};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_stomp::Frame;

use crate::connection::dispatch::{Step, Then};
use crate::connection::{Connection, WithClient};
use crate::error::Refusal;

/// Maximum number of cached queues per connection. A full cache is cleared.
const MAX_KNOWN: usize = 1_024;

/// A boolean header. Python clients write `True` and `False`.
pub(crate) fn flag(frame: &Frame<'_>, name: &str) -> Option<bool> {
    match &*frame.headers.get(name)? {
        "true" | "True" => Some(true),
        "false" | "False" => Some(false),
        _ => None,
    }
}

/// The lifetime that a frame gives to a `/queue/` that it creates.
pub(crate) fn life(frame: &Frame<'_>) -> Life {
    Life {
        is_transient: flag(frame, "durable") == Some(false),
        is_auto_delete: flag(frame, "auto-delete") == Some(true),
        owner: None,
    }
}

fn refusal(error: QueueError, frame: &Frame<'_>, wish: &Wish) -> Refusal {
    match error {
        QueueError::Streams(Error::StreamNotFound) => Refusal::NoQueue(wish.name.to_string()),
        QueueError::Streams(Error::StreamNameInUse) => Refusal::OtherQueue(wish.name.to_string()),
        QueueError::Streams(error) => Refusal::Streams(error),
        QueueError::Inequivalent(differs) => Refusal::Inequivalent(differs),
        QueueError::Denied(_) => {
            Refusal::Forbidden(frame.headers.get("destination").unwrap_or_default().into())
        }
        QueueError::Topology(_) | QueueError::Disabled => Refusal::session(error.to_string()),
    }
}

/// Refuses a forbidden SUBSCRIBE before it creates anything.
pub(crate) fn check_subscription(
    connection: &Connection,
    frame: &Frame<'_>,
    wish: &Wish,
) -> Result<(), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let checked = connection.with_client(|client| store.queues.check_subscription(&client.principal, wish));
    checked
        .unwrap_or(Ok(()))
        .map_err(|error| refusal(error, frame, wish))
}

/// Returns the stream of the queue that a SUBSCRIBE consumes, after checking permissions and exclusivity. `None` as for
/// [`find`].
pub(crate) fn readable(
    connection: &Connection,
    conn: &Conn,
    frame: &Frame<'_>,
    wish: Wish,
) -> Result<Option<StreamRef>, Refusal> {
    check_subscription(connection, frame, &wish)?;
    if wish.life.owner.is_some() {
        connection.with_client(|client| client.exclusive.insert(wish.name.clone()));
    }
    let Some(stream) = find(connection, frame, wish)? else {
        return Ok(None);
    };
    let store = connection.local.front.store();
    let owner = store.and_then(|store| store.queues.life_of(&stream).owner);
    if owner.is_some_and(|owner| owner != connection.local.front.owner(conn)) {
        let why = "is exclusive to another connection";
        return Err(Refusal::Destination(frame.require("destination")?.into(), why));
    }
    Ok(Some(stream))
}

/// Returns a queue's stream. `None`: a lookup is pending, and the frame must be retried.
pub(crate) fn find(
    connection: &Connection,
    frame: &Frame<'_>,
    mut wish: Wish,
) -> Result<Option<StreamRef>, Refusal> {
    wish.arguments = Arguments::of_headers(frame.headers.iter())?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let known = connection.with_client(|client| match client.queues.get(&wish) {
        // The queue may have been deleted since it was cached.
        Some(Ok(stream)) => store.streams.by_id(stream.id()).map(Ok),
        // Report a cached error only once, so that the next frame retries the lookup.
        Some(Err(_)) => client.queues.remove(&wish),
        None => None,
    });
    if let Some(known) = known.flatten() {
        return known.map(Some).map_err(|error| refusal(error, frame, &wish));
    }

    let Some(principal) = connection.with_client(|client| client.principal.clone()) else {
        return Ok(None);
    };
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let (runtime, known) = (store.runtime.clone(), wish.clone());
        let opening = runtime.spawn(async move { store.queues.queue(&principal, &wish).await });
        let opened = opening.await.unwrap_or(Err(Error::NotAvailable.into()));
        let then: Then = Box::new(move |connection, _| {
            connection.with_client(|client| {
                if client.queues.len() >= MAX_KNOWN {
                    client.queues.clear();
                }
                client.queues.insert(known, opened);
            });
            Ok(())
        });
        then
    }));
    Ok(None)
}
