//! Declares and deletes exchanges and bindings. Routing is in [`crate::publish::route`].

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_exchanges::{Destination, Exchange, Link};
use mainstem_queues::operations::{Asker, topology};
use mainstem_queues::{Backend, QueueError, permissions};
use wire_amqp::{
    ExchangeBind, ExchangeBindOk, ExchangeDeclare, ExchangeDeclareOk, ExchangeDelete, ExchangeDeleteOk,
    ExchangeUnbind, ExchangeUnbindOk, Method, MethodId, QueueBind, QueueBindOk, QueueUnbind, QueueUnbindOk,
    ReplyCode, Table,
};

use crate::connection::{Connection, WithClient, say};
use crate::error::Refusal;
use crate::session::queue::{self, task};

/// Runs a change to exchanges or bindings, and sends `response` once every node routes by it.
fn change<W>(
    connection: &Connection,
    conn: &Rc<Conn>,
    (number, method): (u16, MethodId),
    work: impl FnOnce(Arc<Backend>, Asker) -> W,
    answer: Option<Method<'static>>,
) -> Result<(), Refusal>
where
    W: Future<Output = Result<(), Refusal>> + Send + 'static,
{
    let asker = queue::requester(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let work = work(store, asker);
    task(connection, (number, method), work, move |connection, conn, ()| {
        if let Some(answer) = answer {
            say(connection, conn, number, answer);
        }
        Ok(())
    })
}

fn check_not_default(exchange: &str) -> Result<(), Refusal> {
    match exchange {
        "" => Err(Refusal::new(
            ReplyCode::ACCESS_REFUSED,
            "operation not permitted on the default exchange",
        )),
        _ => Ok(()),
    }
}

pub(crate) fn declare(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    declare: &ExchangeDeclare<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    check_not_default(declare.exchange)?;
    let name: Box<str> = declare.exchange.into();
    let is_passive = declare.passive;
    let exchange = Exchange {
        durable: declare.durable,
        auto_delete: declare.auto_delete,
        internal: declare.internal,
        ..Exchange::new(declare.kind, &declare.arguments)
    };
    let work = async move |store: Arc<Backend>, asker: Asker| {
        let topology = topology(&store, asker.account()).await?;
        if topology.exchange(&name).is_ok_and(|known| known.auto_delete) {
            // Its last binding may belong to a queue that is being deleted.
            store.queues.departures.wait(asker.account(), None).await;
            self::topology(&store, asker.account()).await?;
        }
        let done = match is_passive {
            true => topology.exchange(&name).map(drop).map_err(QueueError::from),
            false => {
                store
                    .queues
                    .declare_exchange(&asker.principal, &name, &exchange)
                    .await
            }
        };
        done.map_err(|error| {
            let current = topology.exchange(&name).ok();
            differs(&error, &asker.vhost, (&exchange, current))
                .unwrap_or_else(|| asker.refusal(&error, &name).into())
        })
    };
    let answer = (!declare.no_wait).then_some(ExchangeDeclareOk {}.into());
    change(connection, conn, (number, method), work, answer)
}

pub(crate) fn delete(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    delete: &ExchangeDelete<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    check_not_default(delete.exchange)?;
    let (name, if_unused): (Box<str>, _) = (delete.exchange.into(), delete.if_unused);
    let work = async move |store: Arc<Backend>, asker: Asker| {
        let deleted = store
            .queues
            .delete_exchange(&asker.principal, &name, if_unused)
            .await;
        deleted.map_err(|error| asker.refusal(&error, &name).into())
    };
    let answer = (!delete.no_wait).then_some(ExchangeDeleteOk {}.into());
    change(connection, conn, (number, method), work, answer)
}

/// A binding to add or remove.
struct Wanted {
    source: Box<str>,
    destination: Box<str>,
    leads_to_exchange: bool,
    key: Box<[u8]>,
    arguments: Box<[u8]>,
    /// True to add the binding, false to remove it.
    is_made: bool,
}

/// Adds or removes a binding.
async fn change_binding(
    store: &Backend,
    asker: &Asker,
    link: Link<'_>,
    arguments: &Table<'_>,
    is_made: bool,
) -> Result<(), Refusal> {
    if let Destination::Queue(queue) = link.destination {
        let rule = if is_made {
            permissions::bind
        } else {
            permissions::unbind
        };
        asker.check(|who| rule(who, link))?;
        // It must exist to be bound, and not be exclusive to another connection.
        match asker.find(store, queue).await {
            Err(refusal) if !is_made && refusal.code == ReplyCode::NOT_FOUND => {}
            found => drop(found?),
        }
    }
    let changed = match is_made {
        true => store.queues.bind(&asker.principal, link, arguments).await,
        false => store.queues.unbind(&asker.principal, link, arguments).await,
    };
    changed.map_err(|error| asker.refusal(&error, link.source).into())
}

impl Wanted {
    fn run(
        self,
        connection: &Connection,
        conn: &Rc<Conn>,
        place: (u16, MethodId),
        answer: Option<Method<'static>>,
    ) -> Result<(), Refusal> {
        check_not_default(&self.source)?;
        if self.leads_to_exchange {
            check_not_default(&self.destination)?;
        }
        let work = move |store: Arc<Backend>, asker: Asker| async move {
            let destination = match self.leads_to_exchange {
                true => Destination::Exchange(&self.destination),
                false => Destination::Queue(&self.destination),
            };
            let link = Link {
                source: &self.source,
                destination,
                key: Some(&self.key),
            };
            let arguments = Table::new(&self.arguments).unwrap_or_default();
            change_binding(&store, &asker, link, &arguments, self.is_made).await
        };
        change(connection, conn, place, work, answer)
    }
}

/// The binding key. If both the queue name and the key are empty, it is the name of the last declared queue.
fn key_of(connection: &Connection, number: u16, queue: &str, key: &[u8]) -> Box<[u8]> {
    let last = || connection.with_client(|client| Some(client.channels.get(&number)?.last_queue.clone()));
    match (queue, key) {
        ("", b"") => last().flatten().unwrap_or_default().into_boxed_bytes(),
        _ => key.into(),
    }
}

pub(crate) fn bind_queue(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    bind: &QueueBind<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let wanted = Wanted {
        source: bind.exchange.into(),
        destination: queue::name_of(connection, number, bind.queue)?,
        leads_to_exchange: false,
        key: key_of(connection, number, bind.queue, bind.routing_key.as_bytes()),
        arguments: bind.arguments.as_bytes().into(),
        is_made: true,
    };
    let answer = (!bind.no_wait).then_some(QueueBindOk {}.into());
    wanted.run(connection, conn, (number, method), answer)
}

pub(crate) fn unbind_queue(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    unbind: &QueueUnbind<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let wanted = Wanted {
        source: unbind.exchange.into(),
        destination: queue::name_of(connection, number, unbind.queue)?,
        leads_to_exchange: false,
        key: key_of(connection, number, unbind.queue, unbind.routing_key.as_bytes()),
        arguments: unbind.arguments.as_bytes().into(),
        is_made: false,
    };
    wanted.run(connection, conn, (number, method), Some(QueueUnbindOk {}.into()))
}

pub(crate) fn bind_exchange(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    bind: &ExchangeBind<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let wanted = Wanted {
        source: bind.source.into(),
        destination: bind.destination.into(),
        leads_to_exchange: true,
        key: bind.routing_key.as_bytes().into(),
        arguments: bind.arguments.as_bytes().into(),
        is_made: true,
    };
    let answer = (!bind.no_wait).then_some(ExchangeBindOk {}.into());
    wanted.run(connection, conn, (number, method), answer)
}

pub(crate) fn unbind_exchange(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    unbind: &ExchangeUnbind<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let wanted = Wanted {
        source: unbind.source.into(),
        destination: unbind.destination.into(),
        leads_to_exchange: true,
        key: unbind.routing_key.as_bytes().into(),
        arguments: unbind.arguments.as_bytes().into(),
        is_made: false,
    };
    let answer = (!unbind.no_wait).then_some(ExchangeUnbindOk {}.into());
    wanted.run(connection, conn, (number, method), answer)
}

/// RabbitMQ's error for an invalid exchange type or an inequivalent redeclaration, if `error` is one.
fn differs(
    error: &QueueError,
    vhost: &str,
    (wanted, current): (&Exchange, Option<Exchange>),
) -> Option<Refusal> {
    let QueueError::Topology(refusal) = error else {
        return None;
    };
    let (name, what) = match refusal {
        mainstem_exchanges::Refusal::Kind(error) => {
            return Some(Refusal::precondition(format!("{error}: '{}'", wanted.kind)));
        }
        mainstem_exchanges::Refusal::Differs { name, what } => (name, *what),
        _ => return None,
    };
    let value = |of: &Exchange| match what {
        "type" => of.kind.to_string(),
        "durable" => of.durable.to_string(),
        "auto_delete" => of.auto_delete.to_string(),
        "internal" => of.internal.to_string(),
        "x-delayed-type" => of.delayed_kind().unwrap_or("none").to_owned(),
        _ => of.alternate().unwrap_or("none").to_owned(),
    };
    Some(Refusal::precondition(format!(
        "inequivalent arg '{what}' for exchange '{name}' in vhost '{vhost}': received '{}' but current is '{}'",
        value(wanted),
        value(&current?)
    )))
}
