//! Queues by their names: what stands behind each is looked up once for a connection, or made.

use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_queues::{Arguments, QueueError, Wish, subject_of};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_stomp::Frame;

use crate::connection::{Connection, WithClient};
use crate::error::Refusal;
use crate::exchanges;
use crate::session::{Step, Then};

/// Queues that a connection remembers; those beyond are looked up again.
const MAX_KNOWN: usize = 1_024;

/// What the headers of a frame tell the queue that it makes; `None`: nothing. Who has it send messages elsewhere has to have the right
/// to read the one, and to send there.
pub(crate) fn arguments(conn: &Conn, frame: &Frame<'_>, queue: &str) -> Result<Option<Arguments>, Refusal> {
    let arguments = Arguments::of_headers(frame.headers.iter())?;
    if let Some(letters_to) = arguments.as_ref().and_then(Arguments::letters_to) {
        let subject = subject_of(queue);
        let rights = conn.permissions();
        let may_read = rights.is_none_or(|rights| rights.may_subscribe(subject.as_bytes(), None));
        if !may_read || !conn.may_publish(letters_to.as_bytes()) {
            return Err(Refusal::Forbidden(letters_to));
        }
    }
    Ok(arguments)
}

/// The stream of a queue that a SUBSCRIBE reads. `None`: as with [`find`].
pub(crate) fn readable(
    connection: &Connection,
    conn: &Conn,
    frame: &Frame<'_>,
    mut wish: Wish,
) -> Result<Option<StreamRef>, Refusal> {
    wish.arguments = arguments(conn, frame, &wish.name)?;
    let Some(stream) = find(connection, wish)? else {
        return Ok(None);
    };
    let store = connection.local.front.store();
    let owner = store.and_then(|store| store.queues.life_of(&stream).owner);
    if owner.is_some_and(|owner| owner != exchanges::owner(connection, conn)) {
        let why = "is exclusive to another connection";
        return Err(Refusal::Destination(frame.require("destination")?.into(), why));
    }
    Ok(Some(stream))
}

/// The stream of a queue. `None`: it is being looked up, and the frame has to wait.
pub(crate) fn find(connection: &Connection, wish: Wish) -> Result<Option<StreamRef>, Refusal> {
    let known = connection.with_client(|client| match client.queues.get(&wish) {
        Some(Ok(stream)) => Some(Ok(stream.clone())),
        // The next frame may have better luck.
        Some(Err(_)) => client.queues.remove(&wish),
        None => None,
    });
    match known.flatten() {
        Some(Ok(stream)) => return Ok(Some(stream)),
        Some(Err(QueueError::Streams(error))) => {
            return Err(match error {
                Error::StreamNotFound => Refusal::NoQueue(wish.name.into()),
                Error::StreamNameInUse => Refusal::OtherQueue(wish.name.into()),
                error => Refusal::Streams(error),
            });
        }
        Some(Err(QueueError::Inequivalent(differs))) => return Err(Refusal::Inequivalent(differs)),
        None => {}
    }
    let Some(store) = connection.local.front.store() else {
        return Err(Refusal::no_queues());
    };
    let account = connection.with_client(|client| Arc::clone(&client.identity.account));
    let Some(account) = account else { return Ok(None) };
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let (runtime, known) = (store.runtime.clone(), wish.clone());
        let opening = runtime.spawn(async move { store.queues.queue(&account.name, &wish).await });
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
