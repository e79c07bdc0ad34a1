//! Exchanges and bindings, as operators ask for them.

use std::collections::BTreeMap;

use mainstem_core::auth::Principal;
use mainstem_front::desk;
use mainstem_queues::{QueueError, permissions};
use mainstem_topology::{Binding, Destination, Exchange, Link, Place};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use wire_amqp::Table;

use super::queues::{named, told};
use super::table;
use crate::session::exchanges::topology;
use crate::session::queue::Asker;
use crate::session::store::Store;

/// Bindings of a page.
const PAGE: usize = 1_000;

/// An exchange, in the words of RabbitMQ's definitions.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Described {
    name: Box<str>,
    #[serde(rename = "type")]
    kind: Option<Box<str>>,
    durable: Option<bool>,
    auto_delete: bool,
    internal: bool,
    arguments: BTreeMap<String, Value>,
}

pub(super) async fn list(store: &Store, account: &str) -> Result<Value, String> {
    let topology = topology(store, account).await.map_err(told)?;
    let mut exchanges = topology.exchanges();
    exchanges.sort_by(|(one, _), (other, _)| one.cmp(other));
    let exchanges = exchanges.into_iter().map(|(name, exchange)| Described {
        name: (*name).into(),
        arguments: table::read(&exchange.arguments()),
        kind: Some(exchange.kind),
        durable: Some(exchange.durable),
        auto_delete: exchange.auto_delete,
        internal: exchange.internal,
    });
    Ok(json!({ "exchanges": exchanges.collect::<Vec<_>>() }))
}

pub(super) async fn declare(store: &Store, asker: &Asker, body: &[u8]) -> Result<Value, String> {
    let wanted: Described = desk::read(body)?;
    let name = named(wanted.name)?;
    let arguments = table::write(&wanted.arguments)?;
    let arguments = Table::new(&arguments).map_err(|error| error.to_string())?;
    let kind = wanted.kind.unwrap_or_else(|| "direct".into());
    let exchange = Exchange {
        durable: wanted.durable != Some(false),
        auto_delete: wanted.auto_delete,
        internal: wanted.internal,
        ..Exchange::new(&kind, &arguments)
    };
    done(
        store
            .queues
            .declare_exchange(&asker.principal, &name, &exchange)
            .await,
    )
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Delete {
    name: Box<str>,
    if_unused: bool,
}

pub(super) async fn delete(store: &Store, asker: &Asker, body: &[u8]) -> Result<Value, String> {
    let wanted: Delete = desk::read(body)?;
    let name = named(wanted.name)?;
    let topology = topology(store, asker.account()).await.map_err(told)?;
    // To a client that would be what it wants; who types a name wants to know that it is wrong.
    topology.exchange(&name).map_err(|refusal| refusal.to_string())?;
    done(
        store
            .queues
            .delete_exchange(&asker.principal, &name, wanted.if_unused)
            .await,
    )
}

/// A binding, in the words of RabbitMQ's definitions.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Bound {
    source: Box<str>,
    destination: Box<str>,
    /// `queue` or `exchange`
    destination_type: Option<Box<str>>,
    routing_key: String,
    arguments: BTreeMap<String, Value>,
}

impl Bound {
    fn link(&self) -> Result<Link<'_>, String> {
        if self.source.is_empty() || self.destination.is_empty() {
            return Err("name is missing".to_owned());
        }
        let destination = match self.destination_type.as_deref() {
            None | Some("queue") => Destination::Queue(&self.destination),
            Some("exchange") => Destination::Exchange(&self.destination),
            Some(other) => {
                return Err(format!(
                    "invalid binding destination type {other:?}; allowed: queue, exchange"
                ));
            }
        };
        Ok(Link {
            source: &self.source,
            destination,
            key: Some(self.routing_key.as_bytes()),
        })
    }
}

impl From<Binding> for Bound {
    fn from(binding: Binding) -> Self {
        let destination_type = if binding.leads_to_exchange {
            "exchange"
        } else {
            "queue"
        };
        Self {
            source: (*binding.source).into(),
            destination: binding.destination,
            destination_type: Some(destination_type.into()),
            routing_key: String::from_utf8_lossy(&binding.key).into_owned(),
            arguments: table::read(&Table::new(&binding.arguments).unwrap_or_default()),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Page {
    /// Only bindings of this exchange.
    source: Option<Box<str>>,
    after: Option<(u64, u64)>,
}

pub(super) async fn bindings(store: &Store, account: &str, body: &[u8]) -> Result<Value, String> {
    let wanted: Page = desk::read(body)?;
    let topology = topology(store, account).await.map_err(told)?;
    let page = topology.bindings(wanted.after.map(Place::from), PAGE);
    let next = page.last().map(|(place, _)| <(u64, u64)>::from(*place));
    let is_wanted = |binding: &Binding| {
        wanted
            .source
            .as_ref()
            .is_none_or(|source| **source == *binding.source)
    };
    let bindings = page.into_iter().map(|(_, binding)| binding).filter(is_wanted);
    let bindings: Vec<Bound> = bindings.map(Bound::from).collect();
    Ok(json!({ "bindings": bindings, "next": next }))
}

/// Adds a binding, or removes it.
pub(super) async fn bind(store: &Store, asker: &Asker, body: &[u8], is_made: bool) -> Result<Value, String> {
    let wanted: Bound = desk::read(body)?;
    let link = wanted.link()?;
    if let Destination::Queue(queue) = link.destination {
        // It must exist, and not be exclusive.
        asker.find(store, queue).await.map_err(told)?;
    }
    let arguments = table::write(&wanted.arguments)?;
    let arguments = Table::new(&arguments).map_err(|error| error.to_string())?;
    done(match is_made {
        true => store.queues.bind(&asker.principal, link, &arguments).await,
        false => store.queues.unbind(&asker.principal, link, &arguments).await,
    })
}

pub(super) fn permits(who: &Principal, verb: &str, body: &[u8]) -> Result<bool, String> {
    let decision = match verb {
        "EXCHANGE.DECLARE" => {
            let wanted: Described = desk::read(body)?;
            let alternate = wanted.arguments.get("alternate-exchange").and_then(Value::as_str);
            permissions::declare_exchange(who, &wanted.name, alternate)
        }
        "EXCHANGE.DELETE" => permissions::delete_exchange(who, &desk::read::<Delete>(body)?.name),
        "BINDING.ADD" => permissions::bind(who, desk::read::<Bound>(body)?.link()?),
        _ => permissions::unbind(who, desk::read::<Bound>(body)?.link()?),
    };
    Ok(decision.is_ok())
}

fn done(done: Result<(), QueueError>) -> Result<Value, String> {
    done.map(|()| json!({})).map_err(|refusal| refusal.to_string())
}
