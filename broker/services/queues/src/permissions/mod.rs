//! The permission rules for queues, exchanges and bindings, for every frontend.
//!
//! [`Queues`](crate::Queues) and `front_queues::consumers` apply them. Frontends call [`publish`] for each message.

#[cfg(test)]
mod tests;

use std::fmt;

use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_exchanges::{Destination, Link};

use crate::arguments::{Arguments, DEAD_LETTER_EXCHANGE, DEAD_LETTER_ROUTING_KEY};
use crate::names::{is_named_subscription, subject_of, subject_of_exchange};
use crate::queues::QueueDeclaration;
use crate::{delays, topics};

const CONFIGURE: &str = "configure";
const WRITE: &str = "write";
const READ: &str = "read";
const ALL_QUEUES: &[u8] = b"$QUEUE.*";
/// Before the subject of a queue or exchange, this stands for RabbitMQ's `configure` permission, which needs no access to
/// messages. A subject rule cannot contain the space, and a wildcard that matches the result matches the plain subject too, so
/// only a pattern can grant it separately.
pub const CONFIGURE_PREFIX: &[u8] = b"$CONFIGURE ";

/// The access that was refused, in RabbitMQ's terms: `read access to queue 'jobs'`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Denied(Box<str>);

type Decision = Result<(), Denied>;

enum Resource<'a> {
    Queue(&'a str),
    Exchange(&'a str),
    Topic(&'a [u8]),
    Other(&'static str),
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue(name) => write!(out, "queue '{name}'"),
            Self::Exchange(name) => write!(out, "exchange '{name}'"),
            Self::Topic(key) => write!(
                out,
                "topic '{}' in exchange 'amq.topic'",
                String::from_utf8_lossy(key)
            ),
            Self::Other(what) => out.write_str(what),
        }
    }
}

fn require(is_allowed: bool, right: &str, resource: Resource<'_>) -> Decision {
    if is_allowed {
        Ok(())
    } else {
        Err(Denied(format!("{right} access to {resource}").into()))
    }
}

fn require_on_queue(
    principal: &Principal,
    right: &str,
    name: &str,
    may: impl FnOnce(&Principal, &[u8]) -> bool,
) -> Decision {
    let is_allowed = if delays::is_delay_queue_name(name) {
        // Delay queues hold the messages of all exchanges, and route them by their headers.
        right != WRITE && principal.has_full_access()
    } else {
        !principal.is_restricted() || may(principal, subject_of(name).as_bytes())
    };
    require(is_allowed, right, Resource::Queue(name))
}

fn require_on_exchange(
    principal: &Principal,
    right: &str,
    name: &str,
    may: fn(&Principal, &[u8]) -> bool,
) -> Decision {
    require(
        !principal.is_restricted() || may(principal, subject_of_exchange(name).as_bytes()),
        right,
        Resource::Exchange(name),
    )
}

fn may_only_configure(principal: &Principal, subject: &[u8]) -> bool {
    principal.may_manage(&[CONFIGURE_PREFIX, subject].concat())
        && principal.may_configure(subject)
        && !principal.denies_publish(subject)
        && !principal.denies_any(subject, WildcardScope::All)
}

fn may_declare(principal: &Principal, subject: &[u8]) -> bool {
    principal.may_declare(subject) || may_only_configure(principal, subject)
}

fn may_delete(principal: &Principal, subject: &[u8]) -> bool {
    principal.may_manage(subject) || may_only_configure(principal, subject)
}

/// Checks permission to publish with one routing key. The keys of the default exchange, `""`, are queue names.
pub fn publish(principal: &Principal, exchange: &str, key: &[u8]) -> Decision {
    match exchange {
        "" => require_on_queue(
            principal,
            WRITE,
            &String::from_utf8_lossy(key),
            Principal::may_publish,
        ),
        topics::EXCHANGE => {
            let subject = topics::subject_of(key);
            require(
                !topics::is_reserved(&subject) && principal.may_publish(&subject),
                WRITE,
                Resource::Topic(key),
            )
        }
        _ => require_on_exchange(principal, WRITE, exchange, Principal::may_publish),
    }
}

/// Checks permission to respond by direct reply-to. The address cannot be guessed, so only deny rules apply.
pub fn reply(principal: &Principal, subject: &[u8]) -> Decision {
    require(
        !principal.denies_publish(subject),
        WRITE,
        Resource::Exchange("amq.default"),
    )
}

/// Checks permission to have the broker publish with any routing key. A binding key is no restriction, because a `CC` key can
/// match it.
fn forward(principal: &Principal, exchange: &str) -> Decision {
    let (filter, what) = match exchange {
        "" => (ALL_QUEUES, "all queues"),
        topics::EXCHANGE => (&b">"[..], "all topics in exchange 'amq.topic'"),
        _ => return publish(principal, exchange, b""),
    };
    require(
        principal.may_publish_all(filter, WildcardScope::Topics),
        WRITE,
        Resource::Other(what),
    )
}

/// Checks permission to get or purge messages.
pub fn read_queue(principal: &Principal, name: &str) -> Decision {
    require_on_queue(principal, READ, name, Principal::may_receive)
}

/// Checks permission to have a queue collect topics. A queue has many readers, so denied subjects cannot be filtered out on
/// delivery.
pub(crate) fn collect_topics(principal: &Principal, filter: &[u8]) -> Decision {
    require(
        !filter.starts_with(b"$") && principal.may_receive_all(filter, WildcardScope::Topics),
        READ,
        Resource::Topic(filter),
    )
}

/// Checks permission to consume from a queue that already collects the topics in `collected`.
pub(crate) fn consume(
    principal: &Principal,
    declaration: &QueueDeclaration,
    collected: &[Vec<u8>],
) -> Decision {
    declaration
        .topics
        .iter()
        .try_for_each(|filter| collect_topics(principal, filter))?;
    for filter in collected {
        require(
            !principal.denies_any(filter, WildcardScope::Topics),
            READ,
            Resource::Topic(filter),
        )?;
    }
    if let Some((exchange, key)) = &declaration.binding {
        read_exchange(principal, exchange, key.as_bytes())?;
    }
    match (declaration.is_implicit, &declaration.lifetime.owner) {
        (false, _) => read_queue(principal, &declaration.name),
        (true, None) => require_on_queue(principal, READ, &declaration.name, |principal, queue| {
            !principal.denies_any(queue, WildcardScope::All)
        }),
        (true, Some(_)) => Ok(()),
    }
}

pub fn declare_queue(principal: &Principal, declaration: &QueueDeclaration) -> Decision {
    let may = if declaration.is_implicit {
        Principal::may_configure
    } else {
        may_declare
    };
    require_on_queue(principal, CONFIGURE, &declaration.name, may)?;
    declaration.arguments.as_ref().map_or(Ok(()), |arguments| {
        dead_letter(principal, &declaration.name, arguments)
    })
}

/// Checks permission to delete a queue. Any user who could create a subscription's own queue may also delete it.
pub fn delete_queue(principal: &Principal, declaration: &QueueDeclaration) -> Decision {
    if declaration.is_implicit || !declaration.topics.is_empty() {
        consume(principal, declaration, &[]).and_then(|()| declare_queue(principal, declaration))
    } else {
        require_on_queue(principal, CONFIGURE, &declaration.name, may_delete)
    }
}

pub(crate) fn dead_letter(principal: &Principal, queue: &str, arguments: &Arguments) -> Decision {
    let Some(exchange) = arguments.text(DEAD_LETTER_EXCHANGE) else {
        return Ok(());
    };
    read_queue(principal, queue)?;
    match arguments.text(DEAD_LETTER_ROUTING_KEY) {
        Some(key) => publish(principal, &exchange, key.as_bytes()),
        None => forward(principal, &exchange),
    }
}

/// Whether a deny rule covers the queue or the topic that a routing key selects.
pub(crate) fn denies_key(principal: &Principal, exchange: &str, key: &str) -> bool {
    match exchange {
        "" => principal.denies_publish(subject_of(key).as_bytes()),
        topics::EXCHANGE => principal.denies_publish(&topics::subject_of(key.as_bytes())),
        _ => false,
    }
}

/// Checks permission to change policies. Full access is required, because a policy can match any queue and can redirect its dead
/// letters to any destination.
pub fn change_policies(principal: &Principal) -> Decision {
    require(
        principal.has_full_access(),
        CONFIGURE,
        Resource::Other("all queues, exchanges and topics"),
    )
}

pub fn declare_exchange(principal: &Principal, name: &str, alternate: Option<&str>) -> Decision {
    require_on_exchange(principal, CONFIGURE, name, may_declare)?;
    let Some(alternate) = alternate else { return Ok(()) };
    bind(
        principal,
        Link {
            source: name,
            destination: Destination::Exchange(alternate),
            key: None,
        },
    )
}

pub fn delete_exchange(principal: &Principal, name: &str) -> Decision {
    require_on_exchange(principal, CONFIGURE, name, may_delete)
}

/// Checks permission to create a binding or an alternate exchange.
pub fn bind(principal: &Principal, link: Link<'_>) -> Decision {
    read_exchange(principal, link.source, link.key.unwrap_or(b"#"))?;
    check_bind_destination(principal, link.destination)
}

/// Checks permission to keep a binding or an alternate exchange active. A named subscription needs no permission to write to its
/// own queue.
pub(crate) fn keep_binding(principal: &Principal, link: Link<'_>) -> Decision {
    match link.destination {
        Destination::Queue(name) if is_named_subscription(name) => {
            read_exchange(principal, link.source, link.key.unwrap_or(b"#"))
        }
        _ => bind(principal, link),
    }
}

/// Checks permission to remove a binding. Unlike [`bind`], this allows a key that overlaps a deny rule, so that its owner can
/// remove a suspended binding.
pub fn unbind(principal: &Principal, link: Link<'_>) -> Decision {
    let (topics::EXCHANGE, Some(key)) = (link.source, link.key) else {
        return bind(principal, link);
    };
    require(
        topics::filters_of(key)
            .iter()
            .all(|filter| principal.may_subscribe(filter, None)),
        READ,
        Resource::Topic(key),
    )?;
    check_bind_destination(principal, link.destination)
}

fn read_exchange(principal: &Principal, exchange: &str, key: &[u8]) -> Decision {
    if exchange != topics::EXCHANGE {
        return require_on_exchange(principal, READ, exchange, Principal::may_receive);
    }
    require(
        topics::filters_of(key)
            .iter()
            .all(|filter| collect_topics(principal, filter).is_ok()),
        READ,
        Resource::Topic(key),
    )
}

fn check_bind_destination(principal: &Principal, destination: Destination<'_>) -> Decision {
    match destination {
        // Such a binding would stay active without permission to write to the queue.
        Destination::Queue(name) if is_named_subscription(name) => {
            require_on_queue(principal, WRITE, name, |principal, _| principal.has_full_access())
        }
        // `.bind` is RabbitMQ's write permission on a queue, which does not include publishing to it.
        Destination::Queue(name) => require_on_queue(principal, WRITE, name, |principal, queue| {
            let binding = [queue, b".bind"].concat();
            principal.may_publish(&binding)
                || (principal.may_publish(queue) && !principal.denies_publish(&binding))
        }),
        // No exchange routes to the default exchange.
        Destination::Exchange("") => Ok(()),
        Destination::Exchange(name) => forward(principal, name),
    }
}
