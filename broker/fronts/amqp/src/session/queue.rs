//! `queue.declare` and what else is done with whole queues.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use mainstem_queues::permissions::{self, Denied};
use mainstem_queues::{
    Arguments, Backend, Counts, Inequivalent, Life, QueueError, Value, Wish, is_owner_there, stream_of,
};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_amqp::{
    MethodId, QueueDeclare, QueueDeclareOk, QueueDelete, QueueDeleteOk, QueuePurge, QueuePurgeOk, ReplyCode,
    Table,
};

use crate::connection::dispatch;
use crate::connection::{Connection, WithClient, say};
use crate::error::Refusal;
use crate::publish::replies;
use crate::session::client::Client;
use crate::session::{channel, exchanges, presence};

/// Names that are the broker's to give.
const RESERVED: &str = "amq.";

/// How often it is looked whether a queue is still there whose connection has ended.
const LOOKS: usize = 40;
const PAUSE: Duration = Duration::from_millis(25);

/// The account of the client.
pub(crate) fn account(connection: &Connection) -> Box<str> {
    let account = connection.with_client(|client| client.principal.account().name.as_str().into());
    account.unwrap_or_default()
}

/// Who asks for a queue.
#[derive(Clone)]
pub struct Asker {
    pub(crate) principal: Principal,
    pub(crate) vhost: Box<str>,
    /// What the client's exclusive queues are marked with.
    pub(crate) owner: Box<str>,
}

impl Asker {
    /// An operator owns no exclusive queue.
    pub fn operator(principal: &Principal) -> Self {
        Self {
            principal: principal.clone(),
            vhost: "/".into(),
            owner: "".into(),
        }
    }

    pub(crate) fn of(connection: &Connection, conn: &Rc<Conn>) -> Result<Self, Refusal> {
        let asker = connection.with_client(|client| Self {
            principal: client.principal.clone(),
            vhost: client.vhost.clone(),
            owner: presence::owner(connection, conn),
        });
        asker.ok_or_else(Refusal::not_open)
    }

    pub(crate) fn account(&self) -> &str {
        &self.principal.account().name
    }

    /// Applies a rule early: as in RabbitMQ, a missing permission is reported before a missing queue.
    pub(crate) fn check(&self, rule: impl FnOnce(&Principal) -> Result<(), Denied>) -> Result<(), Refusal> {
        rule(&self.principal).map_err(|denied| Refusal::denied(&denied, &self.vhost, &self.principal))
    }

    /// The reply to a failed operation on `name`.
    pub(crate) fn refusal(&self, error: &QueueError, name: &str) -> Refusal {
        match error {
            QueueError::Streams(error) => Refusal::of_queue(error, name, &self.vhost),
            QueueError::Inequivalent(differs) => inequivalent(differs, &self.vhost),
            QueueError::Denied(denied) => Refusal::denied(denied, &self.vhost, &self.principal),
            QueueError::Topology(refusal) => exchanges::refused(refusal, &self.vhost),
            QueueError::Disabled => Refusal::new(ReplyCode::RESOURCE_ERROR, error.to_string()),
        }
    }

    /// The stream of a queue that is there, and that is nobody else's. It has a consumer.
    pub async fn find(&self, store: &Backend, queue: &str) -> Result<StreamRef, Refusal> {
        self.get(store, &Wish::named(queue)).await
    }

    /// Nobody takes anything out of such a queue.
    pub(crate) fn not_of_logs(&self, what: &str, queue: &str) -> Refusal {
        let text = format!(
            "{what} not supported by stream queue '{queue}' in vhost '{}'",
            self.vhost
        );
        Refusal::not_implemented(&text)
    }

    async fn get(&self, store: &Backend, wish: &Wish) -> Result<StreamRef, Refusal> {
        for _ in 0..LOOKS {
            let found = store.queues.queue(&self.principal, wish).await;
            let found = found.map_err(|error| self.refusal(&error, &wish.name))?;
            match store.queues.life_of(&found).owner {
                Some(owner) if owner == self.owner => return Ok(found),
                Some(owner) if is_owner_there(self.principal.account(), &owner) => break,
                // It is being removed.
                Some(_) => tokio::time::sleep(PAUSE).await,
                None => return Ok(found),
            }
        }
        Err(Refusal::locked(&wish.name, &self.vhost))
    }
}

/// Does something where streams are, and goes on with what came of it. An error ends the channel.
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

/// The queue that a method names: an empty name is the last one that the channel declared.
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

/// What there is in a queue, with what this client has sent just now.
async fn counts(store: &Backend, stream: &StreamRef) -> Result<Counts, Error> {
    store.streams.settle(stream.account(), stream.name()).await;
    store.queues.counts(stream).await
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
    let asker = Asker::of(connection, conn)?;
    if declare.queue.starts_with(replies::NAME) {
        if !replies::exists(asker.principal.account(), declare.queue) {
            return Err(Refusal::no_queue(declare.queue, &asker.vhost));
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
        let stream = make(&asker, &store, &wish).await?;
        let counts = counts(&store, &stream).await;
        counts.map_err(|error| Refusal::of_queue(&error, &wish.name, &asker.vhost))
    };
    let is_exclusive = declare.exclusive && is_made;
    if is_exclusive {
        // Before it is there, so that nobody takes it for a lost one.
        presence::own(connection, conn, &owner)?;
    }
    task(
        connection,
        (number, method),
        work,
        move |connection, conn, counts| {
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

/// Exclusive queues may go before their connection, with their last consumer or when they expire. Now and then their names follow.
fn forget_gone(connection: &Connection, client: &mut Client) {
    let is_due = client.exclusive.len() == client.exclusive.capacity();
    if let Some(store) = connection.local.front.store().filter(|_| is_due) {
        let account = &client.principal.account().name;
        client
            .exclusive
            .retain(|name| store.streams.find(account, &stream_of(name)).is_ok());
    }
}

/// The queue that is wished for: made just now, or there already and the same.
pub async fn make(asker: &Asker, store: &Backend, wish: &Wish) -> Result<StreamRef, Refusal> {
    let stream = asker.get(store, wish).await?;
    if wish.is_made {
        let has = store.queues.life_of(&stream);
        is_equal(&wish.name, &asker.vhost, &wish.life, &has)?;
    }
    Ok(stream)
}

/// What a queue is to be told. Arguments that are no queue's business are the client's own.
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

fn inequivalent(differs: &Inequivalent, vhost: &str) -> Refusal {
    let shown = |value: &Option<Value>| match value {
        Some(value) => format!("the value '{value}'"),
        None => "none".to_owned(),
    };
    Refusal::precondition(format!(
        "inequivalent arg '{}' for queue '{}' in vhost '{vhost}': received {} but current is {}",
        differs.name,
        differs.queue,
        shown(&differs.received),
        shown(&differs.current)
    ))
}

/// A queue that is there is what the client asks for.
fn is_equal(queue: &str, vhost: &str, wanted: &Life, has: &Life) -> Result<(), Refusal> {
    if wanted.owner != has.owner {
        return Err(Refusal::locked(queue, vhost));
    }
    let differs = |what, wanted: bool, has: bool| match wanted == has {
        true => Ok(()),
        false => Err(Refusal::precondition(format!(
            "inequivalent arg '{what}' for queue '{queue}' in vhost '{vhost}': received '{wanted}' but current is '{has}'"
        ))),
    };
    differs("durable", !wanted.is_transient, !has.is_transient)?;
    differs("auto_delete", wanted.is_auto_delete, has.is_auto_delete)
}

pub(crate) fn delete(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    delete: &QueueDelete<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let name = name_of(connection, number, delete.queue)?;
    let asker = Asker::of(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let (only, no_wait) = ((delete.if_unused, delete.if_empty), delete.no_wait);
    let of_work = name.clone();
    let work = async move { delete_now(&asker, &store, &of_work, only).await };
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

/// Deletes a queue, perhaps only if nobody reads it or if it is empty. Gives how many messages nobody had.
pub async fn delete_now(
    asker: &Asker,
    store: &Arc<Backend>,
    name: &str,
    (if_unused, if_empty): (bool, bool),
) -> Result<u64, Refusal> {
    let wish = Wish::named(name);
    asker.check(|who| permissions::delete_queue(who, &wish))?;
    let stream = match asker.find(store, name).await {
        // That is what the client wants.
        Err(refusal) if refusal.code == ReplyCode::NOT_FOUND => return Ok(0),
        found => found?,
    };
    let refused = |error: Error| Refusal::of_queue(&error, name, &asker.vhost);
    let counts = counts(store, &stream).await.map_err(refused)?;
    let queue = format!("queue '{name}' in vhost '{}'", asker.vhost);
    if if_unused && counts.readers > 0 {
        return Err(Refusal::precondition(format!("{queue} in use")));
    }
    if if_empty && counts.ready > 0 {
        return Err(Refusal::precondition(format!("{queue} is not empty")));
    }
    let deleted = store.queues.delete(&asker.principal, &wish, &stream).await;
    deleted.map_err(|error| asker.refusal(&error, name))?;
    Ok(counts.ready)
}

pub(crate) fn purge(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    purge: &QueuePurge<'_>,
    method: MethodId,
) -> Result<(), Refusal> {
    let name = name_of(connection, number, purge.queue)?;
    let asker = Asker::of(connection, conn)?;
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    asker.check(|who| permissions::read_queue(who, &name))?;
    let no_wait = purge.no_wait;
    let front = Arc::clone(&connection.local.front);
    let work = async move {
        let stream = asker.find(&store, &name).await?;
        front.returning.wait(&store, &stream).await;
        purge_now(&asker, &store, &name).await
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

/// Removes all messages of a queue that nobody has. Gives how many there were.
pub async fn purge_now(asker: &Asker, store: &Backend, name: &str) -> Result<u64, Refusal> {
    let stream = asker.find(store, name).await?;
    if store.queues.is_log(&stream) {
        return Err(asker.not_of_logs("queue.purge", name));
    }
    store.streams.settle(stream.account(), stream.name()).await;
    let purged = store.queues.purge(&asker.principal, &stream).await;
    purged.map_err(|error| asker.refusal(&error, name))
}
