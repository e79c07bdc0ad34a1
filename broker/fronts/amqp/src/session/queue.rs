//! `queue.declare`, `queue.delete` and `queue.purge`.

use std::rc::Rc;
use std::sync::Arc;

use front_queues::amqp::declarations::queue_declaration;
use front_queues::amqp::presence;
use front_queues::publish::replies;
use mainstem_core::Conn;
use mainstem_queues::operations::{
    OperationError, QueueRequester, counts, declare_queue, delete_queue, purge_queue,
};
use mainstem_queues::{Counts, Lifetime, QueueDeclaration, owner_subject, permissions};
use wire_amqp::{
    MethodId, QueueDeclare, QueueDeclareOk, QueueDelete, QueueDeleteOk, QueuePurge, QueuePurgeOk, ReplyCode,
};

use crate::connection::dispatch;
use crate::connection::{Connection, WithClient, send_method};
use crate::consume::encoder::SubscriptionId;
use crate::error::Refusal;
use crate::session::channel;

/// Returns the identity (principal, virtual host and owner ID) with which this connection operates on queues and exchanges.
pub(crate) fn requester_of(connection: &Connection, conn: &Rc<Conn>) -> Result<QueueRequester, Refusal> {
    let requester = connection.with_client(|client| QueueRequester {
        principal: client.principal.clone(),
        vhost: client.vhost.clone(),
        owner: connection.local.front.owner(conn),
    });
    requester.ok_or_else(Refusal::not_open)
}

/// Runs `work` on the store's runtime while the connection is paused, then calls `then` with the result. An error closes the
/// channel or the connection, depending on its code.
pub(crate) fn run_task<T: Send + 'static>(
    connection: &Connection,
    (number, method): (u16, MethodId),
    work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    then: impl FnOnce(&Connection, &Rc<Conn>, T) -> Result<(), Refusal> + 'static,
) -> Result<(), Refusal> {
    dispatch::run_step(connection, work, move |connection, conn, result| {
        let lost = || {
            Err(Refusal::new(
                ReplyCode::INTERNAL_ERROR,
                "operation did not complete",
            ))
        };
        let result = result
            .unwrap_or_else(lost)
            .and_then(|result| then(connection, conn, result));
        result.or_else(|refusal| channel::refuse(connection, conn, number, refusal, method))
    })
}

/// Resolves a method's queue name. An empty one means the queue last declared on the channel.
pub(crate) fn resolve_queue_name(
    connection: &Connection,
    number: u16,
    name: &str,
) -> Result<Box<str>, Refusal> {
    if !name.is_empty() {
        return Ok(name.into());
    }
    let last = connection.with_client(|client| Some(client.channels.get(&number)?.last_queue.clone()));
    let last = last.flatten().filter(|last| !last.is_empty());
    last.ok_or_else(|| Refusal::new(ReplyCode::NOT_FOUND, "no previously declared queue"))
}

fn saturate_u32(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

pub(crate) fn declare(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    declare: &QueueDeclare<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let requester = requester_of(connection, conn)?;
    if declare.queue.starts_with(replies::PSEUDO_QUEUE) {
        if !replies::queue_exists(requester.principal.account(), declare.queue) {
            return Err(OperationError::queue_not_found(declare.queue, &requester.vhost).into());
        }
        if !declare.no_wait {
            send_method(
                connection,
                conn,
                number,
                QueueDeclareOk {
                    queue: declare.queue,
                    message_count: 0,
                    consumer_count: 1,
                },
            );
        }
        return Ok(());
    }
    let owner = requester.owner.clone();
    let declaration = if declare.passive {
        QueueDeclaration::named(&resolve_queue_name(connection, number, declare.queue)?)
    } else {
        let lifetime = Lifetime {
            is_transient: !declare.durable,
            is_auto_delete: declare.auto_delete,
            owner: declare.exclusive.then(|| owner.clone()),
        };
        queue_declaration(&requester, declare.queue, lifetime, &declare.arguments)?
    };
    let name = declaration.name.clone();
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let no_wait = declare.no_wait;
    let creates = declaration.create_if_missing;
    let work = async move {
        let stream = declare_queue(&requester, &store, &declaration).await?;
        let counts = counts(&store, &stream).await;
        counts.map_err(|error| {
            OperationError::from_queue_error(&error, &declaration.name, &requester.vhost).into()
        })
    };
    let is_exclusive = declare.exclusive && creates;
    if is_exclusive {
        // Announce the owner before creating the queue, so that the periodic cleanup of ownerless exclusive queues does not
        // delete it.
        let id = SubscriptionId::Owner.encode();
        presence::announce(&connection.local.worker, conn, &owner_subject(&owner), &id)?;
    }
    run_task(
        connection,
        (number, method),
        work,
        move |connection, conn, counts: Counts| {
            connection.with_client(|client| {
                if is_exclusive && let Some(store) = connection.local.front.store() {
                    client
                        .exclusive_queues
                        .insert(&store, &client.principal.account().name, &name);
                }
                if let Some(channel) = client.channels.get_mut(&number) {
                    channel.last_queue.clone_from(&name);
                }
            });
            let declared = QueueDeclareOk {
                queue: &name,
                message_count: saturate_u32(counts.ready),
                consumer_count: saturate_u32(counts.readers),
            };
            if !no_wait {
                send_method(connection, conn, number, declared);
            }
            Ok(())
        },
    )
}

pub(crate) fn delete(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    delete: &QueueDelete<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let name = resolve_queue_name(connection, number, delete.queue)?;
    let requester = requester_of(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let conditions = (delete.if_unused, delete.if_empty);
    let no_wait = delete.no_wait;
    let queue_name = name.clone();
    let work = async move { Ok(delete_queue(&requester, &store, &queue_name, conditions).await?) };
    run_task(
        connection,
        (number, method),
        work,
        move |connection, conn, ready| {
            connection.with_client(|client| client.exclusive_queues.remove(&name));
            let deleted = QueueDeleteOk {
                message_count: saturate_u32(ready),
            };
            if !no_wait {
                send_method(connection, conn, number, deleted);
            }
            Ok(())
        },
    )
}

pub(crate) fn purge(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    purge: &QueuePurge<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let name = resolve_queue_name(connection, number, purge.queue)?;
    let requester = requester_of(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    requester.check_permission(|principal| permissions::read_queue(principal, &name))?;
    let no_wait = purge.no_wait;
    let front = Arc::clone(&connection.local.front);
    let work = async move {
        let stream = requester.find(&store, &name).await?;
        front.state.recent_requeues.wait(&store, &stream).await;
        Ok(purge_queue(&requester, &store, &name).await?)
    };
    run_task(
        connection,
        (number, method),
        work,
        move |connection, conn, count| {
            let purged = QueuePurgeOk {
                message_count: saturate_u32(count),
            };
            if !no_wait {
                send_method(connection, conn, number, purged);
            }
            Ok(())
        },
    )
}
