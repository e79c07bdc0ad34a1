//! Declares and deletes exchanges and bindings. Routing is in [`front_queues::publish`].

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_exchanges::{Destination, Exchange, Link};
use mainstem_queues::operations::{QueueRequester, topology};
use mainstem_queues::{Backend, QueueError, permissions};
use wire_amqp::{
    ExchangeBind, ExchangeBindOk, ExchangeDeclare, ExchangeDeclareOk, ExchangeDelete, ExchangeDeleteOk,
    ExchangeUnbind, ExchangeUnbindOk, Method, MethodId, QueueBind, QueueBindOk, QueueUnbind, QueueUnbindOk,
    ReplyCode, Table,
};

use crate::connection::{Connection, WithClient, send_method};
use crate::error::Refusal;
use crate::session::queue::{self, run_task};

/// Runs a change to exchanges or bindings, and sends `response` once every node routes by it.
fn run_topology_change<W>(
    connection: &Connection,
    conn: &Rc<Conn>,
    (number, method): (u16, MethodId),
    work: impl FnOnce(Arc<Backend>, QueueRequester) -> W,
    response: Option<Method<'static>>,
) -> Result<(), Refusal>
where
    W: Future<Output = Result<(), Refusal>> + Send + 'static,
{
    let requester = queue::requester_of(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let work = work(store, requester);
    run_task(connection, (number, method), work, move |connection, conn, ()| {
        if let Some(response) = response {
            send_method(connection, conn, number, response);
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
    let work = async move |store: Arc<Backend>, requester: QueueRequester| {
        let topology = topology(&store, requester.account()).await?;
        if topology.exchange(&name).is_ok_and(|known| known.auto_delete) {
            // Its last binding may belong to a queue that is being deleted.
            store
                .queues
                .pending_deletions
                .wait(requester.account(), None)
                .await;
            self::topology(&store, requester.account()).await?;
        }
        let result = if is_passive {
            topology.exchange(&name).map(drop).map_err(QueueError::from)
        } else {
            store
                .queues
                .declare_exchange(&requester.principal, &name, &exchange)
                .await
        };
        result.map_err(|error| {
            let current = topology.exchange(&name).ok();
            declaration_error(&error, &requester.vhost, (&exchange, current))
                .unwrap_or_else(|| requester.to_operation_error(&error, &name).into())
        })
    };
    let response = (!declare.no_wait).then_some(ExchangeDeclareOk {}.into());
    run_topology_change(connection, conn, (number, method), work, response)
}

pub(crate) fn delete(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    delete: &ExchangeDelete<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    check_not_default(delete.exchange)?;
    let name: Box<str> = delete.exchange.into();
    let if_unused = delete.if_unused;
    let work = async move |store: Arc<Backend>, requester: QueueRequester| {
        let deleted = store
            .queues
            .delete_exchange(&requester.principal, &name, if_unused)
            .await;
        deleted.map_err(|error| requester.to_operation_error(&error, &name).into())
    };
    let response = (!delete.no_wait).then_some(ExchangeDeleteOk {}.into());
    run_topology_change(connection, conn, (number, method), work, response)
}

/// A binding to add or remove.
struct BindingChange {
    source: Box<str>,
    destination: Box<str>,
    leads_to_exchange: bool,
    key: Box<[u8]>,
    arguments: Box<[u8]>,
    /// True to add the binding, false to remove it.
    is_bind: bool,
}

/// Adds or removes a binding.
async fn change_binding(
    store: &Backend,
    requester: &QueueRequester,
    link: Link<'_>,
    arguments: &Table<'_>,
    is_bind: bool,
) -> Result<(), Refusal> {
    if let Destination::Queue(queue) = link.destination {
        let rule = if is_bind {
            permissions::bind
        } else {
            permissions::unbind
        };
        requester.check_permission(|principal| rule(principal, link))?;
        // The queue must exist to be bound, and must not be exclusive to another connection.
        match requester.find(store, queue).await {
            Err(refusal) if !is_bind && refusal.code == ReplyCode::NOT_FOUND => {}
            found => drop(found?),
        }
    }
    let changed = if is_bind {
        store.queues.bind(&requester.principal, link, arguments).await
    } else {
        store.queues.unbind(&requester.principal, link, arguments).await
    };
    changed.map_err(|error| requester.to_operation_error(&error, link.source).into())
}

impl BindingChange {
    fn run(
        self,
        connection: &Connection,
        conn: &Rc<Conn>,
        origin: (u16, MethodId),
        response: Option<Method<'static>>,
    ) -> Result<(), Refusal> {
        check_not_default(&self.source)?;
        if self.leads_to_exchange {
            check_not_default(&self.destination)?;
        }
        let work = move |store: Arc<Backend>, requester: QueueRequester| async move {
            let destination = if self.leads_to_exchange {
                Destination::Exchange(&self.destination)
            } else {
                Destination::Queue(&self.destination)
            };
            let link = Link {
                source: &self.source,
                destination,
                key: Some(&self.key),
            };
            let arguments = Table::new(&self.arguments).unwrap_or_default();
            change_binding(&store, &requester, link, &arguments, self.is_bind).await
        };
        run_topology_change(connection, conn, origin, work, response)
    }
}

/// The binding key. If both the queue name and the key are empty, it is the name of the last declared queue.
fn binding_key(connection: &Connection, number: u16, queue: &str, key: &[u8]) -> Box<[u8]> {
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
    let binding = BindingChange {
        source: bind.exchange.into(),
        destination: queue::resolve_queue_name(connection, number, bind.queue)?,
        leads_to_exchange: false,
        key: binding_key(connection, number, bind.queue, bind.routing_key.as_bytes()),
        arguments: bind.arguments.as_bytes().into(),
        is_bind: true,
    };
    let response = (!bind.no_wait).then_some(QueueBindOk {}.into());
    binding.run(connection, conn, (number, method), response)
}

pub(crate) fn unbind_queue(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    unbind: &QueueUnbind<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let binding = BindingChange {
        source: unbind.exchange.into(),
        destination: queue::resolve_queue_name(connection, number, unbind.queue)?,
        leads_to_exchange: false,
        key: binding_key(connection, number, unbind.queue, unbind.routing_key.as_bytes()),
        arguments: unbind.arguments.as_bytes().into(),
        is_bind: false,
    };
    binding.run(connection, conn, (number, method), Some(QueueUnbindOk {}.into()))
}

pub(crate) fn bind_exchange(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    bind: &ExchangeBind<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let binding = BindingChange {
        source: bind.source.into(),
        destination: bind.destination.into(),
        leads_to_exchange: true,
        key: bind.routing_key.as_bytes().into(),
        arguments: bind.arguments.as_bytes().into(),
        is_bind: true,
    };
    let response = (!bind.no_wait).then_some(ExchangeBindOk {}.into());
    binding.run(connection, conn, (number, method), response)
}

pub(crate) fn unbind_exchange(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    unbind: &ExchangeUnbind<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let binding = BindingChange {
        source: unbind.source.into(),
        destination: unbind.destination.into(),
        leads_to_exchange: true,
        key: unbind.routing_key.as_bytes().into(),
        arguments: unbind.arguments.as_bytes().into(),
        is_bind: false,
    };
    let response = (!unbind.no_wait).then_some(ExchangeUnbindOk {}.into());
    binding.run(connection, conn, (number, method), response)
}

/// RabbitMQ's error for an invalid exchange type or an inequivalent redeclaration, if `error` is one.
fn declaration_error(
    error: &QueueError,
    vhost: &str,
    (declared, current): (&Exchange, Option<Exchange>),
) -> Option<Refusal> {
    let QueueError::Topology(refusal) = error else {
        return None;
    };
    let (name, argument) = match refusal {
        mainstem_exchanges::Refusal::Kind(error) => {
            return Some(Refusal::precondition(format!("{error}: '{}'", declared.kind)));
        }
        mainstem_exchanges::Refusal::Inequivalent { name, what: argument } => (name, *argument),
        _ => return None,
    };
    let value = |exchange: &Exchange| match argument {
        "type" => exchange.kind.to_string(),
        "durable" => exchange.durable.to_string(),
        "auto_delete" => exchange.auto_delete.to_string(),
        "internal" => exchange.internal.to_string(),
        "x-delayed-type" => exchange.delayed_kind().unwrap_or("none").to_owned(),
        _ => exchange.alternate().unwrap_or("none").to_owned(),
    };
    Some(Refusal::precondition(format!(
        "inequivalent arg '{argument}' for exchange '{name}' in vhost '{vhost}': received '{}' but current is '{}'",
        value(declared),
        value(&current?)
    )))
}
