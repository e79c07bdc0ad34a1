//! Declarations of queues, exchanges and bindings by AMQP clients, with RabbitMQ's rules and error texts.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstem_exchanges::{Destination, Exchange, Link};
use mainstem_queues::operations::{OperationError, QueueRequester, topology};
use mainstem_queues::{
    Arguments, Backend, Lifetime, QueueDeclaration, QueueError, UnknownArguments, Value, name_of, permissions,
};
use mainstem_streams::StreamRef;
use wire_amqp::{ReplyCode, Table};

use super::presence::has_exclusive_consumer;

/// Prefix of names that only the broker may assign.
const RESERVED_PREFIX: &str = "amq.";

/// Validates a client's request for a queue. If `name` is empty, the broker generates one.
pub fn queue_declaration(
    requester: &QueueRequester,
    name: &str,
    lifetime: Lifetime,
    arguments: &Table<'_>,
) -> Result<QueueDeclaration, OperationError> {
    let mut unknown_arguments = UnknownArguments::default();
    let arguments = parse_arguments(arguments, &mut unknown_arguments)?;
    if name.starts_with(RESERVED_PREFIX) {
        let text = format!("queue name '{name}' contains reserved prefix 'amq.*'");
        return Err(OperationError::new(ReplyCode::ACCESS_REFUSED, text));
    }
    let name: Box<str> = match name {
        "" => generate_queue_name().into(),
        name => name.into(),
    };
    let invalid_for_streams = [
        ("non-durable", lifetime.is_transient),
        ("exclusive-owner", lifetime.owner.is_some()),
        ("auto-delete", lifetime.is_auto_delete),
    ];
    if arguments.is_stream()
        && let Some((property, _)) = invalid_for_streams.iter().find(|(_, is_set)| *is_set)
    {
        let vhost = &requester.vhost;
        let text = format!("invalid property '{property}' for queue '{name}' in vhost '{vhost}'");
        return Err(OperationError::precondition(text));
    }
    Ok(QueueDeclaration {
        name,
        create_if_missing: true,
        lifetime,
        arguments: Some(arguments),
        unknown_arguments,
        ..QueueDeclaration::default()
    })
}

fn generate_queue_name() -> String {
    let random: [u8; 16] = rand::random();
    format!("{RESERVED_PREFIX}gen-{}", URL_SAFE_NO_PAD.encode(random))
}

/// Extracts the known queue arguments, and records the others in `unknown`.
fn parse_arguments(table: &Table<'_>, unknown: &mut UnknownArguments) -> Result<Arguments, OperationError> {
    let given = table.iter().map(|(name, value)| {
        let value = match value {
            wire_amqp::Value::Bool(value) => Value::Boolean(value),
            value => match value.integer() {
                Some(integer) => Value::Integer(integer),
                None => Value::Text(value.text().unwrap_or_default().into()),
            },
        };
        (String::from_utf8_lossy(name.0).into_owned(), value)
    });
    Arguments::new(given.filter(|(name, value)| !unknown.record(name, value)))
        .map_err(|error| OperationError::precondition(error.to_string()))
}

/// Checks that this node can serve a new consumer of the queue. `is_exclusive`: the queue may have no other consumer.
pub async fn check_consumable(
    requester: &QueueRequester,
    store: &Backend,
    queue: &StreamRef,
    is_exclusive: bool,
) -> Result<(), OperationError> {
    let name = name_of(queue);
    let vhost = &requester.vhost;
    if store.queues.is_stream_queue(queue) && !store.queues.is_readable_here(queue).await {
        let text =
            format!("queue '{name}' in vhost '{vhost}' does not have a running replica on the local node");
        return Err(OperationError::precondition(text));
    }
    let is_taken = has_exclusive_consumer(requester.principal.account(), &name)
        || is_exclusive
            && store
                .queues
                .counts(queue)
                .await
                .is_ok_and(|counts| counts.readers > 0);
    if is_taken {
        let text = format!("queue '{name}' in vhost '{vhost}' in exclusive use");
        return Err(OperationError::new(ReplyCode::ACCESS_REFUSED, text));
    }
    Ok(())
}

fn check_not_default(exchange: &str) -> Result<(), OperationError> {
    match exchange {
        "" => Err(OperationError::new(
            ReplyCode::ACCESS_REFUSED,
            "operation not permitted on the default exchange",
        )),
        _ => Ok(()),
    }
}

/// Creates an exchange, or checks that the existing one is equivalent. Without `declared`, only checks that it exists.
pub async fn declare_exchange(
    requester: &QueueRequester,
    store: &Backend,
    name: &str,
    declared: Option<&Exchange>,
) -> Result<(), OperationError> {
    check_not_default(name)?;
    let topology = topology(store, requester.account()).await?;
    if topology.exchange(name).is_ok_and(|known| known.auto_delete) {
        // Its last binding may belong to a queue that is being deleted.
        store
            .queues
            .pending_deletions
            .wait(requester.account(), None)
            .await;
        self::topology(store, requester.account()).await?;
    }
    let result = match declared {
        None => topology.exchange(name).map(drop).map_err(QueueError::from),
        Some(declared) => {
            store
                .queues
                .declare_exchange(&requester.principal, name, declared)
                .await
        }
    };
    result.map_err(|error| {
        let current = topology.exchange(name).ok();
        declared
            .and_then(|declared| declaration_error(&error, &requester.vhost, (declared, current)))
            .unwrap_or_else(|| requester.to_operation_error(&error, name))
    })
}

/// RabbitMQ's error for an invalid exchange type or an inequivalent redeclaration, if `error` is one.
fn declaration_error(
    error: &QueueError,
    vhost: &str,
    (declared, current): (&Exchange, Option<Exchange>),
) -> Option<OperationError> {
    let QueueError::Topology(refusal) = error else {
        return None;
    };
    let (name, argument) = match refusal {
        mainstem_exchanges::Refusal::Kind(error) => {
            return Some(OperationError::precondition(format!(
                "{error}: '{}'",
                declared.kind
            )));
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
    Some(OperationError::precondition(format!(
        "inequivalent arg '{argument}' for exchange '{name}' in vhost '{vhost}': received '{}' but current is '{}'",
        value(declared),
        value(&current?)
    )))
}

pub async fn delete_exchange(
    requester: &QueueRequester,
    store: &Backend,
    name: &str,
    if_unused: bool,
) -> Result<(), OperationError> {
    check_not_default(name)?;
    let deleted = store
        .queues
        .delete_exchange(&requester.principal, name, if_unused)
        .await;
    deleted.map_err(|error| requester.to_operation_error(&error, name))
}

/// A binding to add or remove.
pub struct BindingChange {
    pub source: Box<str>,
    pub destination: Box<str>,
    pub leads_to_exchange: bool,
    pub key: Box<[u8]>,
    /// An encoded table.
    pub arguments: Box<[u8]>,
    /// True to add the binding, false to remove it.
    pub is_bind: bool,
}

impl BindingChange {
    pub fn link(&self) -> Link<'_> {
        Link {
            source: &self.source,
            destination: if self.leads_to_exchange {
                Destination::Exchange(&self.destination)
            } else {
                Destination::Queue(&self.destination)
            },
            key: Some(&self.key),
        }
    }

    pub async fn apply(&self, requester: &QueueRequester, store: &Backend) -> Result<(), OperationError> {
        let link = self.link();
        check_not_default(link.source)?;
        match link.destination {
            Destination::Exchange(name) => check_not_default(name)?,
            Destination::Queue(queue) => {
                let rule = if self.is_bind {
                    permissions::bind
                } else {
                    permissions::unbind
                };
                requester.check_permission(|principal| rule(principal, link))?;
                // The queue must exist to be bound, and must not be exclusive to another connection.
                match requester.find(store, queue).await {
                    Err(refusal) if !self.is_bind && refusal.code == ReplyCode::NOT_FOUND => {}
                    found => drop(found?),
                }
            }
        }
        let arguments = Table::new(&self.arguments).unwrap_or_default();
        let changed = if self.is_bind {
            store.queues.bind(&requester.principal, link, &arguments).await
        } else {
            store.queues.unbind(&requester.principal, link, &arguments).await
        };
        changed.map_err(|error| requester.to_operation_error(&error, link.source))
    }
}
