//! `queue.declare`, `queue.delete` and `queue.purge`.

use std::rc::Rc;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstem_core::Conn;
use mainstem_queues::operations::{Asker, OperationError, counts, declare_queue, delete_queue, purge_queue};
use mainstem_queues::permissions;
use mainstem_queues::{Arguments, Counts, Life, Value, Wish, stream_of};
use wire_amqp::{
    MethodId, QueueDeclare, QueueDeclareOk, QueueDelete, QueueDeleteOk, QueuePurge, QueuePurgeOk, ReplyCode,
    Table,
};

use crate::connection::dispatch;
use crate::connection::{Connection, WithClient, say};
use crate::error::Refusal;
use crate::publish::replies;
use crate::session::client::Client;
use crate::session::{channel, presence};

/// Prefix of names that only the broker may assign.
const RESERVED: &str = "amq.";

/// The name of the client's account.
pub(crate) fn account(connection: &Connection) -> Box<str> {
    let account = connection.with_client(|client| client.principal.account().name.as_str().into());
    account.unwrap_or_default()
}

/// The connection's client, for operations on queues and exchanges.
pub(crate) fn requester(connection: &Connection, conn: &Rc<Conn>) -> Result<Asker, Refusal> {
    let asker = connection.with_client(|client| Asker {
        principal: client.principal.clone(),
        vhost: client.vhost.clone(),
        owner: connection.local.front.owner(conn),
    });
    asker.ok_or_else(Refusal::not_open)
}

/// Runs `work` on the store's runtime while the connection is paused, then calls `then` with the result. An error closes the
/// channel or the connection, depending on its code.
pub(crate) fn task<T: Send + 'static>(
    connection: &Connection,
    (number, method): (u16, MethodId),
    work: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    then: impl FnOnce(&Connection, &Rc<Conn>, T) -> Result<(), Refusal> + 'static,
) -> Result<(), Refusal> {
    dispatch::step(connection, work, move |connection, conn, done| {
        let lost = || {
            Err(Refusal::new(
                ReplyCode::INTERNAL_ERROR,
                "operation did not complete",
            ))
        };
        let done = done
            .unwrap_or_else(lost)
            .and_then(|done| then(connection, conn, done));
        done.or_else(|refusal| channel::refuse(connection, conn, number, refusal, method))
    })
}

/// Resolves a method's queue name. An empty one means the queue last declared on the channel.
pub(crate) fn name_of(connection: &Connection, number: u16, name: &str) -> Result<Box<str>, Refusal> {
    if !name.is_empty() {
        return Ok(name.into());
    }
    let last = connection.with_client(|client| Some(client.channels.get(&number)?.last_queue.clone()));
    let last = last.flatten().filter(|last| !last.is_empty());
    last.ok_or_else(|| Refusal::new(ReplyCode::NOT_FOUND, "no previously declared queue"))
}

fn new_name() -> String {
    let random: [u8; 16] = rand::random();
    format!("{RESERVED}gen-{}", URL_SAFE_NO_PAD.encode(random))
}

fn narrow(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

pub(crate) fn declare(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    declare: &QueueDeclare<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let asker = requester(connection, conn)?;
    if declare.queue.starts_with(replies::NAME) {
        if !replies::exists(asker.principal.account(), declare.queue) {
            return Err(OperationError::no_queue(declare.queue, &asker.vhost).into());
        }
        if !declare.no_wait {
            say(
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
    let arguments = if declare.passive {
        Arguments::default()
    } else {
        arguments(&declare.arguments)?
    };
    let owner = asker.owner.clone();
    let name: Box<str> = match declare.queue {
        "" if declare.passive => name_of(connection, number, "")?,
        "" => new_name().into(),
        name => name.into(),
    };
    if !declare.passive {
        if declare.queue.starts_with(RESERVED) {
            let text = format!("queue name '{name}' contains reserved prefix 'amq.*'");
            return Err(Refusal::new(ReplyCode::ACCESS_REFUSED, text));
        }
        let never = [
            ("non-durable", !declare.durable),
            ("exclusive-owner", declare.exclusive),
            ("auto-delete", declare.auto_delete),
        ];
        if let Some((what, _)) = never.iter().find(|(_, is)| *is && arguments.is_stream()) {
            let text = format!(
                "invalid property '{what}' for queue '{name}' in vhost '{}'",
                asker.vhost
            );
            return Err(Refusal::precondition(text));
        }
    }
    let life = Life {
        is_transient: !declare.durable,
        is_auto_delete: declare.auto_delete,
        owner: declare.exclusive.then(|| asker.owner.clone()),
    };
    let wish = Wish {
        name: name.clone(),
        is_made: !declare.passive,
        life,
        arguments: (!declare.passive).then_some(arguments),
        ..Wish::default()
    };
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let (no_wait, is_made) = (declare.no_wait, wish.is_made);
    let work = async move {
        let stream = declare_queue(&asker, &store, &wish).await?;
        let counts = counts(&store, &stream).await;
        counts.map_err(|error| OperationError::of_queue(&error, &wish.name, &asker.vhost).into())
    };
    let is_exclusive = declare.exclusive && is_made;
    if is_exclusive {
        // Announce the owner before creating the queue, so that a sweep does not take it for an orphan.
        presence::own(connection, conn, &owner)?;
    }
    task(
        connection,
        (number, method),
        work,
        move |connection, conn, counts: Counts| {
            connection.with_client(|client| {
                if is_exclusive && !client.exclusive.contains(&name) {
                    client.exclusive.push(name.clone());
                    forget_gone(connection, client);
                }
                if let Some(channel) = client.channels.get_mut(&number) {
                    channel.last_queue.clone_from(&name);
                }
            });
            let declared = QueueDeclareOk {
                queue: &name,
                message_count: narrow(counts.ready),
                consumer_count: narrow(counts.readers),
            };
            if !no_wait {
                say(connection, conn, number, declared);
            }
            Ok(())
        },
    )
}

/// Prunes the names of exclusive queues that were already auto-deleted or have expired. Runs only when the list is full, to
/// amortize the cost.
fn forget_gone(connection: &Connection, client: &mut Client) {
    let is_due = client.exclusive.len() == client.exclusive.capacity();
    if let Some(store) = connection.local.front.store().filter(|_| is_due) {
        let account = &client.principal.account().name;
        client
            .exclusive
            .retain(|name| store.streams.find(account, &stream_of(name)).is_ok());
    }
}

/// Extracts the known queue arguments. Others are ignored.
fn arguments(table: &Table<'_>) -> Result<Arguments, Refusal> {
    let of_queue = table
        .iter()
        .filter(|(name, _)| std::str::from_utf8(name.0).is_ok_and(Arguments::is_known));
    let given = of_queue.map(|(name, value)| {
        let value = match value {
            wire_amqp::Value::Bool(value) => Value::Boolean(value),
            value => match value.integer() {
                Some(integer) => Value::Integer(integer),
                None => Value::Text(value.text().unwrap_or_default().into()),
            },
        };
        (String::from_utf8_lossy(name.0).into_owned(), value)
    });
    Arguments::new(given).map_err(|error| Refusal::precondition(error.to_string()))
}

pub(crate) fn delete(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    delete: &QueueDelete<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let name = name_of(connection, number, delete.queue)?;
    let asker = requester(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let (only, no_wait) = ((delete.if_unused, delete.if_empty), delete.no_wait);
    let of_work = name.clone();
    let work = async move { Ok(delete_queue(&asker, &store, &of_work, only).await?) };
    task(
        connection,
        (number, method),
        work,
        move |connection, conn, ready| {
            connection.with_client(|client| client.exclusive.retain(|own| *own != name));
            let deleted = QueueDeleteOk {
                message_count: narrow(ready),
            };
            if !no_wait {
                say(connection, conn, number, deleted);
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
    let name = name_of(connection, number, purge.queue)?;
    let asker = requester(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    asker.check(|who| permissions::read_queue(who, &name))?;
    let no_wait = purge.no_wait;
    let front = Arc::clone(&connection.local.front);
    let work = async move {
        let stream = asker.find(&store, &name).await?;
        front.state.returning.wait(&store, &stream).await;
        Ok(purge_queue(&asker, &store, &name).await?)
    };
    task(
        connection,
        (number, method),
        work,
        move |connection, conn, count| {
            let purged = QueuePurgeOk {
                message_count: narrow(count),
            };
            if !no_wait {
                say(connection, conn, number, purged);
            }
            Ok(())
        },
    )
}
