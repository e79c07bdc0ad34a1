//! Declares and deletes exchanges and bindings. Routing is in [`front_queues::publish`].

use std::rc::Rc;
use std::sync::Arc;

use front_queues::amqp::declarations::{BindingChange, declare_exchange, delete_exchange};
use mainstem_core::Conn;
use mainstem_exchanges::Exchange;
use mainstem_queues::Backend;
use mainstem_queues::operations::{OperationError, QueueRequester};
use wire_amqp::{
    ExchangeBind, ExchangeBindOk, ExchangeDeclare, ExchangeDeclareOk, ExchangeDelete, ExchangeDeleteOk,
    ExchangeUnbind, ExchangeUnbindOk, Method, MethodId, QueueBind, QueueBindOk, QueueUnbind, QueueUnbindOk,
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
    W: Future<Output = Result<(), OperationError>> + Send + 'static,
{
    let requester = queue::requester_of(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let change = work(store, requester);
    let work = async move { Ok(change.await?) };
    run_task(connection, (number, method), work, move |connection, conn, ()| {
        if let Some(response) = response {
            send_method(connection, conn, number, response);
        }
        Ok(())
    })
}

pub(crate) fn declare(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    declare: &ExchangeDeclare<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let name: Box<str> = declare.exchange.into();
    let is_passive = declare.passive;
    let exchange = Exchange {
        durable: declare.durable,
        auto_delete: declare.auto_delete,
        internal: declare.internal,
        ..Exchange::new(declare.kind, &declare.arguments)
    };
    let work = async move |store: Arc<Backend>, requester: QueueRequester| {
        let exchange = (!is_passive).then_some(&exchange);
        declare_exchange(&requester, &store, &name, exchange).await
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
    let name: Box<str> = delete.exchange.into();
    let if_unused = delete.if_unused;
    let work = async move |store: Arc<Backend>, requester: QueueRequester| {
        delete_exchange(&requester, &store, &name, if_unused).await
    };
    let response = (!delete.no_wait).then_some(ExchangeDeleteOk {}.into());
    run_topology_change(connection, conn, (number, method), work, response)
}

fn change_binding(
    connection: &Connection,
    conn: &Rc<Conn>,
    origin: (u16, MethodId),
    change: BindingChange,
    response: Option<Method<'static>>,
) -> Result<(), Refusal> {
    let work =
        async move |store: Arc<Backend>, requester: QueueRequester| change.apply(&requester, &store).await;
    run_topology_change(connection, conn, origin, work, response)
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
    change_binding(connection, conn, (number, method), binding, response)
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
    change_binding(
        connection,
        conn,
        (number, method),
        binding,
        Some(QueueUnbindOk {}.into()),
    )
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
    change_binding(connection, conn, (number, method), binding, response)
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
    change_binding(connection, conn, (number, method), binding, response)
}
