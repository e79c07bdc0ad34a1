//! Exchanges, as declared by AMQP clients or operators. A SEND goes to the bound queues, and a SUBSCRIBE consumes a dedicated
//! queue that it binds.

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_exchanges::{Message, Refusal as Refused, Topology};
use mainstem_message::stomp::Header;
use mainstem_queues::{Backend, DELAY, Life, QueueError, Wish, owner_subject, stream_of};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_amqp::{MAX_SHORT_BYTES, Properties, Table, Value};
use wire_stomp::Frame;

use crate::connection::dispatch::{Step, Then};
use crate::connection::{Connection, WithClient};
use crate::consume::encoder::Id;
use crate::error::{CloseReason, Kind, Refusal};

use crate::session::destination::Route;
use crate::session::queue;

/// A client's cached topology, and the results of lookups for the frame that is being retried.
#[derive(Default)]
pub(crate) struct Known {
    topology: Option<Arc<Topology>>,
    /// Set when the pending frame's preparation is done: a metadata refresh or format activation for SEND, or the binding for
    /// SUBSCRIBE.
    is_prepared: bool,
    /// Whether the pending frame's stream queue can be read on this node.
    pub(crate) is_readable: Option<bool>,
}

/// Returns the queues that a message routes to, and whether it reaches `amq.topic`. `None`: a lookup is pending, and the frame
/// must be retried.
pub(crate) fn route(
    connection: &Connection,
    frame: &Frame<'_>,
    route: &Route,
    headers: &[Header<'_>],
) -> Result<Option<(Vec<StreamRef>, bool)>, Refusal> {
    let (store, account) = parts(connection)?;
    let Some(topology) = topology(connection, frame, &route.exchange)? else {
        return Ok(None);
    };
    let refuse = |why| Err(Refusal::Destination(route.to_string(), why));
    if topology.is_internal(&route.exchange) {
        return refuse("refers to an internal exchange");
    }
    if topology.delays(&route.exchange) && headers.iter().any(|(name, _)| name == DELAY) {
        return refuse("supports x-delay only from AMQP clients");
    }
    let fields = headers.iter().filter(|(name, _)| name.len() <= MAX_SHORT_BYTES);
    let fields = fields.map(|(name, value)| (&**name, Value::Text(value.as_bytes())));
    let mut table = Vec::new();
    let message = Message {
        keys: &[route.key.as_bytes()],
        properties: &Properties {
            headers: Some(Table::build(&mut table, fields)),
            ..Properties::default()
        },
    };
    let (mut queues, mut lacks_some) = (Vec::new(), false);
    let reaches_topic = topology.route(&route.exchange, &message, |name| {
        match store.streams.find(&account, &stream_of(name)) {
            Ok(stream) => queues.push(stream),
            Err(_) => lacks_some = true,
        }
    });
    let reaches_topic = match reaches_topic {
        Err(Refused::Stale) => return self::route(connection, frame, route, headers),
        routed => routed?,
    };
    // Another node may have just created the missing queue.
    let looks_up = lacks_some && store.streams.is_clustered();
    // Storing a message once for several queues requires format 2, which is activated on first use.
    let steps_up = queues.len() > 1 && store.streams.try_level_2().is_none();
    if !take_prepared(connection) && (looks_up || steps_up) {
        let work = async move {
            if looks_up {
                store.streams.refresh().await?;
            }
            if steps_up {
                store.streams.level_2().await?;
            }
            Ok(())
        };
        step(connection, frame, work, |known, ()| known.is_prepared = true)?;
        return Ok(None);
    }
    Ok(Some((queues, reaches_topic)))
}

/// Announces the connection as an owner of exclusive queues.
pub(crate) fn own(connection: &Connection, conn: &Rc<Conn>) -> Result<Box<str>, Refusal> {
    let (owner, id) = (connection.local.front.owner(conn), Id::Owner.write());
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
pub(crate) fn temporary(connection: &Connection, conn: &Rc<Conn>) -> Result<Wish, Refusal> {
    let owner = own(connection, conn)?;
    let number = connection.with_client(|client| client.readers.last_number());
    Ok(Wish {
        name: format!("stomp-subscription-{owner}.{}", number.unwrap_or_default()).into(),
        is_made: true,
        is_implicit: true,
        life: Life {
            is_transient: true,
            is_auto_delete: false,
            owner: Some(owner),
        },
        ..Wish::default()
    })
}

/// Declares and binds a queue. `false`: that is still in progress, and the frame must be retried.
pub(crate) fn bind(
    connection: &Connection,
    conn: &Conn,
    frame: &Frame<'_>,
    (wish, route): (&Wish, &Route),
) -> Result<bool, Refusal> {
    queue::check_subscription(connection, frame, wish)?;
    if topology(connection, frame, &route.exchange)?.is_none() {
        return Ok(false);
    }
    if queue::readable(connection, conn, frame, wish.clone())?.is_none() {
        return Ok(false);
    }
    if take_prepared(connection) {
        return Ok(true);
    }
    let ((store, _), wish) = (parts(connection)?, wish.clone());
    let principal = connection
        .with_client(|client| client.principal.clone())
        .ok_or_else(Refusal::no_queues)?;
    let work = async move { store.queues.bind_subscription(&principal, &wish).await };
    step(connection, frame, work, |known, ()| known.is_prepared = true)?;
    Ok(false)
}

/// Returns the account's topology, after checking that `exchange` exists. `None`: it is being loaded, and the frame must be
/// retried.
fn topology(
    connection: &Connection,
    frame: &Frame<'_>,
    exchange: &str,
) -> Result<Option<Arc<Topology>>, Refusal> {
    let known = connection.with_client(|client| client.exchanges.topology.clone());
    if let Some(topology) = known.flatten() {
        match topology.exchange(exchange) {
            Ok(_) => return Ok(Some(topology)),
            Err(Refused::Stale) => {}
            Err(refused) => return Err(refused.into()),
        }
    }
    let (store, account) = parts(connection)?;
    let work = async move { store.queues.topology(&account).await };
    step(connection, frame, work, |known, topology| {
        known.topology = Some(topology)
    })?;
    Ok(None)
}

fn parts(connection: &Connection) -> Result<(Arc<Backend>, Box<str>), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let account = connection.with_client(|client| client.principal.account().name.as_str().into());
    Ok((store, account.unwrap_or_default()))
}

fn take_prepared(connection: &Connection) -> bool {
    let taken = connection.with_client(|client| std::mem::take(&mut client.exchanges.is_prepared));
    taken.unwrap_or_default()
}

/// Runs `work` on the streams runtime, passes its result to `on_done`, and then resumes frame processing. An error closes the
/// connection.
pub(crate) fn step<T: Send + 'static>(
    connection: &Connection,
    frame: &Frame<'_>,
    work: impl Future<Output = Result<T, QueueError>> + Send + 'static,
    note: impl FnOnce(&mut Known, T) + 'static,
) -> Result<(), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let (doing, receipt) = (store.runtime.spawn(work), frame.receipt());
    let receipt = receipt.map(|receipt| (&*receipt).into());
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let done = doing.await.unwrap_or(Err(Error::NotAvailable.into()));
        let then: Then = Box::new(move |connection, _| {
            let done =
                done.map_err(|refused| CloseReason::told(Kind::Refused, refused.to_string(), receipt))?;
            connection.with_client(|client| note(&mut client.exchanges, done));
            Ok(())
        });
        then
    }));
    Ok(())
}
