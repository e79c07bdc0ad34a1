//! Queues, exchanges, bindings and policies. Each request may also name an `account`. The requester's node responds.
//!
//! The requests accept the items of RabbitMQ's definitions, and ignore their other fields.

use std::collections::BTreeMap;

use mainstem_queues::Policy;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Done;
use crate::{Binding, DestinationType, Exchange, NewQueue, Removed};

super::verbs! {
    "$JS.API.AMQP.",
    "QUEUE.LIST": ListQueues => QueueList,
    "QUEUE.DECLARE": DeclareQueue => QueueList,
    "QUEUE.DELETE": DeleteQueue => Removed,
    "QUEUE.PURGE": PurgeQueue => Removed,
    "EXCHANGE.LIST": ListExchanges => ExchangeList,
    "EXCHANGE.DECLARE": DeclareExchange => Done,
    "EXCHANGE.DELETE": DeleteExchange => Done,
    "BINDING.LIST": ListBindings => BindingList,
    "BINDING.ADD": AddBinding => Done,
    "BINDING.REMOVE": RemoveBinding => Unbound,
    "POLICY.LIST": ListPolicies => PolicyList,
    "POLICY.SET": SetPolicy => Done,
    "POLICY.REMOVE": RemovePolicy => Done,
    "VHOST.ADD": AddVhost => Done,
    "VHOST.SET": SetVhost => Done,
}

/// AMQP arguments, whose names and types are the user's.
pub type Arguments = BTreeMap<String, Value>;

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ListQueues {
    /// Lists only the queues with this name: a system account user sees one in each account.
    pub name: Option<String>,
    pub after: Option<QueueCursor>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct QueueCursor {
    pub account: String,
    /// Number of this account's queues on earlier pages.
    pub offset: usize,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct QueueList {
    pub queues: Vec<QueueRow>,
    pub next: Option<QueueCursor>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct QueueRow {
    pub account: String,
    pub name: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub exclusive: bool,
    pub arguments: Arguments,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_arguments: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The three counts are absent while the queue has no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_ready: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_unacknowledged: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumers: Option<u64>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeclareQueue {
    pub name: String,
    /// True by default.
    pub durable: Option<bool>,
    pub auto_delete: bool,
    pub arguments: Arguments,
}

impl DeclareQueue {
    pub fn queue(&self) -> NewQueue {
        NewQueue {
            name: self.name.clone(),
            durable: self.durable != Some(false),
            auto_delete: self.auto_delete,
            arguments: self.arguments.clone(),
        }
    }
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeleteQueue {
    pub name: String,
    pub if_unused: bool,
    pub if_empty: bool,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct PurgeQueue {
    pub name: String,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ListExchanges {}

#[derive(Debug, Deserialize, Serialize)]
pub struct ExchangeList {
    pub exchanges: Vec<Exchange>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeclareExchange {
    pub name: String,
    /// `direct` by default.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// True by default.
    pub durable: Option<bool>,
    pub auto_delete: bool,
    pub internal: bool,
    pub arguments: Arguments,
}

impl DeclareExchange {
    pub fn exchange(&self) -> Exchange {
        Exchange {
            name: self.name.clone(),
            kind: self.kind.as_deref().unwrap_or("direct").to_owned(),
            durable: self.durable != Some(false),
            auto_delete: self.auto_delete,
            internal: self.internal,
            arguments: self.arguments.clone(),
            ..Exchange::default()
        }
    }
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeleteExchange {
    pub name: String,
    pub if_unused: bool,
}

/// The position after which a list of bindings continues.
pub type BindingCursor = (u64, u64);

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ListBindings {
    /// Lists only the bindings from this exchange.
    pub source: Option<String>,
    pub after: Option<BindingCursor>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct BindingList {
    pub bindings: Vec<Binding>,
    pub next: Option<BindingCursor>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct BindingSpec {
    pub source: String,
    pub destination: String,
    /// A queue by default.
    pub destination_type: Option<DestinationType>,
    pub routing_key: String,
    pub arguments: Arguments,
}

impl BindingSpec {
    pub fn binding(&self) -> Binding {
        Binding {
            source: self.source.clone(),
            destination: self.destination.clone(),
            destination_type: self.destination_type.unwrap_or_default(),
            routing_key: self.routing_key.clone(),
            arguments: self.arguments.clone(),
            ..Binding::default()
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub struct AddBinding(pub BindingSpec);

#[derive(Debug, Deserialize, Serialize)]
pub struct RemoveBinding(pub BindingSpec);

#[derive(Debug, Deserialize, Serialize)]
pub struct Unbound {
    /// Whether the binding existed.
    pub removed: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ListPolicies {}

#[derive(Debug, Deserialize, Serialize)]
pub struct PolicyList {
    pub policies: Vec<Policy>,
    pub default_queue_type: String,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct SetPolicy {
    #[serde(flatten)]
    pub policy: Policy,
    /// Fails, and changes nothing, if the change can delete messages.
    #[serde(default)]
    pub refuse_data_loss: bool,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct RemovePolicy {
    pub name: String,
    /// As in [`SetPolicy`].
    pub refuse_data_loss: bool,
}

/// Creates the virtual host that the request's `account` names. A broker with users ignores it.
#[derive(Debug, Deserialize, Serialize)]
pub struct AddVhost {}

#[derive(Debug, Deserialize, Serialize)]
pub struct SetVhost {
    pub default_queue_type: String,
}
