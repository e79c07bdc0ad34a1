//! Exchanges, as declared by AMQP clients or operators. A SEND goes to the bound queues, and a SUBSCRIBE consumes a dedicated
//! queue that it binds.

use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use front_queues::publish::{self, RouteStatus};
use mainstem_core::Conn;
use mainstem_exchanges::{Refusal as Refused, Topology};
use mainstem_message::stomp::Header;
use mainstem_queues::{Backend, DELAY, Lifetime, QueueDeclaration, QueueError, owner_subject};
use mainstem_streams::error::Error;
use wire_amqp::{MAX_SHORT_STRING_BYTES, Properties, Table, Value};
use wire_stomp::Frame;

use crate::connection::dispatch::{Continuation, PendingTask};
use crate::connection::{Connection, WithClient};
use crate::consume::encoder::SubscriptionId;
use crate::error::{CloseReason, Kind, Refusal};
use crate::session::client::Client;
use crate::session::destination::Route;
use crate::session::queue;

/// The results of lookups for the frame that is being retried.
#[derive(Default)]
pub(crate) struct Lookups {
    /// The routing of the pending SEND so far.
    route: Option<Box<publish::Route>>,
    /// Whether the queue of the pending SUBSCRIBE is bound.
    is_bound: bool,
    /// Whether the pending frame's stream queue can be read on this node.
    pub(crate) is_readable: Option<bool>,
}

/// Routes a message to its queues and subject. `None`: a lookup is pending, and the frame must be retried.
pub(crate) fn route(
    connection: &Connection,
    frame: &Frame<'_>,
    address: &Route,
    headers: &[Header<'_>],
) -> Result<Option<publish::Route>, Refusal> {
    let Some(topology) = topology(connection, frame, &address.exchange)? else {
        return Ok(None);
    };
    let fields = headers
        .iter()
        .filter(|(name, _)| name.len() <= MAX_SHORT_STRING_BYTES);
    let fields = fields.map(|(name, value)| (&**name, Value::Text(value.as_bytes())));
    let mut table = Vec::new();
    let properties = Properties {
        headers: Some(Table::build(&mut table, fields)),
        ..Properties::default()
    };
    let refuse = |reason| Err(Refusal::Destination(address.to_string(), reason));
    if topology.is_internal(&address.exchange) {
        return refuse("refers to an internal exchange");
    }
    if topology.is_delayed(&address.exchange) && headers.iter().any(|(name, _)| name == DELAY) {
        return refuse("supports x-delay only from AMQP clients");
    }
    let mut route = match connection
        .with_client(|client| client.lookups.route.take())
        .flatten()
    {
        Some(route) => *route,
        None => {
            publish::Route::new((*address.exchange).into(), address.key.as_bytes().into()).without_delays()
        }
    };
    if route.advance(connection, &properties)? == RouteStatus::Done {
        return Ok(Some(route));
    }
    let (store, account) = store_and_account(connection)?;
    let work = async move { route.look_up(&store, &account).await.map(|()| Box::new(route)) };
    spawn_pending(connection, frame, work, |client, route| {
        client.lookups.route = Some(route)
    })?;
    Ok(None)
}

/// Subscribes the connection to its owner subject, which shows that the owner of its exclusive queues is still connected.
/// Returns the owner ID.
pub(crate) fn register_owner(connection: &Connection, conn: &Rc<Conn>) -> Result<Box<str>, Refusal> {
    let owner = connection.local.front.owner(conn);
    let id = SubscriptionId::Owner.write();
    if conn.subscription(&id).is_none() {
        // Subscribe before the queue is created, so that it is never mistaken for an orphan.
        let subject = owner_subject(&owner);
        let subscribed = connection
            .local
            .worker
            .subscribe_internal(conn, subject.as_bytes(), None, &id);
        subscribed.map_err(|error| {
            Refusal::session(format!("cannot create the subscription's queue: {error:?}"))
        })?;
    }
    Ok(owner)
}

/// Returns the declaration of a subscription's queue that is deleted when the connection closes.
pub(crate) fn temporary_queue(connection: &Connection, conn: &Rc<Conn>) -> Result<QueueDeclaration, Refusal> {
    let owner = register_owner(connection, conn)?;
    let number = connection.with_client(|client| client.readers.last_number());
    Ok(QueueDeclaration {
        name: format!("stomp-subscription-{owner}.{}", number.unwrap_or_default()).into(),
        create_if_missing: true,
        is_implicit: true,
        lifetime: Lifetime {
            is_transient: true,
            is_auto_delete: false,
            owner: Some(owner),
        },
        ..QueueDeclaration::default()
    })
}

/// Declares and binds a queue. `false`: that is still in progress, and the frame must be retried.
pub(crate) fn bind(
    connection: &Connection,
    conn: &Conn,
    frame: &Frame<'_>,
    (declaration, route): (&QueueDeclaration, &Route),
) -> Result<bool, Refusal> {
    queue::check_subscription(connection, frame, declaration)?;
    if topology(connection, frame, &route.exchange)?.is_none() {
        return Ok(false);
    }
    let Some(stream) = queue::find_for_subscribe(connection, conn, frame, declaration.clone())? else {
        return Ok(false);
    };
    if connection.with_client(|client| std::mem::take(&mut client.lookups.is_bound)) == Some(true) {
        return Ok(true);
    }
    let (store, _) = store_and_account(connection)?;
    let declaration = declaration.clone();
    let principal = connection
        .with_client(|client| client.principal.clone())
        .ok_or_else(Refusal::no_queues)?;
    let work = async move {
        store.queues.bind_subscription(&principal, &declaration).await?;
        store.queues.record_consumer(&stream).await;
        Ok::<_, QueueError>(())
    };
    spawn_pending(connection, frame, work, |client, ()| {
        client.lookups.is_bound = true
    })?;
    Ok(false)
}

/// Returns the account's topology, after checking that `exchange` exists. `None`: it is being loaded, and the frame must be
/// retried.
fn topology(
    connection: &Connection,
    frame: &Frame<'_>,
    exchange: &str,
) -> Result<Option<Arc<Topology>>, Refusal> {
    let cache = connection.with_client(|client| client.routes.topology.clone());
    if let Some(topology) = cache.flatten() {
        match topology.exchange(exchange) {
            Ok(_) => return Ok(Some(topology)),
            Err(Refused::Stale) => {}
            Err(refused) => return Err(refused.into()),
        }
    }
    let (store, account) = store_and_account(connection)?;
    let work = async move { store.queues.topology(&account).await };
    spawn_pending(connection, frame, work, |client, topology| {
        client.routes.topology = Some(topology)
    })?;
    Ok(None)
}

fn store_and_account(connection: &Connection) -> Result<(Arc<Backend>, Box<str>), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let account = connection.with_client(|client| client.principal.account().name.as_str().into());
    Ok((store, account.unwrap_or_default()))
}

/// Runs `work` on the streams runtime, passes its result to `on_done`, and then resumes frame processing. An error closes the
/// connection.
pub(crate) fn spawn_pending<T: Send + 'static, E: Display + From<Error> + Send + 'static>(
    connection: &Connection,
    frame: &Frame<'_>,
    work: impl Future<Output = Result<T, E>> + Send + 'static,
    on_done: impl FnOnce(&mut Client, T) + 'static,
) -> Result<(), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let task = store.runtime.spawn(work);
    let receipt = frame.receipt();
    let receipt = receipt.map(|receipt| (&*receipt).into());
    connection.session.borrow_mut().pending_task = Some(PendingTask::new(async move {
        let result = task.await.unwrap_or(Err(Error::NotAvailable.into()));
        let continuation: Continuation = Box::new(move |connection, _| {
            let result = result
                .map_err(|refused| CloseReason::with_error(Kind::Refused, refused.to_string(), receipt))?;
            connection.with_client(|client| on_done(client, result));
            Ok(())
        });
        continuation
    }));
    Ok(())
}
