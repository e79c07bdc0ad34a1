//! `$JS.API.AMQP.`: queues, exchanges, bindings and policies. The requester's node responds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest};
use mainstem_auth::Actor;
use mainstem_core::auth::Principal;
use mainstem_exchanges::RowRef;
use mainstem_queues::operations::OperationError;
use mainstem_queues::{QueueDeclaration, permissions};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{actor, ambiguous_account, invalid, own_account, parse_body, queue_list};
use crate::model::{Binding, DestinationType, Exchange, ListQuery, NewQueue};
use crate::{Result, Service, exchanges, queues};

const BINDINGS_PER_PAGE: usize = 1_000;

pub(super) struct AmqpHandler(pub(super) Arc<Service>);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Scope {
    account: Option<String>,
}

#[derive(Default, Deserialize)]
struct VhostSettings {
    default_queue_type: String,
}

/// Request body for every change to a queue, exchange or binding.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Change {
    name: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    durable: Option<bool>,
    auto_delete: bool,
    internal: bool,
    arguments: BTreeMap<String, Value>,
    if_unused: bool,
    if_empty: bool,
    source: String,
    destination: String,
    destination_type: Option<String>,
    routing_key: String,
}

impl Change {
    fn queue(self) -> NewQueue {
        NewQueue {
            name: self.name,
            durable: self.durable != Some(false),
            auto_delete: self.auto_delete,
            arguments: self.arguments,
        }
    }

    fn exchange(self) -> Exchange {
        Exchange {
            name: self.name,
            kind: self.kind.unwrap_or_else(|| "direct".to_owned()),
            durable: self.durable != Some(false),
            auto_delete: self.auto_delete,
            internal: self.internal,
            arguments: self.arguments,
            ..Exchange::default()
        }
    }

    fn binding(self) -> Result<Binding> {
        let destination_type = match self.destination_type.as_deref() {
            None | Some("queue") => DestinationType::Queue,
            Some("exchange") => DestinationType::Exchange,
            Some(other) => {
                return Err(invalid(format!(
                    "invalid binding destination type {other:?}; allowed: queue, exchange"
                )));
            }
        };
        Ok(Binding {
            id: String::new(),
            source: self.source,
            destination: self.destination,
            destination_type,
            routing_key: self.routing_key,
            arguments: self.arguments,
            suspended: false,
        })
    }

    fn authorize(self, principal: &Principal, verb: &str) -> Result<bool> {
        let decision = match verb {
            "QUEUE.DECLARE" => permissions::declare_queue(principal, &queues::declaration_of(&self.queue())?),
            "QUEUE.PURGE" => permissions::read_queue(principal, &self.name),
            "QUEUE.DELETE" => permissions::delete_queue(principal, &QueueDeclaration::named(&self.name)),
            "EXCHANGE.DECLARE" => permissions::declare_exchange(
                principal,
                &self.name,
                self.arguments.get("alternate-exchange").and_then(Value::as_str),
            ),
            "EXCHANGE.DELETE" => permissions::delete_exchange(principal, &self.name),
            "BINDING.ADD" => permissions::bind(principal, exchanges::link_of(&self.binding()?)?),
            _ => permissions::unbind(principal, exchanges::link_of(&self.binding()?)?),
        };
        Ok(decision.is_ok())
    }

    async fn apply(self, service: &Service, actor: &Actor, verb: &str) -> Result<Value> {
        match verb {
            "QUEUE.DECLARE" => {
                let queue = self.queue();
                service.create_queue(actor, &queue).await?;
                return Ok(queue_list::find_by_name(
                    &*service.store()?,
                    std::slice::from_ref(&actor.account().name),
                    &queue.name,
                )
                .await);
            }
            "QUEUE.PURGE" => return service.purge_queue(actor, &self.name).await.map(removed_response),
            "QUEUE.DELETE" => {
                return service
                    .delete_queue(actor, &self.name, self.if_unused, self.if_empty)
                    .await
                    .map(removed_response);
            }
            "EXCHANGE.DECLARE" => service.create_exchange(actor, &self.exchange()).await?,
            "EXCHANGE.DELETE" => service.delete_exchange(actor, &self.name, self.if_unused).await?,
            "BINDING.ADD" => service.create_binding(actor, &self.binding()?).await?,
            _ => return Ok(json!({ "removed": service.unbind(actor, &self.binding()?).await? })),
        }
        Ok(json!({}))
    }
}

fn removed_response(messages: u64) -> Value {
    json!({ "messages": messages })
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BindingPage {
    source: Option<String>,
    after: Option<(u64, u64)>,
}

impl admin_endpoint::AdminHandler for AmqpHandler {
    const PREFIX: &'static str = "$JS.API.AMQP.";
    const VERBS: &'static [&'static str] = &[
        "QUEUE.LIST",
        "QUEUE.DECLARE",
        "QUEUE.DELETE",
        "QUEUE.PURGE",
        "EXCHANGE.LIST",
        "EXCHANGE.DECLARE",
        "EXCHANGE.DELETE",
        "BINDING.LIST",
        "BINDING.ADD",
        "BINDING.REMOVE",
        "POLICY.LIST",
        "POLICY.SET",
        "POLICY.REMOVE",
        "VHOST.ADD",
        "VHOST.SET",
    ];
    const IS_BROADCAST: bool = false;
    /// The request timeout is long, because an unreachable node delays changes to exchanges.
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Lists need no permission because they show no messages, and a broker with users ignores `VHOST.ADD`. A malformed request
    /// is allowed, so that it gets its parse error.
    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool {
        match verb.split_once('.') {
            Some((_, "LIST") | ("VHOST", "ADD")) => true,
            Some(("POLICY" | "VHOST", _)) => permissions::change_policies(principal).is_ok(),
            _ => parse_body::<Change>(body)
                .and_then(|change| change.authorize(principal, verb))
                .unwrap_or(true),
        }
    }

    async fn handle(
        &self,
        endpoint: &AdminEndpoint<Self>,
        request: &AdminRequest,
    ) -> Option<Result<Value, String>> {
        Some(
            respond(&self.0, endpoint, request)
                .await
                .map_err(|error| error.message),
        )
    }
}

async fn respond(
    service: &Service,
    endpoint: &AdminEndpoint<AmqpHandler>,
    request: &AdminRequest,
) -> Result<Value> {
    let store = service.store().map_err(|_| OperationError::queues_disabled())?;
    let wanted = parse_body::<Scope>(&request.body)?.account;
    if request.verb == "VHOST.ADD" {
        service
            .create_vhost(
                &actor(service, request, own_account(service, request)?)?,
                &wanted.unwrap_or_default(),
            )
            .await?;
        return Ok(json!({}));
    }
    let account = match wanted
        .as_deref()
        .and_then(|name| store.queues.vhost_principal(name))
    {
        Some(anonymous) => Some(Arc::clone(anonymous.account())),
        None => endpoint
            .scope(request.account, wanted.as_deref())
            .map_err(invalid)?,
    };
    if request.verb == "QUEUE.LIST" {
        return Ok(queue_list::page(&store, account.as_deref(), parse_body(&request.body)?).await);
    }
    let actor = actor(service, request, account.ok_or_else(ambiguous_account)?)?;
    match request.verb {
        "EXCHANGE.LIST" => {
            // Read the confirmed topology first, so that an export fails rather than lists a stale copy.
            service.topology(&actor).await?;
            let page = service.exchanges(&actor, &ListQuery::all()).await?;
            Ok(json!({ "exchanges": page.items }))
        }
        "BINDING.LIST" => {
            let BindingPage { source, after } = parse_body(&request.body)?;
            let page = service
                .topology(&actor)
                .await?
                .bindings(after.map(RowRef::from), BINDINGS_PER_PAGE);
            let bindings = page.iter().map(|found| Binding {
                id: String::new(),
                ..exchanges::binding(found)
            });
            let bindings: Vec<_> = bindings
                .filter(|binding| source.as_ref().is_none_or(|source| *source == binding.source))
                .collect();
            let next = page.last().map(|(row_ref, _)| <(u64, u64)>::from(*row_ref));
            Ok(json!({ "bindings": bindings, "next": next }))
        }
        "POLICY.LIST" => Ok(json!({
            "policies": service.policies(&actor)?,
            "default_queue_type": store.queues.default_queue_type(&actor.account().name),
        })),
        "VHOST.SET" => {
            let settings: VhostSettings = parse_body(&request.body)?;
            service
                .set_default_queue_type(&actor, &settings.default_queue_type)
                .await?;
            Ok(json!({}))
        }
        "POLICY.SET" => service
            .set_policy(&actor, parse_body(&request.body)?, parse_body(&request.body)?)
            .await
            .map(|()| json!({})),
        "POLICY.REMOVE" => {
            let name = parse_body::<Change>(&request.body)?.name;
            service
                .delete_policy(&actor, &name, parse_body(&request.body)?)
                .await?;
            Ok(json!({}))
        }
        verb => {
            parse_body::<Change>(&request.body)?
                .apply(service, &actor, verb)
                .await
        }
    }
}
